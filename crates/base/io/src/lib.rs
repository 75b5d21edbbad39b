//! Input and output for the binary and its parts: terminal output that escapes control characters, colour, redaction of
//! credentials, and private files.
//!
//! A crate that prints must import this one with `#[macro_use]`, which replaces the printing macros of `std`.

pub mod files;
#[macro_use]
pub mod output;
pub mod redact;
#[macro_use]
pub mod style;
