//! Collects the problems of the Gateway API's objects: rejected listeners and routes, invalid
//! references and unsupported settings. Most are also in the objects' statuses, but few users look
//! there.

use std::collections::BTreeSet;

use serde_json::Value;

use super::attachment::{Applicant, Attachment};
use super::backend::BACKEND_NOT_FOUND;
use super::listener::HOSTNAME_RESERVED;
use super::policy::TARGET_NOT_FOUND;
use super::types::{BackendTlsPolicy, Gateway, RouteRule};
use super::{
    ConditionReason, GatewayAddresses, ListenerState, ObjectName, ObjectResolver, Parent,
    ParentKind,
};
use crate::{Host, ListenerProtocol, Problem, ProblemKind};

impl Parent {
    /// The problems of a Gateway or a ListenerSet.
    pub fn problems(&self) -> Vec<Problem> {
        let kind = self.key.kind.name();
        let unserved = match (&self.rejection, &self.addresses) {
            (Some(rejection), _) => Some((ProblemKind::NotServed, &rejection.message)),
            (_, GatewayAddresses::NotUsable(cause)) => Some((ProblemKind::NotServed, cause)),
            (_, GatewayAddresses::NotAssigned(cause)) => Some((ProblemKind::NoAddress, cause)),
            _ => None,
        };
        let mut problems = Vec::from_iter(unserved.map(|(severity, cause)| {
            Problem::new(severity, format!("this {kind} is not served: {cause}"))
        }));
        for listener in &self.listeners {
            let name = &listener.spec.name;
            if let Some(refusal) = listener.refusal() {
                let message = format!("listener {name} is not served: {}", refusal.message);
                problems.push(Problem::new(refusal_kind(refusal), message));
            }
            if let Some(unresolved) = &listener.unresolved_refs {
                let message = format!("listener {name}: {}", unresolved.message);
                problems.push(Problem::new(ProblemKind::InvalidReference, message));
            }
        }
        if let (ParentKind::Gateway, Some(Err(invalid))) = (self.key.kind, &self.client_certificate)
        {
            let message = format!("backends get no client certificate: {}", invalid.message);
            problems.push(Problem::new(ProblemKind::InvalidReference, message));
        }
        problems.extend(self.other_problems.iter().cloned());
        problems
    }
}

fn refusal_kind(refusal: &ConditionReason) -> ProblemKind {
    match refusal.reason {
        HOSTNAME_RESERVED => ProblemKind::HostReserved,
        TARGET_NOT_FOUND => ProblemKind::Missing,
        _ => ProblemKind::NotServed,
    }
}

pub(super) fn ignored_infrastructure(gateway: &Gateway) -> Vec<Problem> {
    let infrastructure = &gateway.spec.infrastructure;
    let labels = unsupported("spec.infrastructure.labels", &infrastructure.labels);
    let annotations = unsupported("spec.infrastructure.annotations", &infrastructure.annotations);
    labels.into_iter().chain(annotations).collect()
}

/// The settings of an object's listeners that have no effect, or only for some hosts.
pub(super) fn of_listener_settings(
    parent: &Parent,
    gateway: &Gateway,
    resolver: &dyn ObjectResolver,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for ListenerState { spec, .. } in &parent.listeners {
        let name = &spec.name;
        problems.extend(unsupported(&format!("tls.options of listener {name}"), &spec.tls.options));
        if spec.protocol == "TLS" && gateway.spec.tls.frontend.validation(spec.port).is_some() {
            problems.push(Problem::ignored(format!(
                "listener {name} does not validate client certificates: spec.tls.frontend only applies to HTTPS"
            )));
        }
    }
    let with_certificates: BTreeSet<Host> = parent
        .listeners
        .iter()
        .filter(|it| it.rejection.is_none())
        .filter(|it| it.protocol.is_some_and(ListenerProtocol::terminates_tls))
        .map(ListenerState::host)
        .collect();
    let namespace = &parent.key.name.namespace;
    problems.extend(resolver.reserved_hosts().problems(&with_certificates, namespace));
    problems
}

pub(super) fn shared_listener(other: &ObjectName, port: u16) -> Problem {
    let message = format!(
        "Gateway {other} has the same addresses and an overlapping listener on port {port}, so \
         its routes answer on this Gateway too. To separate the two Gateways, give them different \
         hostnames or ports. Or give each its own address with the setting address-pool."
    );
    Problem::new(ProblemKind::SharedListener, message)
}

pub(super) fn too_large(cause: &str) -> Problem {
    Problem::new(ProblemKind::TooLarge, format!("this route is too large to be served: {cause}"))
}

/// The problems of a route with the parents of the built-in controller.
pub(super) fn of_route(
    applicant: &Applicant<'_>,
    attachments: &[Attachment<'_>],
    unresolved_refs: Option<&ConditionReason>,
) -> Vec<Problem> {
    let mut problems: Vec<Problem> = attachments.iter().filter_map(of_attachment).collect();
    if let Some(unresolved) = unresolved_refs {
        let kind = match unresolved.reason {
            BACKEND_NOT_FOUND => ProblemKind::Missing,
            _ => ProblemKind::InvalidReference,
        };
        problems.push(Problem::new(kind, &unresolved.message));
    }
    if applicant.kind.has_hosts() && attachments.iter().any(Attachment::is_served) {
        let hosts: BTreeSet<Host> = if applicant.route.spec.hostnames.is_empty() {
            let listeners = attachments.iter().flat_map(|it| it.listeners.iter().flatten());
            listeners.map(|listener| listener.host()).collect()
        } else {
            applicant.hosts.iter().cloned().collect()
        };
        let reserved = applicant.resolver.reserved_hosts();
        problems.extend(reserved.problems(&hosts, applicant.namespace));
    }
    problems.extend(applicant.route.spec.rules.iter().enumerate().flat_map(ignored_in_rule));
    problems
}

fn of_attachment(attachment: &Attachment<'_>) -> Option<Problem> {
    let (kind, cause) = match (&attachment.listeners, &attachment.parent.addresses) {
        _ if attachment.is_served() => return None,
        (Err(refusal), _) => (refusal_kind(refusal), refusal.message.as_str()),
        (Ok(_), GatewayAddresses::NotAssigned(_)) => (ProblemKind::NoAddress, "it has no address"),
        (Ok(_), _) => (ProblemKind::NotServed, "none of its matching listeners is served"),
    };
    let parent = attachment.parent.key.kind.name();
    let name = &attachment.parent_ref.name;
    Some(Problem::new(kind, format!("{parent} {name} does not serve this route: {cause}")))
}

fn ignored_in_rule((idx, rule): (usize, &RouteRule)) -> Vec<Problem> {
    let field = |name: &str| format!("spec.rules[{idx}].{name}");
    let mut problems = Vec::from_iter(unsupported(&field("retry"), &rule.retry));
    problems.extend(unsupported(&field("sessionPersistence"), &rule.session_persistence));
    let mut filters = rule.backend_refs.iter().flat_map(|it| &it.filters);
    if filters.any(|filter| filter.common.request_redirect.is_some()) {
        let field = field("backendRefs");
        let message =
            format!("the filter RequestRedirect in {field} is not supported and is ignored");
        problems.push(Problem::ignored(message));
    }
    problems.extend(framing_header(rule).map(|name| {
        let field = field("filters");
        Problem::ignored(format!(
            "{field}: the proxy sets {name} itself, so the filter's change of this header is \
             ignored"
        ))
    }));
    problems
}

/// Finds a header that delimits the body of a message and that one of the rule's filters changes.
fn framing_header(rule: &RouteRule) -> Option<&'static str> {
    let mut changed = rule
        .all_filters()
        .flat_map(|it| [&it.common.request_header_modifier, &it.common.response_header_modifier])
        .flatten()
        .flat_map(|it| it.set.iter().chain(&it.add).map(|header| &header.name).chain(&it.remove));
    changed.find_map(|name| {
        ["Content-Length", "Transfer-Encoding"].into_iter().find(|it| it.eq_ignore_ascii_case(name))
    })
}

pub(super) fn of_policy(
    policy: &BackendTlsPolicy,
    rejection: Option<&ConditionReason>,
    unresolved_refs: Option<&ConditionReason>,
) -> Vec<Problem> {
    let rejected = rejection.map(|it| {
        Problem::new(refusal_kind(it), format!("this policy is not accepted: {}", it.message))
    });
    let unresolved =
        unresolved_refs.map(|it| Problem::new(ProblemKind::InvalidReference, &it.message));
    let ignored = unsupported("spec.options", &policy.spec.options);
    [rejected, unresolved, ignored].into_iter().flatten().collect()
}

fn unsupported(field: &str, value: &Value) -> Option<Problem> {
    let is_empty = match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    (!is_empty).then(|| Problem::ignored(format!("{field} is not supported and is ignored")))
}
