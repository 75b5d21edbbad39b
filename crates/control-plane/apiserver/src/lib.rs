//! The verbs of the Kubernetes API, independent of the protocol. They decide who may do what,
//! whether an object is valid, what is written and what is returned. `kontiki-rest` and
//! `kontiki-grpc` are thin layers on top of [`ApiServer`].
//!
//! A write passes through these steps: authorize ▸ decode and check the schema ▸ default ▸ update
//! managed fields ▸ admit ▸ check rights that depend on the content ▸ `prepare_*` ▸ allocate
//! addresses ▸ validate ▸ propose. A read: authorize ▸ wait until this replica is up to date ▸ take
//! a snapshot.
//!
//! Not here: URLs, content types and HTTP (`kontiki-rest`), kinds (`kontiki-kinds`), turning
//! objects into store operations (`kontiki-registry`), the log (`kontiki-consensus`).

pub mod admission;
pub mod audit;
pub mod authn;
mod authz;
mod cache;
mod components;
mod errors;
pub mod extensions;
mod findings;
mod flow_control;
pub mod history;
mod kinds;
mod nodes;
mod own_requests;
mod patch;
mod request;
mod server;
pub mod testing;
mod verbs;
mod versions;
pub mod watch;

pub use authn::impersonation::Impersonation;
pub use authn::service_accounts::{KeyError, TokenIssuer, limit_key};
pub use authz::viewer::Viewer;
pub use components::{Component, Components, NoComponents};
pub use findings::{FindingsSource, Freshness};
pub use flow_control::{Classification, Seat};
pub use nodes::kept_logs::KeptLogOptions;
pub use nodes::kubelets::{KUBELET_CLIENT, KubeletOptions, Kubelets};
pub use nodes::leases::includes_node_leases;
pub use nodes::tunnel::shares::{TunnelShare, TunnelShares};
pub use nodes::tunnel::{
    LogOptions, LogRequest, LogStream, NoNodes, NodeLiveness, NodeRequest, NodeTunnel, PodPort,
    RemoteCommand, TunnelIo,
};
pub use own_requests::{EventType, server_context};
pub use request::body::Body;
pub use request::decode::missing_name;
pub use request::labels::metric_labels;
pub use request::{
    Context, DeleteOptions, FieldValidation, GetOptions, ListOptions, Page, PatchType, Propagation,
    ResponseObject, RevisionMatch, Target, User, WatchEvent, WatchOptions, WriteOptions,
    WriteResponse,
};
pub use server::{ApiServer, Options};
pub use verbs::batch::{Operation, Outcome};
pub use verbs::connect::{NodeStreamRequest, RemoteOptions};
pub use verbs::list::items::{Items, LazyItems};
pub use verbs::proxy::{ProxyRoute, ProxyTarget};
pub use verbs::watch::WatchStream;
pub use versions::convert_item;
