//! Works with the container engine on the machine where a command runs. It finds and checks Docker
//! Engine or containerd, and sends Docker's images to a cluster or its nodes.

pub mod containerd;
pub mod docker;
pub mod images;
pub mod location;
pub mod own_container;
pub mod push;
pub mod store;
