//! BackendTLSPolicies: which one applies to each port of a Service, and whether it is valid.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use super::references::Referrer;
use super::types::{AltName, BackendTlsPolicy, PolicyTarget};
use super::{ConditionReason, ObjectName, ObjectResolver, precedence, problems};
use crate::{BackendTls, Problem, SubjectAltName};

pub(super) const TARGET_NOT_FOUND: &str = "TargetNotFound";

/// All BackendTLSPolicies.
#[derive(Debug, Default)]
pub struct Policies {
    states: BTreeMap<ObjectName, PolicyState>,
    by_service: BTreeMap<ObjectName, ServicePolicies>,
}

/// The settings by the name of a port, or by `None` for all other ports. The settings of an invalid
/// policy are `None`.
type ServicePolicies = BTreeMap<Option<String>, Option<BackendTls>>;

/// The result of evaluating one policy.
#[derive(Debug, Clone)]
pub struct PolicyState {
    /// The Services that the policy names.
    pub services: Vec<ObjectName>,
    pub rejection: Option<ConditionReason>,
    /// Set if a reference to CA certificates is invalid.
    pub unresolved_refs: Option<ConditionReason>,
    pub problems: Vec<Problem>,
}

/// How a proxy connects to a port of a Service.
pub(super) enum Connection<'a> {
    Plain,
    Tls(&'a BackendTls),
    /// The port has a policy that cannot be applied.
    Refused,
}

impl Policies {
    pub fn evaluate(
        mut policies: Vec<Arc<BackendTlsPolicy>>,
        resolver: &dyn ObjectResolver,
    ) -> Self {
        policies.sort_by_cached_key(|policy| precedence(&policy.metadata));
        let mut all = Self::default();
        for policy in &policies {
            all.add(policy, resolver);
        }
        all
    }

    /// Adds a policy. It loses the targets that an earlier one has.
    fn add(&mut self, policy: &BackendTlsPolicy, resolver: &dyn ObjectResolver) {
        let name = ObjectName::of(&policy.metadata);
        let referrer = Referrer { kind: "BackendTLSPolicy", namespace: &name.namespace, resolver };
        let references = &policy.spec.validation.ca_certificate_refs;
        let (ca_bundles, unresolved_refs) = referrer.ca_bundles(references, "InvalidKind");
        let tls = settings(policy, ca_bundles);
        let mut services = Vec::new();
        let mut rejection = tls.clone().err();
        for target in &policy.spec.target_refs {
            if !target.group.is_empty() || target.kind != "Service" {
                let message = format!("{} {} is not a Service", target.kind, target.name);
                rejection = rejection.or(Some(ConditionReason::new("Invalid", message)));
                continue;
            }
            let service = ObjectName::new(&name.namespace, &target.name);
            let ports = self.by_service.entry(service.clone()).or_default();
            let problem = match ports.entry(target.section_name.clone()) {
                Entry::Vacant(entry) => {
                    entry.insert(tls.clone().ok());
                    check_target(target, &service, resolver)
                }
                Entry::Occupied(_) => {
                    let message = format!("an older policy has the same target in {service}");
                    Some(ConditionReason::new("Conflicted", message))
                }
            };
            rejection = rejection.or(problem);
            services.push(service);
        }
        let problems = problems::of_policy(policy, rejection.as_ref(), unresolved_refs.as_ref());
        self.states.insert(name, PolicyState { services, rejection, unresolved_refs, problems });
    }

    pub fn get(&self, name: &ObjectName) -> Option<&PolicyState> {
        self.states.get(name)
    }

    /// The Services whose settings differ in `other`.
    pub fn changed_services<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ObjectName> {
        let services = self.by_service.keys().chain(other.by_service.keys());
        services.filter(move |name| self.by_service.get(*name) != other.by_service.get(*name))
    }

    pub(super) fn has_target(&self, service: &ObjectName) -> bool {
        self.by_service.contains_key(service)
    }

    /// `port` is the name of the Service's port, or `None` if there is no such port. It may appear
    /// at a node before the routes that are computed for it, and so must not get plain text.
    pub(super) fn connection(&self, service: &ObjectName, port: Option<&str>) -> Connection<'_> {
        let (Some(ports), Some(port)) = (self.by_service.get(service), port) else {
            return if self.has_target(service) { Connection::Refused } else { Connection::Plain };
        };
        match ports.get(&Some(port.to_owned())).or_else(|| ports.get(&None)) {
            None => Connection::Plain,
            Some(Some(tls)) => Connection::Tls(tls),
            Some(None) => Connection::Refused,
        }
    }
}

/// `ca_bundles` are the valid ones among the policy's references.
fn settings(
    policy: &BackendTlsPolicy,
    ca_bundles: Vec<String>,
) -> Result<BackendTls, ConditionReason> {
    let validation = &policy.spec.validation;
    let trusts_system = match validation.well_known_ca_certificates.as_deref() {
        Some("System") => true,
        Some(other) => {
            let message = format!("unsupported wellKnownCACertificates {other}: expected System");
            return Err(ConditionReason::new("Invalid", message));
        }
        None if ca_bundles.is_empty() => {
            let message = "the policy has no valid CA certificate, so requests to its targets fail";
            return Err(ConditionReason::new("NoValidCACertificate", message));
        }
        None => false,
    };
    let alt_name = |name: &AltName| match &name.uri {
        Some(uri) => SubjectAltName::Uri(uri.clone()),
        None => SubjectAltName::Hostname(name.hostname.clone().unwrap_or_default()),
    };
    Ok(BackendTls {
        hostname: validation.hostname.clone(),
        ca_bundles,
        trusts_system,
        subject_alt_names: validation.subject_alt_names.iter().map(alt_name).collect(),
        client_certificate: None,
    })
}

fn check_target(
    target: &PolicyTarget,
    name: &ObjectName,
    resolver: &dyn ObjectResolver,
) -> Option<ConditionReason> {
    let Some(service) = resolver.service(name) else {
        let message = format!("Service {name} does not exist");
        return Some(ConditionReason::new(TARGET_NOT_FOUND, message));
    };
    let section = target.section_name.as_ref()?;
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    if ports.any(|port| port.name.as_ref() == Some(section)) {
        return None;
    }
    let message = format!("Service {name} has no port named {section}");
    Some(ConditionReason::new(TARGET_NOT_FOUND, message))
}
