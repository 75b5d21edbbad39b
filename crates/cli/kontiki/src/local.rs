//! A whole cluster on this machine, as `up` creates it and `down` removes it.

pub mod configs;
pub mod docker;
pub mod layout;
pub mod process;
pub mod settings;
