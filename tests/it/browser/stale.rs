//! An open page never shows old state as current.
