//! HTTP routing: the common rules into which Ingresses and HTTPRoutes are translated, and finding the rule for a request.
//!
//! The control plane reads Ingresses and the Gateway API's objects and sends each node `Routes` and `Certificate`s; the
//! node's proxy looks requests up in a `Table` of them. Both read the same words here.
//!
//! Deliberately absent: I/O, endpoints, the store.

pub mod definitions;
pub mod gateway;
mod host;
pub mod ingress;
mod rule;
mod table;

pub use host::{Host, HostMap};
pub use rule::{
    Backend, Certificate, Filter, Header, HeaderFilter, Listener, Match, PathChange, PathMatch,
    Port, RedirectFilter, RewriteFilter, Routes, Rule, created,
};
pub use table::{Found, Table};

/// The resource under which agents get `Routes`, one for each Ingress and HTTPRoute.
pub const ROUTES: &str = "routes.ingress";
/// The resource under which agents get `Certificate`s, one for each Secret.
pub const CERTIFICATES: &str = "certificates.ingress";
/// The label by which an administrator keeps a node from serving Ingresses and from seeing their keys, with the value
/// `false`. A node cannot change labels of this domain.
pub const NODE_LABEL: &str = "node-restriction.kubernetes.io/ingress";
/// The condition of a node that says whether it takes requests.
pub const NODE_CONDITION: &str = "kontiki.io/IngressServing";
