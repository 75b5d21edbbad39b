//! Listeners: which ones are served, with which certificates, and which routes may attach to them.

use super::types::{Gateway, GatewayListener, ObjectRef};
use super::{ConditionReason, GROUP, ObjectResolver, is_reference_allowed};
use crate::{Host, Listener, Routes};

/// The result of evaluating one listener of a Gateway.
#[derive(Debug, Clone)]
pub struct ListenerState<'a> {
    pub spec: &'a GatewayListener,
    /// Set if the listener's protocol or port is not supported.
    pub rejection: Option<ConditionReason>,
    /// Set if the listener has an invalid certificate reference or route kind.
    pub unresolved_refs: Option<ConditionReason>,
    pub allows_http_routes: bool,
    /// The namespace and name of each Secret that the listener refers to and may use.
    pub secrets: Vec<(String, String)>,
    /// Whether any of `secrets` contains a certificate.
    pub has_certificate: bool,
}

impl ListenerState<'_> {
    /// Whether the listener accepts requests. An HTTPS listener needs a certificate.
    pub fn is_served(&self) -> bool {
        self.rejection.is_none() && (self.spec.protocol != "HTTPS" || self.has_certificate)
    }

    /// The listener as the proxies' routing table represents it.
    pub fn proxy_listener(&self) -> Listener {
        Listener { secure: self.spec.protocol == "HTTPS", host: self.host() }
    }

    pub fn host(&self) -> Host {
        Host::from_gateway(self.spec.hostname.as_deref().unwrap_or_default())
    }
}

/// Evaluates the listeners of a Gateway.
pub fn listeners<'a>(
    gateway: &'a Gateway,
    resolver: &dyn ObjectResolver,
) -> Vec<ListenerState<'a>> {
    let namespace = gateway.metadata.namespace.as_deref().unwrap_or_default();
    gateway
        .spec
        .listeners
        .iter()
        .map(|spec| {
            let mut state = listener(spec, namespace, resolver);
            state.rejection =
                state.rejection.take().or_else(|| check_client_validation(gateway, spec));
            state
        })
        .collect()
}

fn listener<'a>(
    spec: &'a GatewayListener,
    namespace: &str,
    resolver: &dyn ObjectResolver,
) -> ListenerState<'a> {
    let mut unresolved = None;
    let mut secrets = Vec::new();
    let mut has_certificate = false;
    for reference in spec.tls.iter().flat_map(|tls| &tls.certificate_refs) {
        match secret(reference, namespace, resolver) {
            Ok((namespace, name)) => {
                if resolver.has_certificate(&namespace, &name) {
                    has_certificate = true;
                } else {
                    let message = format!(
                        "Secret {namespace}/{name} does not contain a certificate and its key"
                    );
                    unresolved = Some(ConditionReason::new("InvalidCertificateRef", message));
                }
                secrets.push((namespace, name));
            }
            Err(reason) => unresolved = Some(reason),
        }
    }
    let kinds =
        spec.allowed_routes.as_ref().map(|allowed| allowed.kinds.as_slice()).unwrap_or_default();
    let is_http = |kind: &ObjectRef| {
        kind.kind == "HTTPRoute" && (kind.group.is_empty() || kind.group == GROUP)
    };
    if let Some(other) = kinds.iter().find(|kind| !is_http(kind)) {
        let message = format!("routes of kind {} are not supported", other.kind);
        unresolved = Some(ConditionReason::new("InvalidRouteKinds", message));
    }
    ListenerState {
        spec,
        rejection: check_supported(spec),
        unresolved_refs: unresolved,
        allows_http_routes: kinds.is_empty() || kinds.iter().any(is_http),
        secrets,
        has_certificate,
    }
}

/// The proxies have only two ports, which listeners address as 80 and 443 even if a node binds
/// other numbers.
fn check_supported(spec: &GatewayListener) -> Option<ConditionReason> {
    match (spec.protocol.as_str(), spec.port) {
        ("HTTP", 80) | ("HTTPS", 443) => None,
        ("HTTP" | "HTTPS", _) => {
            let message = "unsupported port: expected 80 for HTTP or 443 for HTTPS";
            Some(ConditionReason::new("PortUnavailable", message))
        }
        (other, _) => {
            let message = format!("unsupported protocol {other}: expected HTTP or HTTPS");
            Some(ConditionReason::new("UnsupportedProtocol", message))
        }
    }
}

/// Rejects a listener whose clients must present certificates, because the proxies do not check
/// them and would admit everyone.
fn check_client_validation(gateway: &Gateway, spec: &GatewayListener) -> Option<ConditionReason> {
    let frontend = &gateway.spec.tls["frontend"];
    let mut per_port = frontend["perPort"].as_array().into_iter().flatten();
    let for_port = per_port.find(|entry| entry["port"] == spec.port);
    let settings = for_port.map_or(&frontend["default"], |entry| &entry["tls"]);
    let is_required = spec.protocol == "HTTPS" && !settings["validation"].is_null();
    let message = "the validation of client certificates (spec.tls.frontend) is not supported";
    is_required.then(|| ConditionReason::new("UnsupportedValue", message))
}

/// Resolves a certificate reference to a Secret's namespace and name, without checking that the
/// Secret exists.
fn secret(
    reference: &ObjectRef,
    own_namespace: &str,
    resolver: &dyn ObjectResolver,
) -> Result<(String, String), ConditionReason> {
    let namespace = reference.namespace.as_deref().unwrap_or(own_namespace);
    let name = reference.name.as_str();
    let is_secret = reference.group.is_empty() && matches!(reference.kind.as_str(), "" | "Secret");
    if !is_secret {
        let message = format!("{} {name} is not a Secret", reference.kind);
        return Err(ConditionReason::new("InvalidCertificateRef", message));
    }
    if !is_reference_allowed(resolver, ("Gateway", own_namespace), ("", "Secret", namespace, name))
    {
        let message = format!("no ReferenceGrant allows Secret {namespace}/{name}");
        return Err(ConditionReason::new("RefNotPermitted", message));
    }
    Ok((namespace.to_owned(), name.to_owned()))
}

/// An empty set of routes, which makes nodes open their ports for a Gateway that has no HTTPRoutes.
pub fn routes_of_gateway(gateway: &Gateway) -> Routes {
    Routes { created: crate::rule::created(&gateway.metadata), ..Routes::default() }
}
