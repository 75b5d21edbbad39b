//! The configuration of a proxy: rules with their matches, filters and backends, and certificates.
//!
//! Filters have the same fields as in the Gateway API.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::Host;
use crate::policy::Policy;

/// The rules of one Ingress or HTTPRoute.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Routes {
    /// `metadata.creationTimestamp`. If two rules match equally well, the one of the older object
    /// wins.
    pub created: String,
    /// In the object's order.
    pub rules: Vec<Rule>,
    /// Replaces `rules` if it is set. Agents that predate annotations ignore this field, so `rules`
    /// then contains only the rules that are safe to serve without the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotated: Option<AnnotatedRules>,
}

/// The rules of an Ingress, with the policy that its annotations ask for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AnnotatedRules {
    pub policy: Policy,
    pub rules: Vec<Rule>,
}

impl Routes {
    /// The rules that this version serves.
    pub fn effective_rules(&self) -> &[Rule] {
        self.annotated.as_ref().map_or(&self.rules, |it| &it.rules)
    }

    /// All Service ports to which requests may be sent, including that of an authentication
    /// service.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        let policy = self.annotated.as_ref().map(|it| &it.policy);
        let auth = policy.and_then(|policy| policy.external_auth.as_ref()?.service.as_ref());
        self.effective_rules().iter().flat_map(|rule| &rule.backends).chain(auth)
    }
}

/// An object's creation time as a string that sorts chronologically.
pub fn created(metadata: &ObjectMeta) -> String {
    metadata.creation_timestamp.as_ref().map_or_else(String::new, |time| time.0.to_string())
}

/// Matches requests, and says how to filter and forward them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    pub listeners: Vec<Listener>,
    /// Further restricts the listeners' hosts, unless it is empty.
    pub hosts: Vec<Host>,
    /// The rule applies if any of these matches, or if there are none.
    pub matches: Vec<Match>,
    /// Whether this is an Ingress's default backend, which gets the requests that match no other
    /// rule.
    pub is_default: bool,
    pub filters: Vec<Filter>,
    /// Each request goes to one of these, chosen by weight.
    pub backends: Vec<Backend>,
    /// Whether a missing Service results in status 500, as the Gateway API requires, instead
    /// of 503.
    pub is_missing_500: bool,
    /// The timeout for the response headers, counted from the start of the request, or 0 for none.
    pub timeout_ms: u64,
}

impl Rule {
    /// The pairs of a listener and a host under which requests can find this rule.
    pub(crate) fn listeners_and_hosts(&self) -> impl Iterator<Item = (&Listener, &Host)> {
        self.listeners.iter().flat_map(|listener| {
            let any = self.hosts.is_empty().then_some(&Host::Any);
            let hosts = self.hosts.iter().filter(|it| it.intersects(&listener.host));
            hosts.chain(any).map(move |host| (listener, host))
        })
    }
}

/// A port of the proxy and a host pattern. A request is only handled by the most specific listener.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// Port 443 rather than 80.
    pub secure: bool,
    pub host: Host,
}

/// Matches a request if all of its conditions hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Match {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Vec<Header>,
    pub query: Vec<Header>,
}

/// A condition on paths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    Exact(String),
    /// Matches whole path segments. It has no trailing slash, so the empty prefix matches every
    /// path.
    Prefix(String),
    /// Matches any path that starts with the text, like a `location` of nginx. Only in
    /// `AnnotatedRules`.
    StartsWith(String),
    /// A case-insensitive regular expression that is anchored at the start. Only in
    /// `AnnotatedRules`.
    Regex(String),
}

impl PathMatch {
    /// Creates a prefix match, ignoring trailing slashes.
    pub fn prefix(text: &str) -> Self {
        Self::Prefix(text.trim_end_matches('/').to_owned())
    }

    /// The path, prefix or expression.
    pub fn text(&self) -> &str {
        let (Self::Exact(text) | Self::Prefix(text) | Self::StartsWith(text) | Self::Regex(text)) =
            self;
        text
    }
}

/// An HTTP header or a query parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub name: String,
    pub value: String,
}

/// `HTTPRouteFilter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Filter {
    /// The filter's type, which names the one other field that is set.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_header_modifier: Option<HeaderFilter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_header_modifier: Option<HeaderFilter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_redirect: Option<RedirectFilter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url_rewrite: Option<RewriteFilter>,
}

/// `HTTPHeaderFilter`. The order of application is `remove`, `set`, `add`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeaderFilter {
    /// Headers that replace existing ones.
    pub set: Vec<Header>,
    /// Headers that are added to existing ones.
    pub add: Vec<Header>,
    pub remove: Vec<String>,
}

/// `HTTPRequestRedirectFilter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedirectFilter {
    /// `http` or `https`. Like `hostname` and `path`, it defaults to the request's value.
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub path: Option<PathChange>,
    /// Defaults to the well-known port if `scheme` is set, and otherwise to the request's port.
    pub port: Option<u16>,
    /// Defaults to 302.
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

/// `HTTPPathModifier`. Exactly one field is set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PathChange {
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

/// A Service port that receives a share of a rule's requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    pub namespace: String,
    /// The Service's name. Empty if the reference is not to a Service, or is not permitted.
    pub service: String,
    pub port: Port,
    pub weight: u32,
    /// Filters that apply only to requests for this backend.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<Filter>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Port {
    Number(i32),
    Name(String),
}

/// A certificate with its key, and the host names that it is used for.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// The Secret's creation time. If two certificates are for the same host, the older one is
    /// used.
    pub created: String,
    /// The server names (SNI) that select this certificate.
    pub hosts: Vec<Host>,
    /// `tls.crt`, with the leaf certificate first.
    pub chain_pem: String,
    /// `tls.key`.
    pub key_pem: String,
}
