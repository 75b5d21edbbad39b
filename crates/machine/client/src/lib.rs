//! The client side of the API, for commands and for a replica's own requests.
//!
//! [`kubeconfig`] resolves a context to the settings in [`config`]. With those, [`api`] and
//! [`objects`] make REST requests through `kube-client`, [`grpc`] calls the administrative
//! services, [`exec`] runs commands in containers, and [`https`] is a bare client for benchmarks.
//! [`safeguards`] keeps users from changing the wrong cluster. The other modules interpret objects
//! for several commands.

pub mod api;
pub mod config;
pub mod definition;
pub mod diff;
pub mod error;
pub mod exec;
pub mod follow;
pub mod grpc;
pub mod health;
pub mod history;
pub mod https;
pub mod json;
pub mod kubeconfig;
pub mod manifests;
pub mod objects;
pub mod pod_problems;
pub mod safeguards;
pub mod secrets;
pub mod settings;
mod transport;
pub mod typed;
