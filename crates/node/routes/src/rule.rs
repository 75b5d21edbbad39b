//! The configuration of a proxy: rules with their matches, filters and backends, and certificates.
//!
//! Filters are the Gateway API's, field for field.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::Host;

/// What one Ingress or HTTPRoute asks for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Routes {
    /// `metadata.creationTimestamp`: of two rules that match alike, the older object's wins.
    pub created: String,
    /// In the object's order.
    pub rules: Vec<Rule>,
}

/// When an object was made, so that texts sort by it.
pub fn created(metadata: &ObjectMeta) -> String {
    let created = metadata.creation_timestamp.as_ref();
    created.map_or_else(String::new, |time| time.0.to_string())
}

/// Some requests, and what becomes of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// Where the requests come in.
    pub listeners: Vec<Listener>,
    /// Hosts within those; empty for all.
    pub hosts: Vec<Host>,
    /// Any of these; empty for all requests.
    pub matches: Vec<Match>,
    /// A default backend: it gets what no other rule matches.
    pub is_default: bool,
    /// What is done to requests and answers.
    pub filters: Vec<Filter>,
    /// Who serves; each request goes to one.
    pub backends: Vec<Backend>,
    /// A Service that does not exist is answered by 500, as the Gateway API asks, not by 503.
    pub is_missing_500: bool,
    /// Longest time to the end of the answer's head; 0 for the proxy's own limit.
    pub timeout_ms: u64,
}

/// A port of the proxy and hosts on it. A request belongs to the most specific listener only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// Port 443 rather than 80.
    pub secure: bool,
    /// Hosts.
    pub host: Host,
}

/// All of it must hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Match {
    /// The path.
    pub path: PathMatch,
    /// The method.
    pub method: Option<String>,
    /// Headers with these values.
    pub headers: Vec<Header>,
    /// Parameters of the query with these values.
    pub query: Vec<Header>,
}

/// A condition on paths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    /// The same path.
    Exact(String),
    /// The same first elements; without a slash at the end, so empty for all paths.
    Prefix(String),
}

impl PathMatch {
    /// A prefix as objects write it.
    pub fn prefix(text: &str) -> Self {
        Self::Prefix(text.trim_end_matches('/').to_owned())
    }
}

/// A name and a value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Name.
    pub name: String,
    /// Value.
    pub value: String,
}

/// `HTTPRouteFilter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Filter {
    /// Which field says what to do.
    #[serde(rename = "type")]
    pub kind: String,
    /// Changes of the request's headers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_header_modifier: Option<HeaderFilter>,
    /// Changes of the answer's headers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_header_modifier: Option<HeaderFilter>,
    /// An answer that names another place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_redirect: Option<RedirectFilter>,
    /// Another host or path for the backend.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url_rewrite: Option<RewriteFilter>,
}

/// `HTTPHeaderFilter`: removed first, then set, then added.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeaderFilter {
    /// Headers that replace existing ones.
    pub set: Vec<Header>,
    /// Headers that are added to existing ones.
    pub add: Vec<Header>,
    /// Names.
    pub remove: Vec<String>,
}

/// `HTTPRequestRedirectFilter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedirectFilter {
    /// `http` or `https`; the request's when absent.
    pub scheme: Option<String>,
    /// The request's when absent.
    pub hostname: Option<String>,
    /// The request's when absent.
    pub path: Option<PathChange>,
    /// The scheme's usual one or the request's when absent.
    pub port: Option<u16>,
    /// 302 when absent.
    pub status_code: Option<u16>,
}

/// `HTTPURLRewriteFilter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RewriteFilter {
    /// The `Host` that the backend sees.
    pub hostname: Option<String>,
    /// The path that the backend sees.
    pub path: Option<PathChange>,
}

/// `HTTPPathModifier`: one of the two.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PathChange {
    /// Instead of the whole path.
    pub replace_full_path: Option<String>,
    /// Instead of the prefix that matched.
    pub replace_prefix_match: Option<String>,
}

/// Someone who serves.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service; empty when the object names something that is no Service, or one that it may not name.
    pub service: String,
    /// Its port.
    pub port: Port,
    /// Share of the requests.
    pub weight: u32,
    /// What is done only on the way here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<Filter>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Port {
    /// By number.
    Number(i32),
    /// By name.
    Name(String),
}

/// A certificate with its key, and the host names that it is used for.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// When its Secret was made: of two for one host the older is shown.
    pub created: String,
    /// Names that clients ask for.
    pub hosts: Vec<Host>,
    /// `tls.crt`: PEM, the host's own certificate first.
    pub chain_pem: String,
    /// `tls.key`: PEM.
    pub key_pem: String,
}
