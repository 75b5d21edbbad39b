//! Listeners: which ones are served, with which certificates, and which routes may attach to them.

use super::types::{Gateway, GatewayListener, ObjectRef};
use super::{GROUP, Why, World, may_name};
use crate::{Host, Listener, Routes};

/// The state of a listener.
#[derive(Debug, Clone)]
pub struct ListenerState<'a> {
    /// The specification in the Gateway.
    pub spec: &'a GatewayListener,
    /// Why the listener is not served at all, if so.
    pub refused: Option<Why>,
    /// Why it is not served by what it names.
    pub unresolved: Option<Why>,
    /// Whether HTTPRoutes may attach.
    pub takes_http_routes: bool,
    /// Namespace and name of the Secrets that it may name.
    pub secrets: Vec<(String, String)>,
    /// One of them has a certificate.
    pub has_certificate: bool,
}

impl ListenerState<'_> {
    /// Whether requests are taken. HTTPS without a certificate takes none.
    pub fn is_served(&self) -> bool {
        self.refused.is_none() && (self.spec.protocol != "HTTPS" || self.has_certificate)
    }

    /// Where it is in the proxies.
    pub fn place(&self) -> Listener {
        Listener {
            secure: self.spec.protocol == "HTTPS",
            host: self.host(),
        }
    }

    /// Its hosts.
    pub fn host(&self) -> Host {
        Host::of_gateway(self.spec.hostname.as_deref().unwrap_or_default())
    }
}

/// The listeners of a Gateway.
pub fn listeners<'a>(gateway: &'a Gateway, world: &dyn World) -> Vec<ListenerState<'a>> {
    let namespace = gateway.metadata.namespace.as_deref().unwrap_or_default();
    let each = gateway.spec.listeners.iter();
    each.map(|spec| listener(spec, namespace, world)).collect()
}

fn listener<'a>(
    spec: &'a GatewayListener,
    namespace: &str,
    world: &dyn World,
) -> ListenerState<'a> {
    let mut unresolved = None;
    let mut secrets = Vec::new();
    let mut has_certificate = false;
    for named in spec.tls.iter().flat_map(|tls| &tls.certificate_refs) {
        match secret(named, namespace, world) {
            Ok((namespace, name)) => {
                if world.has_certificate(&namespace, &name) {
                    has_certificate = true;
                } else {
                    let message =
                        format!("Secret {namespace}/{name} has no certificate with its key");
                    unresolved = Some(Why::new("InvalidCertificateRef", message));
                }
                secrets.push((namespace, name));
            }
            Err(why) => unresolved = Some(why),
        }
    }
    let kinds = spec
        .allowed_routes
        .as_ref()
        .map(|allowed| allowed.kinds.as_slice());
    let kinds = kinds.unwrap_or_default();
    let is_http = |kind: &ObjectRef| {
        kind.kind == "HTTPRoute" && (kind.group.is_empty() || kind.group == GROUP)
    };
    if let Some(other) = kinds.iter().find(|kind| !is_http(kind)) {
        let message = format!("routes of kind {} are not served", other.kind);
        unresolved = Some(Why::new("InvalidRouteKinds", message));
    }
    ListenerState {
        spec,
        refused: refusal(spec),
        unresolved,
        takes_http_routes: kinds.is_empty() || kinds.iter().any(is_http),
        secrets,
        has_certificate,
    }
}

/// The nodes' proxies have two ports, whatever numbers these have outside.
fn refusal(spec: &GatewayListener) -> Option<Why> {
    match (spec.protocol.as_str(), spec.port) {
        ("HTTP", 80) | ("HTTPS", 443) => None,
        ("HTTP" | "HTTPS", _) => {
            let message = "the ports are 80 for HTTP and 443 for HTTPS";
            Some(Why::new("PortUnavailable", message))
        }
        (other, _) => {
            let message = format!("{other} is not served, but HTTP and HTTPS are");
            Some(Why::new("UnsupportedProtocol", message))
        }
    }
}

/// The Secret of a reference, there or not.
fn secret(
    named: &ObjectRef,
    own_namespace: &str,
    world: &dyn World,
) -> Result<(String, String), Why> {
    let namespace = named.namespace.as_deref().unwrap_or(own_namespace);
    let name = named.name.as_str();
    let is_secret = named.group.is_empty() && matches!(named.kind.as_str(), "" | "Secret");
    if !is_secret {
        let message = format!("{} {name} is no Secret", named.kind);
        return Err(Why::new("InvalidCertificateRef", message));
    }
    if !may_name(
        world,
        ("Gateway", own_namespace),
        ("", "Secret", namespace, name),
    ) {
        let message = format!("no ReferenceGrant allows Secret {namespace}/{name}");
        return Err(Why::new("RefNotPermitted", message));
    }
    Ok((namespace.to_owned(), name.to_owned()))
}

/// What a Gateway without routes asks for: open ports.
pub fn routes_of_gateway(gateway: &Gateway) -> Routes {
    Routes {
        created: crate::rule::created(&gateway.metadata),
        rules: Vec::new(),
    }
}
