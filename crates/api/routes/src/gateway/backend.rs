//! Resolves a route's references to backends, with their BackendTLSPolicies and filters.

use super::policy::Connection;
use super::references::Referrer;
use super::types::{BackendRef, RequestMirror, RouteFilter};
use super::{ConditionReason, ObjectName, Policies, RouteKind};
use crate::{Backend, BackendTls, Filter, Mirror, Port};

pub(super) const BACKEND_NOT_FOUND: &str = "BackendNotFound";

/// How the listeners of a rule connect to its backends.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origination {
    /// Whether BackendTLSPolicies apply. They do not if the proxy forwards the client's own bytes.
    pub(super) uses_policies: bool,
    /// The Secret with the Gateway's certificate, as `namespace/name`.
    pub(super) client_certificate: Option<String>,
}

/// Resolves the backends of one route.
#[derive(Clone, Copy)]
pub(super) struct Backends<'a> {
    pub(super) kind: RouteKind,
    pub(super) route: Referrer<'a>,
    pub(super) policies: &'a Policies,
}

/// A port of a Service that a route may refer to.
pub(super) struct Target {
    pub(super) service: ObjectName,
    /// What the nodes look up.
    port: Port,
    /// The name of the Service's port, or the reason why there is no such port.
    pub(super) port_name: Result<String, ConditionReason>,
}

impl Backends<'_> {
    pub(super) fn target(self, reference: &BackendRef) -> Result<Target, ConditionReason> {
        let group = reference.group.as_deref().unwrap_or_default();
        let kind = reference.kind.as_deref().unwrap_or("Service");
        let name = &reference.name;
        let ("", "Service", Some(number)) = (group, kind, reference.port) else {
            let message = format!("{kind} {name} is not a Service with a port");
            return Err(ConditionReason::new("InvalidKind", message));
        };
        let service = self.route.resolve(kind, reference.namespace.as_deref(), name)?;
        let object = self.route.resolver.service(&service);
        let ports = object.as_ref().and_then(|it| it.spec.as_ref()?.ports.as_deref());
        let numbered: Vec<_> = ports.into_iter().flatten().filter(|it| it.port == number).collect();
        let protocol = self.kind.transport().as_str();
        let found = numbered.iter().find(|it| it.protocol.as_deref().unwrap_or("TCP") == protocol);
        let port_name = found.map(|port| port.name.clone().unwrap_or_default()).ok_or_else(|| {
            let message =
                format!("Service {service} does not exist or has no {protocol} port {number}");
            ConditionReason::new(BACKEND_NOT_FOUND, message)
        });
        // A Service can have one number for TCP and for UDP, and nodes would take the first.
        let port = match &port_name {
            Ok(name) if numbered.len() > 1 => Port::Name(name.clone()),
            _ => Port::Number(number),
        };
        Ok(Target { service, port, port_name })
    }

    /// An invalid backend keeps its weight, so that its share of the traffic fails. A missing
    /// Service stays, because it may reach a node before the routes that are computed for it.
    pub(super) fn backend(self, reference: &BackendRef, origination: &Origination) -> Backend {
        let invalid = Backend { weight: reference.weight.unwrap_or(1), ..Backend::default() };
        let Ok(Target { service, port, port_name }) = self.target(reference) else {
            return invalid;
        };
        let tls = match self.policies.connection(&service, port_name.as_deref().ok()) {
            Connection::Refused if origination.uses_policies => return invalid,
            Connection::Tls(tls) if origination.uses_policies => Some(BackendTls {
                client_certificate: origination.client_certificate.clone(),
                ..tls.clone()
            }),
            _ => None,
        };
        Backend {
            namespace: service.namespace,
            service: service.name,
            port,
            weight: invalid.weight,
            filters: self.filters(&reference.filters, origination),
            tls,
        }
    }

    /// The filters for the proxies. A mirror with an invalid backend is left out.
    pub(super) fn filters(self, filters: &[RouteFilter], origination: &Origination) -> Vec<Filter> {
        let translate = |filter: &RouteFilter| {
            let mirror = match &filter.request_mirror {
                Some(mirror) => Some(self.mirror(mirror, origination)?),
                None => None,
            };
            Some(Filter { mirror, ..filter.common.clone() })
        };
        filters.iter().filter_map(translate).collect()
    }

    fn mirror(self, mirror: &RequestMirror, origination: &Origination) -> Option<Mirror> {
        let (numerator, denominator) = match &mirror.fraction {
            Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100).max(1)),
            None => (mirror.percent.unwrap_or(100), 100),
        };
        let backend = self.backend(&mirror.backend_ref, origination);
        (!backend.service.is_empty()).then_some(Mirror { backend, numerator, denominator })
    }
}
