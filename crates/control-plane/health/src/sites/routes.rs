//! The check `routes`: whether Ingresses, Gateways, routes and load balancers lead to ready pods,
//! and whether their requests succeed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use kontiki_base::resources::SERVICES;
use kontiki_findings::{Check, ObjectRef, Report, reasons};
use kontiki_queries::{
    HostIndex, SnapshotResolver, is_load_balancer, parent_object_key, reserved_hosts,
};
use kontiki_routes::gateway::{Gateways, ListenerState, Parent, ParentKey};
use kontiki_routes::{Backend, Host, Problem, ProblemKind, ingress};
use kontiki_state::{Object, Snapshot};

use super::endpoints::Endpoints;
use super::faults::{Fault, Findings, reference, site_names};
use super::objects::{IngressView, RouteView, Sites, has_own_address};
use super::traffic;
use crate::Input;

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    BACKEND_MISSING {
        name: "BackendMissing",
        checks: [ROUTES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "guides/explain#follow-a-request",
        meaning: "An Ingress or a route refers to a Service or a port that does not exist, or to a \
                  backend that it is not allowed to use.",
    }

    ROUTE_NOT_ACCEPTED {
        name: "RouteNotAccepted",
        checks: [ROUTES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "reference/ingress#warnings-and-events",
        meaning: "An Ingress, a Gateway, a listener or a route is not served. Possible causes are \
                  a missing class or Gateway, a Gateway that refuses the route, a host that is \
                  reserved for another namespace, an Ingress that refuses all requests, and an \
                  object that is too large.",
    }

    HOST_CONFLICT {
        name: "HostConflict",
        checks: [ROUTES],
        severity: Warning,
        hold: Duration::from_mins(1),
        page: "operate/team-namespace#reserve-its-hosts",
        meaning: "Several namespaces use a host that is not reserved.",
    }
}

const BACKEND_REMEDY: &str = "Create the Service, or correct the name and the port of the backend.";

struct Checker<'a> {
    input: &'a Input<'a>,
    snapshot: &'a Snapshot,
    gateways: &'a Gateways,
    endpoints: Endpoints<'a>,
    /// The hosts that are used in several namespaces. Only the objects that use such a host need to
    /// be checked for conflicts.
    contested: HashSet<String>,
    host_index: HostIndex,
}

pub(super) fn check(input: &Input<'_>, sites: &Sites, report: &mut Report) {
    let snapshot = input.snapshot;
    let mut checker = Checker {
        input,
        snapshot,
        gateways: &sites.gateways,
        endpoints: Endpoints::new(snapshot, report),
        contested: contested_hosts(snapshot, sites),
        host_index: HostIndex::default(),
    };
    let mut findings = Findings::default();
    let mut n_checked = sites.ingresses.len();
    for (object, parent) in sites.parents(snapshot) {
        let hosts = BTreeSet::from_iter(parent.listeners.iter().map(ListenerState::host));
        let mut faults = of_parent(&object, parent);
        faults.extend(checker.conflict(&object, &hosts));
        findings.add(&object, parent.key.kind.name(), &hosts, faults);
        n_checked += 1;
    }
    let failing_parents: HashSet<ObjectRef> = findings.errors().cloned().collect();
    for (object, view) in &sites.routes {
        findings.add(
            object,
            view.kind.name(),
            &view.hosts,
            checker.route(object, view, &failing_parents),
        );
        n_checked += usize::from(view.status.parents.iter().any(|it| it.is_own()));
    }
    for (object, view) in &sites.ingresses {
        findings.add(object, "Ingress", &view.hosts, checker.ingress(object, view));
    }
    for (object, view) in &sites.other_ingresses {
        // Another controller that has given the Ingress an address is serving it, even if the
        // IngressClass does not exist.
        if view.has_address && !has_own_address(object) {
            continue;
        }
        let problem = ingress::class_problem(view.class.as_deref(), &SnapshotResolver(snapshot));
        let fault = problem.and_then(|it| refusal(object, it));
        let fault =
            fault.map(|it| it.breaking(&reference(object, "Ingress"), &site_names(&view.hosts)));
        let fault = fault
            .map(|it| it.shared(format!("class {:?} in {}", view.class, object.key.namespace)));
        findings.add(object, "Ingress", &view.hosts, Vec::from_iter(fault));
    }
    let services = snapshot.list(SERVICES, None, None);
    for object in services.filter(|it| is_load_balancer(it) && !it.header.deleting) {
        let fault = checker.endpoints.of_service(&object.key);
        findings.add(&object, "Service", [], Vec::from_iter(fault));
        n_checked += 1;
    }
    report.findings.extend(findings.finish());
    let summary = match n_checked {
        1 => "1 Ingress, Gateway, route or load balancer".to_owned(),
        _ => format!("{n_checked} Ingresses, Gateways, routes and load balancers"),
    };
    let unchecked = sites.unchecked.iter().chain(&input.facts.sites.unchecked);
    report.add_check(Check::ROUTES, summary).extend(unchecked.cloned());
}

impl Checker<'_> {
    fn ingress(&mut self, object: &Object, view: &IngressView) -> Vec<Fault> {
        let translation = view.translation(self.snapshot, object);
        // The setting `reserved-hosts` reserves hosts for namespaces. Only exact hosts can violate
        // such a reservation. A wildcard rule that also matches hosts reserved for other namespaces
        // simply does not serve those hosts, which is no fault.
        let exact = view.hosts.iter().filter(|host| host.is_exact()).cloned().collect();
        let reserved = reserved_hosts(self.snapshot).problems(&exact, &object.key.namespace);
        let problems = translation.problems.iter().cloned().chain(reserved);
        let site = reference(object, "Ingress");
        let mut faults = Vec::new();
        for problem in problems {
            let is_closed = matches!(problem.kind, ProblemKind::Closed | ProblemKind::TooLarge);
            match refusal(object, problem) {
                Some(it) if is_closed => faults.push(it.breaking(&site, &site_names(&view.hosts))),
                fault => faults.extend(fault),
            }
        }
        for (backend, sites) in &translation.backends {
            let missing = self.missing_backend(backend);
            let fault = missing.or_else(|| self.endpoints.of_backend(backend));
            faults.extend(fault.map(|it| it.breaking(&site, sites)));
        }
        let backends = &translation.backends;
        traffic::add_faults(self.input, object, &site, backends, &mut self.endpoints, &mut faults);
        faults.extend(self.conflict(object, &view.hosts));
        faults
    }

    /// Returns the faults of a route. The faults are read from the route's status, because that is
    /// much cheaper than evaluating the route, and the status lags only briefly.
    fn route(
        &mut self,
        object: &Object,
        view: &RouteView,
        failing_parents: &HashSet<ObjectRef>,
    ) -> Vec<Fault> {
        let mut faults = Vec::new();
        for parent in &view.parents {
            if self.snapshot.get(&parent_object_key(parent)).is_none() {
                let cause = format!("{} {} does not exist", parent.kind.name(), parent.name);
                let remedy = "Create the missing parent, or correct its name and namespace in the \
                              route's `parentRefs`. `kubectl get gateways -A` lists the Gateways.";
                faults.push(Fault::new(ROUTE_NOT_ACCEPTED, &cause, remedy).shared(cause));
            }
        }
        let own = Vec::from_iter(view.status.parents.iter().filter(|it| it.is_own()));
        for status in &own {
            if let Some(rejection) = status.rejection() {
                let name = &status.parent_ref.name;
                let message = &rejection.message;
                let cause = format!("Gateway {name} does not accept the route: {message}");
                let remedy = "Correct the route's `parentRefs` and `hostnames`, or the listeners' \
                              `hostname` and `allowedRoutes`.";
                let parent = status.parent_ref.key(&object.key.namespace);
                let caused_by = parent.as_ref().map(parent_reference);
                let caused_by = caused_by.filter(|it| failing_parents.contains(it));
                faults.push(Fault { caused_by, ..Fault::new(ROUTE_NOT_ACCEPTED, cause, remedy) });
            }
        }
        let site = reference(object, view.kind.name());
        let names = site_names(&view.hosts);
        if own.iter().all(|it| it.rejection().is_some()) {
            return faults.into_iter().map(|it| it.breaking(&site, &names)).collect();
        }
        let n_earlier = faults.len();
        match own.iter().find_map(|it| it.unresolved_reference()) {
            Some(condition) if condition.is_backend_missing() => {
                // Describe the missing backend in the same words as for an Ingress. Faults with the
                // same text are grouped into one notification. Skip backends in other namespaces:
                // without a ReferenceGrant, the owner of the route must not learn whether they
                // exist.
                let mut near =
                    view.backends.iter().filter(|it| *it.namespace == *object.key.namespace);
                let missing = near.find_map(|backend| self.missing_backend(backend));
                faults.push(missing.unwrap_or_else(|| backend_missing(&condition.message)));
            }
            Some(condition) => {
                let remedy = "Correct the backend, or allow it with a ReferenceGrant.";
                faults.push(Fault::new(BACKEND_MISSING, &condition.message, remedy));
            }
            None => {
                faults.extend(view.backends.iter().filter_map(|it| self.endpoints.of_backend(it)))
            }
        }
        // With several backends, only the proxies know which sites a broken one affects.
        if view.backends.iter().all(|it| it.service == view.backends[0].service) {
            let of_backends = faults.split_off(n_earlier);
            faults.extend(of_backends.into_iter().map(|it| it.breaking(&site, &names)));
        }
        let backends = Vec::from_iter(view.backends.iter().map(|it| (it.clone(), names.clone())));
        traffic::add_faults(self.input, object, &site, &backends, &mut self.endpoints, &mut faults);
        faults.extend(self.conflict(object, &view.hosts));
        faults
    }

    fn missing_backend(&self, backend: &Backend) -> Option<Fault> {
        let problem = ingress::backend_problem(backend, &SnapshotResolver(self.snapshot))?;
        Some(Fault { backend: Some(backend.clone()), ..backend_missing(&problem.message) })
    }

    fn conflict<'a>(
        &mut self,
        object: &Object,
        hosts: impl IntoIterator<Item = &'a Host>,
    ) -> Option<Fault> {
        let host = hosts.into_iter().map(Host::text).find(|it| self.contested.contains(it))?;
        let conflicts = self.host_index.conflicts(self.snapshot, self.gateways, object);
        let cause = conflicts.into_iter().next()?.problem.message;
        let remedy = "Remove the host from one of the objects, or list the namespaces that may \
                      share it in the setting reserved-hosts.";
        Some(Fault::new(HOST_CONFLICT, cause, remedy).shared(format!("host {host}")))
    }
}

fn backend_missing(cause: &str) -> Fault {
    Fault::new(BACKEND_MISSING, cause, BACKEND_REMEDY).shared(cause)
}

/// Returns the faults of a Gateway or a ListenerSet. Other checks cover its address and its
/// certificates.
fn of_parent(object: &Object, parent: &Parent) -> Vec<Fault> {
    // `HostReserved` is also reported for a wildcard listener that merely overlaps with a reserved
    // host. Such a listener still serves its other hosts. So `HostReserved` only counts as a fault
    // if a listener is actually refused.
    let has_refusal = parent.listeners.iter().any(|it| it.refusal().is_some());
    let problems = parent.problems().into_iter();
    let problems = problems.filter(|it| it.kind != ProblemKind::HostReserved || has_refusal);
    let mut faults = Vec::from_iter(problems.filter_map(|it| refusal(object, it)));
    for listener in parent.listeners.iter().filter(|it| !it.is_valid() && it.secrets.is_empty()) {
        faults.extend(listener.unresolved_refs.as_ref().map(|unresolved| {
            let cause = format!("listener {}: {}", listener.spec.name, unresolved.message);
            let remedy = "Correct the reference, or allow it with a ReferenceGrant.";
            Fault::new(ROUTE_NOT_ACCEPTED, cause, remedy)
        }));
    }
    faults
}

/// Returns a fault if the problem keeps requests from reaching the object or one of its hosts.
fn refusal(object: &Object, problem: Problem) -> Option<Fault> {
    use ProblemKind::{Closed, HostReserved, NotServed, TooLarge};
    let key = &object.key;
    matches!(problem.kind, TooLarge | Closed | NotServed | HostReserved).then(|| {
        let resource = key.resource.as_str();
        let namespace = &key.namespace;
        let name = &key.name;
        let remedy =
            format!("Correct the object with `kubectl edit -n {namespace} {resource}/{name}`.");
        Fault::new(ROUTE_NOT_ACCEPTED, problem.message, remedy)
    })
}

fn parent_reference(ParentKey { kind, name }: &ParentKey) -> ObjectRef {
    ObjectRef::new(kind.resource().as_str(), kind.name(), &name.namespace, &name.name)
}

fn contested_hosts(snapshot: &Snapshot, sites: &Sites) -> HashSet<String> {
    let mut first_users = HashMap::new();
    let mut contested = HashSet::new();
    let mut add = |object: &Object, host: &Host| {
        let namespace = &object.key.namespace;
        let first = first_users.entry(host.text()).or_insert_with(|| namespace.clone());
        if first != namespace && *host != Host::Any {
            contested.insert(host.text());
        }
    };
    for (object, view) in &sites.ingresses {
        view.hosts.iter().for_each(|host| add(object, host));
    }
    for (object, view) in &sites.routes {
        view.hosts.iter().for_each(|host| add(object, host));
    }
    for (object, parent) in sites.parents(snapshot) {
        parent.listeners.iter().for_each(|listener| add(&object, &listener.host()));
    }
    let reserved = reserved_hosts(snapshot);
    contested.retain(|host| !reserved.is_reserved(host));
    contested
}
