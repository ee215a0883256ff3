//! The forms of Users have one effect, and each role sees its own tabs.
