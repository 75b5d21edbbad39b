//! Input and output for the binary and its parts: terminal output that escapes control characters,
//! colour, redaction of credentials, the flags for JSON and YAML, private files, atomic
//! replacement of files, and signals.
//!
//! A crate that prints must import this one with `#[macro_use]`, which replaces the printing macros
//! of `std`.

pub mod atomic_file;
pub mod error_chain;
pub mod files;
pub mod format;
#[macro_use]
pub mod output;
pub mod redact;
pub mod signal;
#[macro_use]
pub mod style;
