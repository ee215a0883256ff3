//! The Data pages list, upload and remove what they say.
