//! Requests of controllers to other APIs, for data that is not in the store, such as metrics.
//!
//! `reconcile` stays pure: it lists its requests in the plan, the manager sends them, and the
//! responses are in the view at the next reconcile of the same key.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

/// An idempotent request to the cluster's own API, which may forward it to an aggregated API server
/// or an agent.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ApiRequest {
    /// Path, such as `/apis/metrics.k8s.io/v1beta1/pods`.
    pub path: String,
    /// Query parameters, not yet encoded.
    pub query: Vec<(&'static str, String)>,
    /// The JSON body of a POST to a node's agent, or of a merge patch of a custom object. `None`
    /// for a GET.
    pub body: Option<String>,
}

impl ApiRequest {
    /// Whether this is a merge patch. Agents are reached through the core group, which has no
    /// custom objects.
    pub fn is_patch(&self) -> bool {
        self.body.is_some() && self.path.starts_with("/apis/")
    }
}

#[derive(Debug, Clone)]
pub struct ApiResponse {
    /// When the response arrived, in Unix milliseconds.
    pub at_ms: u64,
    /// The returned object, or the error message.
    pub body: Result<Arc<Value>, String>,
}

/// The cached responses.
pub type ApiResponses = BTreeMap<ApiRequest, ApiResponse>;
