//! Runs the dispatcher in virtual time, with scripted functions, and compares it with plain loops and counts.

mod machine;
mod outcomes;
mod rates;
