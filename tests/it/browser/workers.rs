//! The buttons of Workers do what they say.
