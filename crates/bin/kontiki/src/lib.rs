//! The `kontiki` command line: the help, and the commands that have no crate of their own.
//!
//! This crate is compiled after all others, and again after every change. The body of an async
//! function is compiled in the crate that polls it, so other crates return their large futures
//! boxed.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

pub mod commands;
mod help;
mod upgrade;
