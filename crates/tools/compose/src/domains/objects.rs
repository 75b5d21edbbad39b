//! Builds the Service, the Ingresses and the PodDisruptionBudget for a Compose service with
//! `x-domain`. Also adjusts the service's pods, so that no request fails during an update.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    LifecycleHandler, PodSpec, Probe, Service, ServiceSpec, SleepAction, TCPSocketAction,
    TopologySpreadConstraint,
};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressBackend, IngressRule,
    IngressServiceBackend, IngressSpec, IngressTLS, ServiceBackendPort,
};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_routes::HTTPS_PORT;
use kontiki_routes::ingress::CLASS;
use serde_json::{Value, json};

use super::routes::is_local;
use super::{Domain, Drain};
use crate::fields::{Labels, selector, set_annotation};
use crate::names::unique_name;
use crate::ports::tcp_ports;

/// The kinds that [`Domain::objects`] returns. In `Project::shared`, only the objects of domains
/// have these kinds.
pub const KINDS: [&str; 3] = ["Service", "Ingress", "PodDisruptionBudget"];
/// How long a pod keeps serving after its deletion, so that every proxy has time to stop sending it
/// requests.
pub const STOP_DELAY_SECONDS: i64 = 5;
/// The annotations of the Ingress. The first redirects HTTP to HTTPS. As a side effect, that nginx
/// annotation makes the proxy buffer uploads, as nginx does. The second annotation turns the
/// buffering off.
const ANNOTATIONS: [(&str, &str); 2] = [
    ("nginx.ingress.kubernetes.io/ssl-redirect", "true"),
    ("nginx.ingress.kubernetes.io/proxy-request-buffering", "off"),
];
/// The annotation that redirects all requests of an Ingress. Each target therefore needs its own
/// Ingress.
const REDIRECT: &str = "nginx.ingress.kubernetes.io/permanent-redirect";
/// Unlike the default 301, the status 308 keeps the method and the body of a request.
const REDIRECT_CODE: (&str, &str) = ("nginx.ingress.kubernetes.io/permanent-redirect-code", "308");

/// The name of the TLS Secret for a host. With one Secret per host, services that share a host
/// share its certificate, and a host that fails validation does not hold up other hosts.
pub fn secret_name(host: &str) -> String {
    format!("tls-{host}")
}

impl Domain {
    /// The objects in the order in which they are applied.
    pub fn objects(&self) -> Vec<Value> {
        let mut objects = vec![json!(self.service())];
        objects.extend(self.ingresses().iter().map(|it| json!(it)));
        objects.extend((self.drain == Drain::OneAtATime).then(|| json!(self.budget())));
        objects
    }

    /// The name of the domain's objects.
    pub(super) fn name(&self) -> &str {
        self.metadata.name.or_empty()
    }

    fn service(&self) -> Service {
        let ports: BTreeSet<u16> = self.routes.iter().map(|it| it.port).collect();
        let spec = ServiceSpec {
            selector: Some(self.labels.clone()),
            ports: tcp_ports(&ports),
            ..Default::default()
        };
        Service { metadata: self.metadata.clone(), spec: Some(spec), status: None }
    }

    /// The Ingress that leads to the pods.
    pub(super) fn ingress(&self) -> Ingress {
        self.ingress_for(None)
    }

    /// The Ingress that leads to the pods, followed by those that redirect.
    pub(super) fn ingresses(&self) -> Vec<Ingress> {
        let targets = BTreeSet::from_iter(self.routes.iter().map(|it| it.redirect.as_deref()));
        targets.into_iter().map(|it| self.ingress_for(it)).collect()
    }

    /// The name of the Ingress whose routes have this `redirect`.
    pub(super) fn ingress_name(&self, redirect: Option<&str>) -> String {
        let name = self.name();
        redirect.map_or_else(|| name.to_owned(), |host| unique_name(&format!("{name}/to/{host}")))
    }

    /// The start of the URLs of one of the domain's hosts.
    pub(super) fn origin(&self, host: &str) -> String {
        if is_local(host) && self.local_port != HTTPS_PORT {
            format!("https://{host}:{}", self.local_port)
        } else {
            format!("https://{host}")
        }
    }

    pub(super) fn ingress_for(&self, redirect: Option<&str>) -> Ingress {
        let mut by_host: BTreeMap<&str, Vec<HTTPIngressPath>> = BTreeMap::new();
        for route in self.routes.iter().filter(|it| it.redirect.as_deref() == redirect) {
            let port = ServiceBackendPort { number: Some(route.port.into()), name: None };
            let service = IngressServiceBackend { name: self.name().to_owned(), port: Some(port) };
            by_host.entry(&route.name).or_default().push(HTTPIngressPath {
                path: Some(route.path.clone()),
                path_type: "Prefix".to_owned(),
                backend: IngressBackend { service: Some(service), resource: None },
            });
        }
        let tls = by_host.keys().map(|host| IngressTLS {
            hosts: Some(vec![(*host).to_owned()]),
            secret_name: Some(secret_name(host)),
        });
        let tls = Some(tls.collect());
        let rules = by_host.into_iter().map(|(host, paths)| IngressRule {
            host: Some(host.to_owned()),
            http: Some(HTTPIngressRuleValue { paths }),
        });
        let spec = IngressSpec {
            ingress_class_name: Some(CLASS.to_owned()),
            rules: Some(rules.collect()),
            tls,
            default_backend: None,
        };
        let mut metadata = self.metadata.clone();
        for (key, value) in ANNOTATIONS {
            set_annotation(&mut metadata, key, value);
        }
        metadata.name = Some(self.ingress_name(redirect));
        if let Some(host) = redirect {
            set_annotation(&mut metadata, REDIRECT, &format!("{}$request_uri", self.origin(host)));
            set_annotation(&mut metadata, REDIRECT_CODE.0, REDIRECT_CODE.1);
        } else if let Some(page) = &self.page {
            page.annotate(&mut metadata);
        }
        Ingress { metadata, spec: Some(spec), status: None }
    }

    fn budget(&self) -> PodDisruptionBudget {
        let spec = PodDisruptionBudgetSpec {
            selector: Some(selector(self.labels.clone())),
            max_unavailable: Some(IntOrString::Int(1)),
            // Otherwise a release that never turns healthy would block every drain.
            unhealthy_pod_eviction_policy: Some("AlwaysAllow".to_owned()),
            min_available: None,
        };
        PodDisruptionBudget { metadata: self.metadata.clone(), spec: Some(spec), status: None }
    }
}

pub fn is_redirect(ingress: &Ingress) -> bool {
    annotation(&ingress.metadata, REDIRECT).is_some()
}

/// The hosts and paths of an Ingress's rules.
pub fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &str)> {
    let rules = ingress.spec.iter().flat_map(|it| it.rules.or_empty());
    rules.flat_map(|rule| {
        let paths = rule.http.iter().flat_map(|it| &it.paths);
        paths.map(|path| (rule.host.or_empty(), path.path.or_empty()))
    })
}

/// Keeps the pod unready until a port accepts connections.
///
/// This uses a startup probe, because a readiness probe would replace the image's `HEALTHCHECK`,
/// which only the node knows. The failure threshold is the maximum, so that the probe never causes
/// a restart: Compose does not restart a container for being unhealthy.
pub fn wait_for_port(pod: &mut PodSpec, port: u16) {
    let action = TCPSocketAction { port: IntOrString::Int(port.into()), host: None };
    if let Some(container) = pod.containers.first_mut() {
        container.startup_probe = Some(Probe {
            tcp_socket: Some(action),
            period_seconds: Some(1),
            failure_threshold: Some(i32::MAX),
            ..Default::default()
        });
    }
}

/// Makes the pods of each revision prefer different nodes.
pub fn spread(pod: &mut PodSpec, labels: &Labels) {
    pod.topology_spread_constraints = Some(vec![TopologySpreadConstraint {
        label_selector: Some(selector(labels.clone())),
        match_label_keys: Some(vec!["pod-template-hash".to_owned()]),
        max_skew: 1,
        topology_key: "kubernetes.io/hostname".to_owned(),
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        ..Default::default()
    }]);
}

/// Adds a pause before the containers get their stop signal. Containers with their own `pre_stop`
/// hook get no pause. The pause counts towards the grace period, so the grace period is extended by
/// the same time.
pub fn delay_stop(pod: &mut PodSpec, seconds: i64) {
    let mut added_seconds = 0;
    for container in &mut pod.containers {
        let lifecycle = container.lifecycle.get_or_insert_default();
        let handler = lifecycle.pre_stop.get_or_insert_with(|| LifecycleHandler {
            sleep: Some(SleepAction { seconds: 0 }),
            ..Default::default()
        });
        if let Some(sleep) = &mut handler.sleep {
            added_seconds = seconds - std::mem::replace(&mut sleep.seconds, seconds);
        }
    }
    let grace = pod.termination_grace_period_seconds.get_or_insert_default();
    *grace = grace.saturating_add(added_seconds);
}
