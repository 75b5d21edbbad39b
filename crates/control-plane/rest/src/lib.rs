//! The REST API on top of `kontiki-apiserver`, compatible with kube-apiserver: URLs, content types, status codes, limits,
//! discovery, OpenAPI, Tables, lists, watches and logs. Also the server of the one public port, which serves gRPC too.
//!
//! A request passes through `server` (TLS, HTTP) → `layers` (authentication, flow control, time-outs) → `route` and `path`
//! (which resource) → `rest` (which verb) → `list`, `watch`, `shape` and `respond` (the answer). `relay` serves the same API in
//! a separate process, in front of replicas elsewhere.

mod accept;
mod aggregate;
mod audit;
mod body;
mod codec;
mod discovery;
mod gathered;
pub mod health;
mod layers;
mod list;
mod logs;
mod openapi;
mod openapi_v2;
mod openid;
mod path;
mod query;
pub mod relay;
mod request_info;
mod respond;
mod rest;
mod route;
mod router;
mod server;
mod shape;
mod streams;
#[cfg(test)]
mod tests;
pub mod tls;
mod until_stop;
mod upgrade;
mod urlencoded;
mod version;
mod watch;

pub use router::{Faces, GatewayOptions, router};
pub use server::{ListenerState, OpenConnections, Places, serve};
pub use version::Build;
