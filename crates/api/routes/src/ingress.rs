//! Translates Ingresses into routes, and reports the settings that cannot be honoured.
//!
//! The dispatcher, the controller that records events and the admission plugin that returns
//! warnings all call `translate`, so events and warnings always agree with the proxies' behaviour.
//! An Ingress that asks for a restriction that cannot be enforced is *closed*: it keeps its hosts
//! and paths, so that no other rule gets its requests, and the proxies answer them with 503.

mod access;
mod annotations;
mod foreign;
pub mod maintenance;
mod nginx;
mod references;
mod syntax;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressClass, IngressRule,
};

pub use self::access::auth_secret;
use self::annotations::Annotations;
use self::foreign::Ports;
pub use self::references::{backend_problem, class_problem, problems, services};
use crate::policy::Policy;
use crate::rule::created;
use crate::{
    AnnotatedRules, Backend, Host, Listener, Match, PathMatch, Port, Problem, ProblemKind, Routes,
    Rule,
};

/// The controller of the built-in IngressClass.
pub const CONTROLLER: &str = "kontiki.io/ingress";
/// The name of the built-in IngressClass.
pub const CLASS: &str = "kontiki";
/// The classes that Kontiki serves as long as no IngressClass has their name. Kontiki does not
/// create these IngressClasses, for two reasons: installing ingress-nginx or Traefik would then
/// fail, and older replicas would serve the Ingresses while ignoring their annotations.
const ADOPTED_CLASSES: [&str; 2] = [NGINX_CLASS, "traefik"];
const NGINX_CLASS: &str = "nginx";
/// The maximum number of rules, paths and TLS hosts. It is checked before anything is built from
/// them.
const MAX_ITEMS: usize = 10_000;
/// The deprecated predecessor of `spec.ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The class that an Ingress names.
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref()?.ingress_class_name.as_deref();
    let annotations = ingress.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get(CLASS_ANNOTATION));
    field.or(annotation.map(String::as_str))
}

/// Looks up the objects that Ingresses refer to.
pub trait Resolver {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>>;
    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>>;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;

    /// The certificate that is served for a TLS Secret. `None` if the Secret does not exist.
    fn certificate(&self, namespace: &str, name: &str) -> Option<Arc<crate::certificate::Parsed>> {
        let secret = self.secret(namespace, name)?;
        Some(Arc::new(crate::certificate::TlsCertificate::from_secret(&secret)))
    }

    /// Whether the cluster's settings name an issuer of certificates.
    fn has_issuer(&self) -> bool {
        false
    }
}

/// The reason why Kontiki serves an Ingress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// Its IngressClass names Kontiki's controller.
    Own,
    /// Its class is `nginx` or `traefik`, and no IngressClass has that name.
    Adopted,
}

/// `None` if Kontiki does not serve the Ingress.
pub fn claim(ingress: &Ingress, resolver: &dyn Resolver) -> Option<Claim> {
    claim_of_class(class_of(ingress)?, resolver)
}

/// `None` if Kontiki does not serve the Ingresses of a class.
pub fn claim_of_class(name: &str, resolver: &dyn Resolver) -> Option<Claim> {
    let Some(class) = resolver.ingress_class(name) else {
        return ADOPTED_CLASSES.contains(&name).then_some(Claim::Adopted);
    };
    let controller = class.spec.as_ref()?.controller.as_deref();
    (controller == Some(CONTROLLER)).then_some(Claim::Own)
}

/// The result of translating an Ingress.
#[derive(Debug)]
pub struct Translation {
    pub routes: Routes,
    /// The problems of the Ingress's annotations and paths.
    pub problems: Vec<Problem>,
}

/// Translates an Ingress. Its hosts are served on both ports, although port 443 only works for
/// hosts with a certificate. The only object that is looked up is the Secret that `auth_secret`
/// names.
pub fn translate(ingress: &Ingress, claim: Claim, resolver: &dyn Resolver) -> Translation {
    let tls_hosts = certificates(ingress).into_iter().map(|it| it.1.len());
    let items = spec_rules(ingress).map(|rule| 1 + paths(rule).count());
    if items.chain(tls_hosts).sum::<usize>() > MAX_ITEMS {
        let cause = format!(
            "it has more than {MAX_ITEMS} rules, paths and TLS hosts. Split it into several \
             Ingresses."
        );
        return too_large(ingress, &cause);
    }
    let translation = translate_without_limits(ingress, claim, resolver);
    match crate::limits::exceeded_limit(&translation.routes) {
        Some(cause) => too_large(ingress, &cause),
        None => translation,
    }
}

/// Closes an Ingress that exceeds the size limits. All paths of a host share one rule, so the
/// result is at most three times as large as the Ingress.
fn too_large(ingress: &Ingress, cause: &str) -> Translation {
    let to_match = |path: &HTTPIngressPath| {
        let prefix = crate::path::literal_prefix(path.path.as_deref().unwrap_or_default());
        Match::for_path(PathMatch::StartsWith(prefix.to_owned()))
    };
    let rules = spec_rules(ingress)
        .filter(|rule| paths(rule).next().is_some())
        .map(|rule| Rule {
            listeners: listeners(&host(rule)),
            matches: paths(rule).map(to_match).collect(),
            ..Rule::default()
        })
        .collect();
    let policy = Policy {
        name: format!("{}/{}", namespace(ingress), name(ingress)),
        is_closed: true,
        ..Policy::default()
    };
    let message = format!("this Ingress is too large to be served: {cause}");
    Translation {
        routes: Routes {
            created: created(&ingress.metadata),
            annotated: Some(AnnotatedRules { policy, rules }),
            ..Routes::default()
        },
        problems: vec![Problem::new(ProblemKind::TooLarge, message)],
    }
}

fn translate_without_limits(
    ingress: &Ingress,
    claim: Claim,
    resolver: &dyn Resolver,
) -> Translation {
    let mut annotations = Annotations::new(ingress);
    let is_nginx = !annotations.is_empty() || class_of(ingress) == Some(NGINX_CLASS);
    let ports = foreign::review(ingress, &mut annotations.problems);
    let mut policy =
        Policy { name: format!("{}/{}", namespace(ingress), name(ingress)), ..Policy::default() };
    let mut plain = rules(ingress, plain_path);
    let mut rules = if is_nginx {
        nginx::translate(ingress, resolver, &mut annotations, &mut policy)
    } else {
        report_literal_patterns(ingress, &mut annotations.problems);
        plain.clone()
    };
    policy.maintenance = maintenance::read(ingress, &mut annotations.problems);
    if policy.maintenance.as_ref().is_some_and(|it| it.is_on) {
        maintenance::remove_backends(&mut rules);
        maintenance::remove_backends(&mut plain);
    }
    let mut problems = annotations.finish();
    problems.sort_by_key(|problem| problem.kind);
    policy.is_closed = problems.iter().any(|it| it.kind == ProblemKind::Closed);
    if !policy.is_closed && ports != Ports::BOTH {
        for rule in &mut rules {
            rule.listeners.retain(|it| ports.contains(it.secure));
        }
    }
    let mut routes = Routes { created: created(&ingress.metadata), ..Routes::default() };
    if is_nginx || policy.is_closed || policy.maintenance.is_some() || claim == Claim::Adopted {
        routes.rules = rules_for_old_agents(plain, claim, &policy);
        routes.annotated = Some(AnnotatedRules { policy, rules });
    } else {
        routes.rules = rules;
    }
    Translation { routes, problems }
}

/// The rules for older agents, which cannot enforce policies. Such agents never served the adopted
/// classes, and must not begin to: even an unrestricted Ingress may match paths that another
/// Ingress protects. The rules of a restricted Ingress lose their backends, so that its requests
/// fail.
fn rules_for_old_agents(mut rules: Vec<Rule>, claim: Claim, policy: &Policy) -> Vec<Rule> {
    if claim == Claim::Adopted {
        return Vec::new();
    }
    if policy.restricts_access() {
        rules.iter_mut().for_each(|rule| rule.backends.clear());
    }
    rules
}

/// Whether a rule's path is where ACME clients such as cert-manager answer challenges.
pub(crate) fn is_acme_challenge(path: &str) -> bool {
    path.starts_with("/.well-known/acme-challenge")
}

fn namespace(ingress: &Ingress) -> &str {
    ingress.metadata.namespace.as_deref().unwrap_or_default()
}

fn name(ingress: &Ingress) -> &str {
    ingress.metadata.name.as_deref().unwrap_or_default()
}

fn spec_rules(ingress: &Ingress) -> impl Iterator<Item = &IngressRule> {
    ingress.spec.iter().flat_map(|it| it.rules.iter().flatten())
}

fn paths(rule: &IngressRule) -> impl Iterator<Item = &HTTPIngressPath> {
    rule.http.iter().flat_map(|http| &http.paths)
}

fn host(rule: &IngressRule) -> Host {
    Host::from_ingress(rule.host.as_deref().unwrap_or_default())
}

fn default_backend(ingress: &Ingress) -> Option<&IngressBackend> {
    ingress.spec.as_ref()?.default_backend.as_ref()
}

/// `ImplementationSpecific` is treated as `Prefix`.
fn plain_path(path: &HTTPIngressPath) -> PathMatch {
    let text = path.path.as_deref().unwrap_or_default();
    match path.path_type.as_str() {
        "Exact" => PathMatch::Exact(text.to_owned()),
        _ => PathMatch::prefix(text),
    }
}

fn report_literal_patterns(ingress: &Ingress, problems: &mut Vec<Problem>) {
    let paths = spec_rules(ingress).flat_map(paths);
    let texts = paths.filter_map(|path| path.path.as_deref());
    for text in texts.filter(|text| text.contains(['*', '|', '^', '\\'])) {
        problems.push(Problem::ignored(format!(
            "the path {} is matched literally. For a regular expression, set {}use-regex to \
             \"true\".",
            crate::problem::quote(text),
            annotations::PREFIX,
        )));
    }
}

/// One rule for each path, and one for the default backend.
fn rules(ingress: &Ingress, mut to_match: impl FnMut(&HTTPIngressPath) -> PathMatch) -> Vec<Rule> {
    let mut rules = Vec::new();
    let mut default_listeners = Vec::new();
    for rule in spec_rules(ingress) {
        let host = host(rule);
        rules.extend(paths(rule).map(|path| Rule {
            backends: vec![backend(namespace(ingress), &path.backend)],
            ..path_rule(&host, to_match(path))
        }));
        default_listeners.extend(listeners(&host));
    }
    if let Some(default) = default_backend(ingress) {
        default_listeners.extend(listeners(&Host::Any));
        rules.push(Rule {
            listeners: default_listeners,
            is_default: true,
            backends: vec![backend(namespace(ingress), default)],
            ..Rule::default()
        });
    }
    rules
}

/// A rule without backends.
fn path_rule(host: &Host, path: PathMatch) -> Rule {
    Rule { listeners: listeners(host), matches: vec![Match::for_path(path)], ..Rule::default() }
}

/// The hosts that an Ingress's rules and default backend answer for.
pub fn rule_hosts(ingress: &Ingress) -> BTreeSet<Host> {
    spec_rules(ingress).map(host).chain(default_backend(ingress).map(|_| Host::Any)).collect()
}

/// The hosts of an Ingress's rules, default backend and certificates.
pub fn hosts(ingress: &Ingress) -> BTreeSet<Host> {
    let mut hosts = rule_hosts(ingress);
    hosts.extend(certificates(ingress).into_iter().flat_map(|(_, hosts)| hosts));
    hosts
}

/// The TLS Secrets of an Ingress, each with its hosts.
pub fn certificates(ingress: &Ingress) -> Vec<(&str, Vec<Host>)> {
    let spec = ingress.spec.as_ref();
    let tls = spec.and_then(|spec| spec.tls.as_deref()).unwrap_or_default();
    let named = tls.iter().filter_map(|tls| {
        let secret = tls.secret_name.as_deref().filter(|name| !name.is_empty())?;
        let hosts: Vec<Host> =
            tls.hosts.iter().flatten().map(|host| Host::from_ingress(host)).collect();
        let any = || vec![Host::Any];
        Some((secret, if hosts.is_empty() { any() } else { hosts }))
    });
    named.collect()
}

fn listeners(host: &Host) -> Vec<Listener> {
    let on = |secure| Listener::shared(secure, host.clone());
    vec![on(false), on(true)]
}

fn backend(namespace: &str, backend: &IngressBackend) -> Backend {
    let service = backend.service.as_ref();
    let port = service.and_then(|service| service.port.as_ref());
    let number = port.and_then(|port| port.number).unwrap_or_default();
    let name = port.and_then(|port| port.name.clone()).unwrap_or_default();
    Backend {
        namespace: namespace.to_owned(),
        service: service.map_or_else(String::new, |service| service.name.clone()),
        port: if name.is_empty() { Port::Number(number) } else { Port::Name(name) },
        weight: 1,
        ..Backend::default()
    }
}
