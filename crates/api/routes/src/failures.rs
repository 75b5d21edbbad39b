//! What a node's proxy tells the leader about the sites that fail. The agent serves it at [`PATH`].
//! Fields may be added, but not renamed.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// `GET` returns [`Failures`].
pub const PATH: &str = "/sites/failures";
/// With this query, the proxy also connects to the backends of the sites that have not failed. The
/// results are part of a later response.
pub const PROBE_QUERY: &str = "probe=true";
/// The maximum number of failures in one response.
pub const MAX_FAILURES: usize = 2000;
/// The maximum number of successes in one response. The most recent ones are reported.
pub const MAX_SUCCESSES: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failures {
    pub failures: Vec<Failure>,
    pub successes: Vec<Success>,
}

/// The last request for a rule that has succeeded on one node. It shows that the failure on another
/// node is over, if that node no longer gets the site's visitors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Success {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub sites: Vec<String>,
    pub age_s: u64,
}

/// How far the failing requests get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The Service has no ready endpoints, or does not exist.
    Endpoints,
    /// No pod accepts a connection.
    Connection,
    /// The pod responds with a server error, too late or not at all.
    #[default]
    #[serde(other)]
    Response,
}

/// The current failure of one rule of an Ingress or a route, on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Failure {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// See [`Rule::sites`](crate::Rule::sites).
    pub sites: Vec<String>,
    pub stage: Stage,
    /// The last error, as in the label `cause` of the proxy's metrics.
    pub cause: String,
    /// The last error in words, such as "the pod refused the connection".
    pub error: String,
    /// The address of the pod that has failed last.
    pub pod: Option<IpAddr>,
    /// How long ago the first failing request or probe began. A node reports no time of day,
    /// because its clock may be wrong.
    pub age_s: u64,
    /// The time from the start of the first failing request to the end of the last one.
    pub span_s: u64,
    /// The number of requests that have failed. It is 0 if only probes have failed.
    pub n_failed: u64,
    /// Whether some requests still succeed, or some backends can still be reached.
    pub is_partial: bool,
    /// Whether the failure affects several paths, or the path `/`.
    pub is_broad: bool,
    /// Whether a request or a probe has succeeded before.
    pub has_worked: bool,
}
