//! The figures and messages of a job's page are right and whole.
