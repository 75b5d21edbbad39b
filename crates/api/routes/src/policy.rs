//! The behaviour that the annotations of an Ingress ask of the proxies, in validated form.
//!
//! Fields that are documented as templates contain variables, which `crate::template` describes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Backend, Host};

/// The settings for all rules of one Ingress. The default policy has no effect.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Policy {
    /// The Ingress as `namespace/name`.
    pub name: String,
    /// Whether all requests are refused.
    pub is_closed: bool,
    /// Whether the other annotated Ingresses of the same hosts are closed too.
    pub closes_hosts: bool,
    /// Whether pods get the request headers that ingress-nginx adds.
    pub has_nginx_headers: bool,
    /// Whether bodies of unknown length reach pods in chunks.
    pub streams_requests: bool,

    /// If this is not empty, only these clients are admitted.
    pub allow: Vec<IpNet>,
    /// Takes precedence over `allow`.
    pub deny: Vec<IpNet>,
    pub basic_auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuth>,
    /// Whether one of `allow`, `basic_auth` and `external_auth` suffices.
    pub satisfy_any: bool,
    pub limits: Option<Limits>,
    pub max_body_bytes: Option<u64>,

    pub https_redirect: HttpsRedirect,
    pub redirect: Option<Redirect>,
    /// The path to which requests for `/` are redirected.
    pub app_root: Option<String>,
    /// A template for the path that pods see.
    pub rewrite_target: Option<String>,
    /// A template for `X-Forwarded-Prefix`.
    pub forwarded_prefix: Option<String>,
    /// A template for the `Host` that pods see.
    pub upstream_host: Option<String>,

    /// `None` follows the `appProtocol` of the Service's port.
    pub protocol: Option<Protocol>,
    pub timeouts: Timeouts,
    pub cors: Option<Cors>,
    pub affinity: Option<Affinity>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
}

impl Policy {
    /// The namespace of the Ingress.
    pub fn namespace(&self) -> &str {
        self.name.split_once('/').unwrap_or_default().0
    }

    /// Whether some clients must not reach the pods.
    pub fn restricts_access(&self) -> bool {
        self.is_closed
            || !self.allow.is_empty()
            || !self.deny.is_empty()
            || self.basic_auth.is_some()
            || self.external_auth.is_some()
    }

    /// Whether the policy restricts access or limits clients' rates.
    pub fn is_restrictive(&self) -> bool {
        self.restricts_access() || self.limits.is_some()
    }
}

/// Parses a CIDR or a single address. An IPv4-mapped address becomes an IPv4 address, as clients'
/// addresses do.
pub fn parse_network(text: &str) -> Option<IpNet> {
    let single = || text.parse::<IpAddr>().ok().map(IpNet::from);
    let network = text.parse::<IpNet>().ok().or_else(single)?;
    match (network, network.addr().to_canonical()) {
        (IpNet::V6(_), mapped @ IpAddr::V4(_)) => {
            IpNet::new(mapped, network.prefix_len().checked_sub(96)?).ok()
        }
        _ => Some(network),
    }
}

/// Whether any of the networks contains an address.
pub fn contains(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BasicAuth {
    pub realm: String,
    /// Password hashes by user name.
    pub users: BTreeMap<String, String>,
}

/// A service that is asked about each request, and admits it with a status of 2xx.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExternalAuth {
    pub is_https: bool,
    /// The service's host and port. `None` stands for the request's own host, whose rules the proxy
    /// then follows.
    pub authority: Option<String>,
    /// The Service port that `authority` names, if it is a cluster DNS name. Nodes cannot resolve
    /// such names, because they do not use the cluster's DNS.
    pub service: Option<Backend>,
    /// A template for the path and query.
    pub path: String,
    pub method: String,
    /// A template for the URL to which clients are redirected instead of getting a 401.
    pub signin: Option<String>,
    /// The headers of the service's response that are passed to the pod.
    pub response_headers: Vec<String>,
    /// A template for `X-Auth-Request-Redirect`.
    pub request_redirect: String,
    /// Whether the service's cookies are also set on responses that report an error.
    pub always_set_cookie: bool,
}

/// Whether an address belongs to the node itself or to its link, like a cloud's metadata service.
/// The proxy runs in the node's network, so an authentication service at such an address would give
/// the Ingress's author access that pods do not have.
pub fn is_node_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local
        || address.is_loopback()
        || address.is_unspecified()
        || kontiki_apimachinery::ip::METADATA_SERVICES.contains(&address)
}

/// Limits for each client address, on each node. Zero means no limit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    pub per_second: u32,
    pub per_minute: u32,
    /// A burst may exceed a rate by this multiple of it.
    pub burst_multiplier: u32,
    /// The maximum number of requests in flight.
    pub concurrent: u32,
    pub exempt: Vec<IpNet>,
}

/// The condition under which requests over plain HTTP are redirected to HTTPS.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HttpsRedirect {
    #[default]
    Never,
    /// Redirect if the host is one of these, or has a TLS Secret of its own.
    WithCertificate(Vec<Host>),
    Always,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Redirect {
    /// A template.
    pub location: String,
    pub status_code: u16,
}

/// A page that the proxy sends with status 503 while no pod is ready, or while it is switched on.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Maintenance {
    pub is_on: bool,
    /// An HTML document.
    pub page: String,
    pub retry_after_s: u32,
}

/// The protocol that pods speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Protocol {
    Http,
    Https,
    /// HTTP or HTTPS, whichever the client uses.
    SameAsClient,
    Grpc,
    Grpcs,
}

/// Seconds for which a pod may be silent. `None` selects the proxy's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Timeouts {
    pub connect_s: Option<u32>,
    /// How long the pod may accept no more of the request's body.
    pub send_s: Option<u32>,
    /// How long the pod may send nothing, before or during its response.
    pub read_s: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Cors {
    /// In lower case: `*`, `null`, or origins in which `*` may stand for the first label of the
    /// host.
    pub origins: Vec<String>,
    pub methods: String,
    pub headers: String,
    pub expose_headers: Option<String>,
    pub allow_credentials: bool,
    pub max_age_s: u32,
}

/// A cookie that keeps a client with one pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Affinity {
    pub name: String,
    /// Defaults to the rule's path.
    pub path: Option<String>,
    pub domain: Option<String>,
    pub same_site: Option<String>,
    /// Defaults to whether the client uses HTTPS.
    pub secure: Option<bool>,
    pub max_age_s: Option<u32>,
    pub expires_s: Option<u32>,
    /// Whether the cookie moves to the pod that took over a request, if the client's own pod was
    /// ready but unreachable.
    pub change_on_failure: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_services_count_as_local_to_the_node() {
        for (address, expected) in [
            ("fd00:ec2::254", true),
            ("100.100.100.200", true),
            ("::ffff:192.0.0.192", true),
            ("192.0.2.1", false),
            ("fd00::254", false),
        ] {
            assert_eq!(is_node_local(address.parse().unwrap()), expected, "{address}");
        }
    }
}
