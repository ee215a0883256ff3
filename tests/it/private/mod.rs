//! Nothing leaks under default settings: on the machine, between users, or between processes.

mod accounts;
mod files;
mod processes;
mod views;
