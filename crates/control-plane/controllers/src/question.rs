//! Requests of controllers to other APIs, for data that is not in the store, such as metrics.
//!
//! `reconcile` stays pure: it names its questions in the plan, the manager asks, and the answers are in the view of the
//! next look at the same key.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

/// A request of the cluster's own API, also of what other servers serve behind it, that may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Question {
    /// Path, such as `/apis/metrics.k8s.io/v1beta1/pods`.
    pub path: String,
    /// Query parameters, not yet encoded.
    pub query: Vec<(&'static str, String)>,
    /// What a node's agent is to do, in JSON; none for a plain GET.
    pub body: Option<String>,
}

/// The answer to a question.
#[derive(Debug, Clone)]
pub struct Answer {
    /// When it came, in Unix milliseconds.
    pub at_ms: u64,
    /// The object, or why there is none.
    pub body: Result<Arc<Value>, String>,
}

/// The answers that are known.
pub type Answers = BTreeMap<Question, Answer>;
