//! The `kontiki` binary as a library: commands, configuration, certificates, and the code that connects all other crates.
//!
//! Deliberately absent: anything that another floor owns. This crate only puts the parts together.

#[macro_use] // First: its `println!` stands for `std`'s.
pub mod output;

mod backup;
mod bench;
pub mod client;
pub mod commands;
pub mod config;
mod difference;
pub mod files;
mod gateway;
pub mod https;
pub mod join;
pub mod kubeconfig;
pub mod local;
mod objects;
pub mod pki;
mod redact;
mod renewal;
mod secrets;
pub mod server;
mod serving;
mod versions;
