//! This machine: the local cluster that `kontiki up` creates and `kontiki down` removes, and the local Docker Engine.

pub mod configs;
pub mod docker;
pub mod images;
pub mod layout;
pub mod networks;
pub mod process;
pub mod settings;
