//! The verbs of the Kubernetes API, independent of the protocol. They decide who may do what, whether an object is valid, what
//! is written and what is answered. The REST API (`gateway`) and the gRPC API (`rpc`) are thin layers on top of [`ApiServer`].
//!
//! A write passes through these steps: authorize ▸ decode and check the schema ▸ default ▸ update managed fields ▸ admit ▸
//! check rights that depend on the content ▸ `prepare_*` ▸ allocate addresses ▸ validate ▸ propose. A read: authorize ▸ wait
//! until this replica is up to date ▸ take a snapshot.
//!
//! Not here: URLs, content types and HTTP (`kontiki-gateway`), kinds (`kontiki-api`), the log (`kontiki-consensus`).

pub mod admission;
pub mod aggregation;
pub mod audit;
pub mod authn;
mod authz;
mod batch;
mod body;
mod components;
mod conversion;
mod decode;
mod errors;
mod fairness;
pub mod feed;
mod follow;
mod history;
mod impersonation;
mod items;
mod kinds;
mod modify;
mod node_times;
mod options;
pub mod outbound;
mod page_token;
mod patch;
pub mod relay;
mod reviews;
mod revision;
pub mod revocation;
mod scale;
mod selection;
mod server;
mod service_accounts;
mod size_limits;
mod subresources;
pub mod testing;
mod tunnel;
mod usage;
mod verbs;
mod versions;
mod write;

pub use batch::{Operation, Outcome};
pub use body::Body;
pub use components::{Component, Components, NoComponents};
pub use fairness::{Belonging, Seat};
pub use impersonation::Impersonation;
pub use items::{Items, Walk};
pub use options::{
    Answer, Context, DeleteOptions, FieldValidation, GetOptions, ListOptions, Page, PatchType,
    Propagation, RevisionMatch, Target, User, WatchEvent, WatchOptions, WriteOptions, Written,
};
pub use server::{ApiServer, Options};
pub use service_accounts::{KeyError, TokenIssuer};
pub use tunnel::{
    Frame, LogOptions, LogRequest, LogStream, NoNodes, NodeLiveness, NodeRequest, NodeTunnel,
    PodPort, RemoteCommand, Tunnel, TunnelIo, channel,
};
pub use verbs::connect::{OnNode, RemoteOptions};
pub use verbs::proxy::{ProxyTo, ProxyWay};
pub use verbs::watch::WatchStream;
pub use versions::shown_item;
