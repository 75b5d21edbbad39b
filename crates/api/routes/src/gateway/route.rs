//! Evaluates a route of any kind: its status for each parent, and its rules for the proxies.

use std::collections::{BTreeMap, BTreeSet};

use super::attachment::{Applicant, Attachment};
use super::backend::{Backends, Origination, Target};
use super::duration::parse_duration_ms;
use super::references::Referrer;
use super::types::{ParentRef, Route, RouteFilter, RouteRule};
use super::{
    ConditionReason, Gateways, ListenerState, ObjectName, ObjectResolver, ParentKey, Policies,
    RouteKind, matches, problems,
};
use crate::{Host, Listener, ListenerProtocol, Problem, Routes, Rule, created, limits};

/// One year. Replaces a route's timeout of zero, which disables the proxy's default timeout.
const UNLIMITED_MS: u64 = 365 * 24 * 3_600_000;

/// What routes are evaluated against.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub gateways: &'a Gateways,
    pub policies: &'a Policies,
    pub resolver: &'a dyn ObjectResolver,
}

/// The result of evaluating a route. It is empty if the route has no parent of the built-in
/// controller.
#[derive(Debug, Default)]
pub struct EvaluatedRoute {
    /// One entry for each reference to such a parent.
    pub parents: Vec<ParentStatus>,
    /// Set if a backend reference is invalid.
    pub unresolved_refs: Option<ConditionReason>,
    /// The rules for the proxies.
    pub routes: Routes,
    pub problems: Vec<Problem>,
}

/// The status of a route for one Gateway or ListenerSet.
#[derive(Debug)]
pub struct ParentStatus {
    pub parent_ref: ParentRef,
    pub parent: ParentKey,
    /// The parent, or the Gateway of a ListenerSet.
    pub gateway: ObjectName,
    /// The names of the listeners that the route attaches to, or the reason why there are none.
    pub accepted: Result<Vec<String>, ConditionReason>,
    /// Whether the BackendTLSPolicies of the route's Services apply at one of these listeners.
    pub uses_policies: bool,
}

/// Computes a route's statuses, rules and problems.
pub fn evaluate(kind: RouteKind, route: &Route, context: Context<'_>) -> EvaluatedRoute {
    let Context { gateways, policies, resolver } = context;
    let applicant = Applicant::new(kind, route, resolver);
    let mut attachments = applicant.attach(gateways);
    if attachments.is_empty() {
        return EvaluatedRoute::default();
    }
    let referrer = Referrer { kind: kind.name(), namespace: applicant.namespace, resolver };
    let backends = Backends { kind, route: referrer, policies };
    let references = route.spec.rules.iter().flat_map(RouteRule::all_backend_refs);
    let targets: Vec<_> = references.map(|reference| backends.target(reference)).collect();
    let has_policies = targets.iter().flatten().any(|it| policies.has_target(&it.service));
    let unresolved_refs = targets.into_iter().find_map(unresolved);

    let (rules, unsupported) = translate(&applicant, &attachments, backends, has_policies);
    let mut routes = Routes::new(created(&route.metadata), rules);
    let excess = limits::exceeded_limit(&routes);
    if excess.is_some() {
        routes = Routes::default();
    }
    if let Some(cause) = excess.clone().or(unsupported) {
        for attachment in &mut attachments {
            attachment.listeners = Err(ConditionReason::new("UnsupportedValue", &cause));
        }
    }
    let problems = match excess {
        Some(cause) => vec![problems::too_large(&cause)],
        None => problems::of_route(&applicant, &attachments, unresolved_refs.as_ref()),
    };
    let parents = attachments.into_iter().map(parent_status).collect();
    EvaluatedRoute { parents, unresolved_refs, routes, problems }
}

/// The rules of a route, and what is unsupported in it.
fn translate(
    applicant: &Applicant<'_>,
    attachments: &[Attachment<'_>],
    backends: Backends<'_>,
    has_policies: bool,
) -> (Vec<Rule>, Option<String>) {
    let specs = &applicant.route.spec.rules;
    let templates: Vec<Rule> = specs.iter().map(|spec| template(applicant, spec)).collect();
    if let Some(cause) = matches::unusable_regex(templates.iter().flat_map(|it| &it.matches)) {
        return (Vec::new(), Some(cause));
    }
    // An unknown filter may restrict access, so the route keeps its requests and fails them,
    // instead of leaving them to another route.
    let unsupported = specs.iter().flat_map(RouteRule::all_filters).find_map(unsupported_filter);
    let mut rules = Vec::new();
    for (origination, listeners) in by_origination(attachments, has_policies) {
        for (template, spec) in templates.iter().zip(specs) {
            let mut rule = template.clone();
            rule.listeners.extend(listeners.iter().cloned());
            if unsupported.is_none() {
                let resolved =
                    spec.backend_refs.iter().map(|it| backends.backend(it, &origination));
                rule.backends.extend(resolved);
                rule.filters = backends.filters(&spec.filters, &origination);
            }
            rules.push(rule);
        }
    }
    (rules, unsupported)
}

fn unresolved(target: Result<Target, ConditionReason>) -> Option<ConditionReason> {
    target.and_then(|target| target.port_name).err()
}

/// Describes a filter that the schema allows but the proxy does not implement.
fn unsupported_filter(filter: &RouteFilter) -> Option<String> {
    let common = &filter.common;
    let is_supported = filter.request_mirror.is_some()
        || common.request_header_modifier.is_some()
        || common.response_header_modifier.is_some()
        || common.request_redirect.is_some()
        || common.url_rewrite.is_some()
        || common.cors.is_some();
    (!is_supported).then(|| format!("the filter {} is not supported", common.kind))
}

/// A rule without listeners, filters and backends.
fn template(applicant: &Applicant<'_>, rule: &RouteRule) -> Rule {
    let [request_timeout_ms, backend_timeout_ms] =
        [&rule.timeouts.request, &rule.timeouts.backend_request]
            .map(|text| text.as_deref().and_then(parse_duration_ms));
    let timeout_ms = [request_timeout_ms, backend_timeout_ms]
        .into_iter()
        .flatten()
        .map(|limit_ms| if limit_ms == 0 { UNLIMITED_MS } else { limit_ms })
        .min();
    Rule {
        hosts: applicant.allowed_hosts.iter().filter(|it| **it != Host::Any).cloned().collect(),
        matches: rule.matches.iter().map(matches::translate).collect(),
        is_missing_500: true,
        timeout_ms: timeout_ms.unwrap_or(0),
        request_timeout_ms,
        backend_timeout_ms,
        name: rule.name.clone(),
        is_grpc: applicant.kind == RouteKind::Grpc,
        ..Rule::default()
    }
}

/// The active listeners of a route, grouped by how they connect to its backends. Each group needs
/// its own copy of the rules, so there is only one unless a backend has a BackendTLSPolicy.
fn by_origination(
    attachments: &[Attachment<'_>],
    has_policies: bool,
) -> BTreeMap<Origination, BTreeSet<Listener>> {
    let mut groups = BTreeMap::<Origination, BTreeSet<Listener>>::new();
    for attachment in attachments {
        let secret = attachment.parent.client_certificate.iter().flatten().next();
        for state in attachment.listeners.iter().flatten() {
            let Some(listener) = &state.active else {
                continue;
            };
            let origination = if has_policies && uses_policies(state) {
                let client_certificate = secret.map(ToString::to_string);
                Origination { uses_policies: true, client_certificate }
            } else {
                Origination::default()
            };
            groups.entry(origination).or_default().insert(listener.clone());
        }
    }
    groups
}

/// Whether the proxy makes its own connections to backends, rather than forwarding a client's.
fn uses_policies(listener: &ListenerState) -> bool {
    listener.protocol.is_some_and(|it| it == ListenerProtocol::Http || it.terminates_tls())
}

fn parent_status(attachment: Attachment<'_>) -> ParentStatus {
    let Attachment { parent_ref, parent, listeners } = attachment;
    ParentStatus {
        parent_ref: parent_ref.clone(),
        parent: parent.key.clone(),
        gateway: parent.gateway.clone(),
        uses_policies: listeners.iter().flatten().copied().any(uses_policies),
        accepted: listeners.map(|all| all.iter().map(|it| it.spec.name.clone()).collect()),
    }
}
