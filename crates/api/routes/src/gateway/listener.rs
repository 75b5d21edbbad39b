//! Evaluates one listener by itself: its protocol, certificates and kinds of routes.

use super::references::Referrer;
use super::types::{FrontendValidation, Gateway, GatewayListener, ObjectRef};
use super::{ConditionReason, GROUP, ObjectName, ObjectResolver, ParentKey, RouteKind};
use crate::{ClientValidation, Host, Listener, ListenerProtocol};

/// The reason for a listener or a route that names only hosts that are reserved for others.
pub(super) const HOSTNAME_RESERVED: &str = "HostnameReserved";

/// The result of evaluating one listener of a Gateway or a ListenerSet.
#[derive(Debug, Clone, PartialEq)]
pub struct ListenerState {
    pub spec: GatewayListener,
    /// `None` if the protocol is not supported.
    pub protocol: Option<ListenerProtocol>,
    /// Set if the listener's protocol, port, hostname or validation of clients is unusable.
    pub rejection: Option<ConditionReason>,
    /// Set if traffic could not be told from that of another listener.
    pub conflict: Option<ConditionReason>,
    /// Set if the listener has an invalid reference or route kind.
    pub unresolved_refs: Option<ConditionReason>,
    /// The kinds of routes that may attach.
    pub kinds: Vec<RouteKind>,
    /// The Secrets that the listener refers to and may use.
    pub secrets: Vec<ObjectName>,
    /// Whether any of `secrets` contains a certificate.
    pub has_certificate: bool,
    pub client_validation: Option<ClientValidation>,
    /// The listener in the proxies' tables. It is set if the listener is accepted and its Gateway
    /// is served, even without a certificate, so that no other listener gets its requests.
    pub active: Option<Listener>,
}

impl ListenerState {
    /// Evaluates a listener of `owner`, which is `gateway` or one of its ListenerSets.
    pub(super) fn new(
        spec: &GatewayListener,
        owner: &ParentKey,
        gateway: &Gateway,
        resolver: &dyn ObjectResolver,
    ) -> Self {
        let validation = gateway.spec.tls.frontend.validation(spec.port);
        let mut state = Self {
            spec: spec.clone(),
            protocol: protocol(spec, validation.is_some()),
            rejection: None,
            conflict: None,
            unresolved_refs: None,
            kinds: Vec::new(),
            secrets: Vec::new(),
            has_certificate: false,
            client_validation: None,
            active: None,
        };
        let Some(protocol) = state.protocol else {
            let name = &spec.protocol;
            let message =
                format!("unsupported protocol {name}: expected HTTP, HTTPS, TLS, TCP or UDP");
            state.rejection = Some(ConditionReason::new("UnsupportedProtocol", message));
            return state;
        };
        let namespace = owner.name.namespace.as_str();
        state.resolve_kinds(protocol);
        if protocol == ListenerProtocol::MutualHttps
            && let Some(validation) = validation
        {
            let namespace = gateway.metadata.namespace.as_deref().unwrap_or_default();
            state.resolve_validation(validation, Referrer { kind: "Gateway", namespace, resolver });
        }
        if protocol.terminates_tls() {
            state.resolve_certificates(Referrer { kind: owner.kind.name(), namespace, resolver });
        }
        if !resolver.reserved_hosts().allows(&state.host(), namespace) {
            let message = format!("{} is reserved for other namespaces", spec.hostname);
            state.rejection = Some(ConditionReason::new(HOSTNAME_RESERVED, message));
        }
        state
    }

    pub fn host(&self) -> Host {
        Host::from_gateway(&self.spec.hostname)
    }

    /// The reason why the listener is not accepted, if it is not.
    pub fn refusal(&self) -> Option<&ConditionReason> {
        self.rejection.as_ref().or(self.conflict.as_ref())
    }

    /// Whether the listener is accepted, and has a certificate if it needs one.
    pub fn is_valid(&self) -> bool {
        let needs_certificate = self.protocol.is_some_and(ListenerProtocol::terminates_tls);
        self.refusal().is_none() && (self.has_certificate || !needs_certificate)
    }

    /// Records a problem with a reference, unless there is one already.
    fn report(&mut self, unresolved: Option<ConditionReason>) {
        self.unresolved_refs = self.unresolved_refs.take().or(unresolved);
    }

    fn resolve_kinds(&mut self, protocol: ListenerProtocol) {
        let supported = RouteKind::for_protocol(protocol);
        let named = &self.spec.allowed_routes.kinds;
        let names = |reference: &ObjectRef, kind: &RouteKind| {
            reference.kind == kind.name() && matches!(reference.group.as_str(), "" | GROUP)
        };
        self.kinds = supported
            .iter()
            .copied()
            .filter(|kind| named.is_empty() || named.iter().any(|it| names(it, kind)))
            .collect();
        let other = named.iter().find(|it| !supported.iter().any(|kind| names(it, kind)));
        let unresolved = other.map(|other| {
            let kind = &other.kind;
            let protocol = &self.spec.protocol;
            let message = format!("routes of kind {kind} cannot use the protocol {protocol}");
            ConditionReason::new("InvalidRouteKinds", message)
        });
        self.report(unresolved);
    }

    fn resolve_validation(&mut self, validation: &FrontendValidation, gateway: Referrer<'_>) {
        let (ca_bundles, unresolved) =
            gateway.ca_bundles(&validation.ca_certificate_refs, "InvalidCACertificateKind");
        if ca_bundles.is_empty() {
            let message =
                "the Gateway's spec.tls.frontend has no valid CA certificate for this port";
            self.rejection = Some(ConditionReason::new("NoValidCACertificate", message));
        }
        let allows_insecure_fallback = validation.allows_insecure_fallback();
        self.client_validation = Some(ClientValidation { ca_bundles, allows_insecure_fallback });
        self.report(unresolved);
    }

    fn resolve_certificates(&mut self, owner: Referrer<'_>) {
        const INVALID: &str = "InvalidCertificateRef";
        let mut unresolved = None;
        for reference in &self.spec.tls.certificate_refs {
            let secret = owner.secret(reference, INVALID);
            self.secrets.extend(secret.as_ref().ok().cloned());
            let checked = secret.and_then(|secret| owner.check_certificate(&secret, INVALID));
            self.has_certificate |= checked.is_ok();
            unresolved = unresolved.or(checked.err());
        }
        self.report(unresolved);
    }
}

fn protocol(spec: &GatewayListener, validates_clients: bool) -> Option<ListenerProtocol> {
    Some(match (spec.protocol.as_str(), spec.tls.mode.as_deref()) {
        ("HTTP", _) => ListenerProtocol::Http,
        ("HTTPS", _) if validates_clients => ListenerProtocol::MutualHttps,
        ("HTTPS", _) => ListenerProtocol::Https,
        ("TLS", Some("Passthrough")) => ListenerProtocol::TlsPassthrough,
        ("TLS", _) => ListenerProtocol::TlsTerminate,
        ("TCP", _) => ListenerProtocol::Tcp,
        ("UDP", _) => ListenerProtocol::Udp,
        _ => return None,
    })
}
