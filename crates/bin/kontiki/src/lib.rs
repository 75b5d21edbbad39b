//! The `kontiki` command line: flags, preflight checks, and the commands that are too small for a crate of their own.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

pub mod commands;
mod daemon;
mod help;
mod preflight;
