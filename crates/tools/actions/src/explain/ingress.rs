//! Explains why an Ingress does not answer: no controller serves its class, its spec has a problem,
//! or a backend fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::typed::{Decode, is_warning, name_of, namespace_of};
use kontiki_routes::ingress::{self, Claim, Resolver};
use kontiki_routes::policy::Protocol as BackendProtocol;
use kontiki_routes::{Host, NODE_LABEL, Port, ProblemKind, Rule, issuance};

use super::backends::{self, Hop};
use super::connection::Protocol;
use super::locate::UrlRequest;
use super::network_policy::Client;
use super::reader::{Lookup, Reader, core};
use super::trace::Trace;
use super::{Cause, Explanation, certificates};

pub const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const STAGE: &str = "Ingress";

/// Follows the rule that `url` matches, or all rules without a URL. `controller` is the client that
/// connects to the pods if the built-in proxy does not serve the Ingress.
pub async fn explain(
    reader: &Reader<'_>,
    ingress: &Ingress,
    url: Option<&UrlRequest>,
    controller: &Client<'_>,
) -> Explanation {
    let name = name_of(ingress);
    let references = References::read(reader, namespace_of(ingress), ingress).await;
    let balancer = ingress.status.as_ref().and_then(|it| it.load_balancer.as_ref());
    let addresses = balancer
        .into_iter()
        .flat_map(|it| it.ingress.or_empty())
        .map(|it| it.ip.as_deref().unwrap_or(it.hostname.or_empty()));
    let addresses = Vec::from_iter(addresses).join(", ");

    let mut causes = Vec::new();
    let mut ignored = Vec::new();
    let mut missing: Vec<Cause> = Vec::new();
    let mut hosts = Vec::new();
    if references.is_complete {
        if addresses.is_empty() {
            causes.extend(no_address(name, ingress, &references));
        }
        for problem in ingress::problems(ingress, &references) {
            match problem.kind {
                ProblemKind::Ignored => ignored.push(Cause::new(problem.message)),
                ProblemKind::Missing if url.is_some() => missing.push(Cause::new(problem.message)),
                _ => causes.push(Cause::new(problem.message)),
            }
        }
        let has_tls = !ingress::certificates(ingress).is_empty();
        if has_tls && ingress::claim(ingress, &references).is_some() {
            let events = reader.events(&ingress.metadata).await;
            let report = certificates::report(ingress, &references, &events, reader.now_ms);
            causes.extend(report.causes);
            hosts = report.hosts;
        }
    } else {
        // Some referenced objects cannot be read, so fall back to the events of the control plane.
        // They report the same problems, but may outlast their cause.
        let events = reader.events(&ingress.metadata).await;
        let warnings = events.iter().filter(|it| is_warning(it));
        causes.extend(warnings.map(|it| Cause::new(it.message.or_empty())));
    }
    let state = match addresses.as_str() {
        "" => format!("ingresses/{name} has no address"),
        _ => format!("ingresses/{name} is served at {addresses}"),
    };
    let mut explanation = Explanation::of_state(state, causes);
    explanation.workload.extend(hosts);

    let hops = backends::select(reader, hops(ingress, &references, &addresses, url));
    let is_own = references.has_classes && ingress::claim(ingress, &references).is_some();
    let proxy = if is_own { Some(backends::proxy(reader, controller).await) } else { None };
    let client = proxy.as_ref().unwrap_or(controller);
    // The Services beyond those that are tried are still checked for their endpoints.
    let mut others = references.services.clone();
    others.retain(|name, _| url.is_none() && hops.iter().all(|it| it.service != *name));
    backends::follow(reader, hops, client, "Ingress", &mut explanation).await;
    for service in others.into_values() {
        backends::inspect(reader, Arc::unwrap_or_clone(service), "Ingress", &mut explanation).await;
    }
    if !explanation.has_reached_services(url) {
        explanation.causes.extend(missing);
    }
    explanation.causes.extend(ignored);
    explanation
}

/// The rules of an Ingress, whichever controller serves it.
pub fn rules(ingress: &Ingress) -> Vec<Rule> {
    let references = References::default();
    let claim = ingress::claim(ingress, &references).unwrap_or(Claim::Own);
    ingress::translate(ingress, claim, &references).routes.effective_rules().to_vec()
}

/// Returns a hop from each rule to its Service. Each trace starts with the step of the Ingress.
fn hops(
    ingress: &Ingress,
    references: &References,
    addresses: &str,
    url: Option<&UrlRequest>,
) -> Vec<Hop> {
    let claim = if references.has_classes { ingress::claim(ingress, references) } else { None };
    let routes = ingress::translate(ingress, claim.unwrap_or(Claim::Own), references).routes;
    // Another controller has other annotations, so what it sends to the pods is unknown.
    let policy =
        if claim.is_some() { routes.annotated.as_ref().map(|it| &it.policy) } else { None };
    let protocol = match policy.and_then(|it| it.protocol) {
        None | Some(BackendProtocol::Http) if claim.is_some() => Protocol::Http,
        Some(BackendProtocol::Https | BackendProtocol::Grpcs) => Protocol::Tls,
        _ => Protocol::Tcp,
    };
    let has_certificate = |host: &str| {
        ingress::certificates(ingress).iter().flat_map(|it| &it.1).any(|it| it.covers(host))
    };
    let uncertified = url.filter(|it| it.is_tls && !has_certificate(&it.host));
    let mut hops = Vec::new();
    for (idx, rule) in rules(ingress).iter().enumerate() {
        if url.is_some_and(|it| it.rule != idx) {
            continue;
        }
        for backend in rule.backends.iter().filter(|it| !it.service.is_empty()) {
            let port = match &backend.port {
                Port::Number(number) => number.to_string(),
                Port::Name(name) => name.clone(),
            };
            let mut trace = Trace::new(format!("{} to {}:{port}", describe(rule), backend.service));
            match policy {
                _ if addresses.is_empty() => trace.stop(STAGE, "The Ingress has no address."),
                Some(policy) if policy.is_closed && references.is_complete => {
                    trace.stop(STAGE, "The Ingress is closed: it refuses all requests with 503.");
                }
                Some(policy) if policy.restricts_access() => trace.unknown(
                    STAGE,
                    format!("The Ingress is served at {addresses}, but only to some clients."),
                ),
                _ => trace.pass(STAGE, format!("The Ingress is served at {addresses}.")),
            }
            if let Some(UrlRequest { host, .. }) = uncertified {
                let message = format!(
                    "The Ingress has no `tls` entry for {host}, so HTTPS fails unless there is a \
                     default certificate."
                );
                trace.unknown(STAGE, message);
            }
            hops.push(Hop {
                trace,
                namespace: namespace_of(ingress).to_owned(),
                service: backend.service.clone(),
                port: backend.port.clone(),
                protocol,
            });
        }
    }
    hops
}

/// A rule's host and path, such as `shop.example.com/api`.
fn describe(rule: &Rule) -> String {
    let host = match rule.listeners.first().map(|it| &it.host) {
        None | Some(Host::Any) => "*".to_owned(),
        Some(host) => host.text(),
    };
    let path = rule.matches.first().map_or("", |it| it.path.text());
    format!("{host}{}", if path.is_empty() { "/" } else { path })
}

/// Explains why an Ingress has no address. Returns `None` if it has no valid class, because
/// `ingress::problems` already reports that.
fn no_address(name: &str, ingress: &Ingress, references: &References) -> Option<Cause> {
    if ingress::claim(ingress, references).is_some() {
        return Some(Cause::new(format!("No node serves Ingress {name} yet.")).remedy(format!(
            "Check that a node is ready, is not excluded by the label {NODE_LABEL}, and has its \
             ports 80 and 443 free."
        )));
    }
    let class = references.classes.get(ingress::class_of(ingress)?)?;
    let controller = class.spec.as_ref().map_or("", |it| it.controller.or_empty());
    let summary = format!(
        "Ingress {name} belongs to the controller {controller}, which has not given it an address."
    );
    Some(Cause::new(summary).remedy("Check that this controller is running."))
}

/// The objects that an Ingress refers to, by name.
#[derive(Default)]
struct References {
    classes: BTreeMap<String, Arc<IngressClass>>,
    secrets: BTreeMap<String, Arc<Secret>>,
    services: BTreeMap<String, Arc<Service>>,
    /// Whether all of them could be read. Otherwise an object that is absent here may still exist.
    is_complete: bool,
    /// Whether the classes could be read.
    has_classes: bool,
}

impl References {
    async fn read(reader: &Reader<'_>, namespace: &str, ingress: &Ingress) -> Self {
        let classes = reader.list::<IngressClass>(CLASSES, "").await;
        let has_classes = classes.is_some();
        let mut references = Self { is_complete: has_classes, has_classes, ..Self::default() };
        for class in classes.unwrap_or_default() {
            references.classes.insert(name_of(&class).to_owned(), Arc::new(class));
        }
        let certificates = ingress::certificates(ingress).into_iter().map(|it| it.0);
        let secrets = BTreeSet::from_iter(
            certificates.chain(ingress::auth_secret(ingress)).map(str::to_owned),
        );
        let services =
            BTreeSet::from_iter(ingress::services(ingress).filter(|name| !name.is_empty()));
        references.secrets = references.get_all(reader, &core(namespace, "secrets"), secrets).await;
        references.add_stand_ins(reader, namespace, ingress).await;
        references.services =
            references.get_all(reader, &core(namespace, "services"), services).await;
        references
    }

    /// Replaces each missing Secret with the one from the local CA, as the control plane does.
    async fn add_stand_ins(&mut self, reader: &Reader<'_>, namespace: &str, ingress: &Ingress) {
        let collection = core(namespace, "secrets");
        for (name, _) in ingress::certificates(ingress) {
            if !self.secrets.contains_key(name)
                && let Lookup::Found(secret) =
                    reader.get_quietly(&collection, &issuance::stand_in_name(name)).await
            {
                self.secrets.insert(name.to_owned(), Arc::new(secret));
            }
        }
    }

    async fn get_all<T: Decode>(
        &mut self,
        reader: &Reader<'_>,
        collection: &str,
        names: BTreeSet<String>,
    ) -> BTreeMap<String, Arc<T>> {
        let mut found = BTreeMap::new();
        for name in names {
            match reader.get::<T>(collection, &name).await {
                Lookup::Found(object) => {
                    found.insert(name, Arc::new(object));
                }
                Lookup::Missing => {}
                Lookup::Unknown => self.is_complete = false,
            }
        }
        found
    }
}

impl Resolver for References {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>> {
        self.classes.get(name).cloned()
    }

    fn secret(&self, _namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.secrets.get(name).cloned()
    }

    fn service(&self, _namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.services.get(name).cloned()
    }
}
