//! The Docker Engine of the machine on which a command runs: finds and checks the engine, and
//! copies its images to a cluster's nodes.

pub mod docker;
pub mod images;
