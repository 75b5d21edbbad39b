//! `kontiki install` and `kontiki uninstall`, which run Kontiki's processes as services of systemd,
//! and `kontiki switch-runtime`. The private modules are those that the commands share.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

mod access;
pub mod install;
mod kubeconfig;
mod machine;
mod runtime;
pub mod switch_runtime;
mod systemd;
pub mod uninstall;
mod units;

/// The highest value of `--timeout`: a day.
const MAX_TIMEOUT_S: u64 = 86_400;
