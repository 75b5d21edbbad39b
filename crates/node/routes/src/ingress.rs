//! Translates Ingresses into routes.

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressClass};

use crate::rule::created;
use crate::{Backend, Host, Listener, Match, PathMatch, Port, Routes, Rule};

/// The controller of the built-in IngressClass.
pub const CONTROLLER: &str = "kontiki.io/ingress";
/// The name of that class.
pub const CLASS: &str = "kontiki";
/// The deprecated predecessor of `spec.ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The class that an Ingress names.
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref()?.ingress_class_name.as_deref();
    let annotations = ingress.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get(CLASS_ANNOTATION));
    field.or(annotation.map(String::as_str))
}

/// Whether Kontiki implements the class.
pub fn is_implemented(class: &IngressClass) -> bool {
    let spec = class.spec.as_ref();
    spec.and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER)
}

/// Translates an Ingress. Its hosts are served on both ports, although port 443 only works for hosts with a certificate.
pub fn routes(ingress: &Ingress) -> Routes {
    let meta = &ingress.metadata;
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let mut routes = Routes {
        created: created(meta),
        rules: Vec::new(),
    };
    let Some(spec) = &ingress.spec else {
        return routes;
    };
    let mut default_listeners = Vec::new();
    for rule in spec.rules.iter().flatten() {
        let host = Host::from_ingress(rule.host.as_deref().unwrap_or_default());
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            let text = path.path.as_deref().unwrap_or_default();
            let path_match = match path.path_type.as_str() {
                "Exact" => PathMatch::Exact(text.to_owned()),
                // `ImplementationSpecific` is treated as `Prefix`.
                _ => PathMatch::prefix(text),
            };
            routes.rules.push(Rule {
                listeners: listeners(&host),
                matches: vec![Match {
                    path: path_match,
                    method: None,
                    headers: Vec::new(),
                    query: Vec::new(),
                }],
                backends: vec![backend(namespace, &path.backend)],
                ..Rule::default()
            });
        }
        default_listeners.extend(listeners(&host));
    }
    if let Some(default) = &spec.default_backend {
        default_listeners.extend(listeners(&Host::Any));
        routes.rules.push(Rule {
            listeners: default_listeners,
            is_default: true,
            backends: vec![backend(namespace, default)],
            ..Rule::default()
        });
    }
    routes
}

/// The TLS Secrets of an Ingress, each with its hosts.
pub fn certificates(ingress: &Ingress) -> Vec<(&str, Vec<Host>)> {
    let spec = ingress.spec.as_ref();
    let tls = spec
        .and_then(|spec| spec.tls.as_deref())
        .unwrap_or_default();
    let named = tls.iter().filter_map(|tls| {
        let secret = tls.secret_name.as_deref().filter(|name| !name.is_empty())?;
        let hosts: Vec<Host> = tls
            .hosts
            .iter()
            .flatten()
            .map(|host| Host::from_ingress(host))
            .collect();
        let any = || vec![Host::Any];
        Some((secret, if hosts.is_empty() { any() } else { hosts }))
    });
    named.collect()
}

fn listeners(host: &Host) -> Vec<Listener> {
    let on = |secure| Listener {
        secure,
        host: host.clone(),
    };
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
        port: if name.is_empty() {
            Port::Number(number)
        } else {
            Port::Name(name)
        },
        weight: 1,
        filters: Vec::new(),
    }
}
