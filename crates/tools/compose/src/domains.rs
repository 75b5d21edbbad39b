//! Implements the key `x-domain`, which serves a service over HTTPS under a host name.
//!
//! 1. `routes` parses the key.
//! 2. `objects` builds a Service, an Ingress and a PodDisruptionBudget, and further Ingresses for
//!    the names that redirect. `maintenance` adds the maintenance page.
//! 3. `site` adapts these objects to the cluster, and checks that the cluster can serve them.
//! 4. After the project has been applied, `check` waits until each URL answers.
//!
//! The Ingress gets its own Kubernetes Service, although each Compose service already has a
//! headless Service. The headless Service also lists unready pods, and the ingress proxies of
//! earlier releases would send requests to those pods.

mod check;
pub mod maintenance;
mod network;
mod objects;
mod routes;
mod site;
#[cfg(test)]
mod tests;
mod volumes;

use anyhow::{Result, bail};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_client::typed::Decode as _;
use kontiki_routes::HTTPS_PORT;
use serde_json::Value;

pub use self::check::report;
use self::maintenance::Page;
pub use self::routes::{KEY, Route, refuse, take};
pub use self::site::{is_local_cluster, prepare};
use crate::deploy::Deploy;
use crate::fields::{Labels, set_label};
use crate::names::{NAME, Names, kind_of, unique_name};
use crate::pod::Pod;

/// The suffix of the names of a domain's objects.
const SUFFIX: &str = "-domain";

/// The host names and paths under which one service is served.
#[derive(Debug, Clone)]
pub struct Domain {
    /// The first route leads to the pods.
    routes: Vec<Route>,
    page: Option<Page>,
    /// The metadata of the domain's Ingress, Service and PodDisruptionBudget.
    metadata: ObjectMeta,
    /// Selects the service's pods.
    labels: Labels,
    drain: Drain,
    /// `None` until [`prepare`] has adapted the domain to a cluster.
    site: Option<Site>,
    /// The port at which a local cluster serves HTTPS. It is not 443 if that port was taken.
    local_port: u16,
}

/// How a service keeps answering while a node is drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Drain {
    /// A PodDisruptionBudget lets the drain evict one replica at a time.
    OneAtATime,
    /// The service has one pod. That pod keeps serving for a while after its eviction, while its
    /// replacement starts. There is no PodDisruptionBudget, because it would block the drain
    /// forever.
    Overlap,
    /// The service stops answering, because its pods cannot move or must not overlap.
    Interrupted,
    /// A drain leaves the pods of a DaemonSet alone.
    Unaffected,
}

/// Where the host names of a project resolve to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Site {
    /// Public DNS resolves the names to the cluster.
    Public,
    /// The cluster runs on the user's machine, so public DNS does not point to it. Each route
    /// therefore gets a second name, such as `shop.example.com.localhost`.
    Local,
}

impl Domain {
    /// Creates the domain, and prepares `pod` for updates without failed requests. `workload` is
    /// the name of the service's workload, and `labels` select its pods.
    pub fn new(
        routes: Vec<Route>,
        page: Option<Page>,
        names: &Names<'_>,
        (workload, labels): (&str, &Labels),
        deploy: &Deploy,
        pod: &mut Pod,
        note: &dyn Fn(&str, &str),
    ) -> Self {
        let mut name = format!("{workload}{SUFFIX}");
        if names.existing.foreign.contains(&name) || names.services.values().any(|it| *it == name) {
            name = unique_name(&format!("{name}/{}", names.label));
        }
        let mut metadata = names.metadata(&name);
        // With this label, `up` keeps the objects while the service's profile is inactive.
        set_label(&mut metadata, NAME, &labels[NAME]);
        let can_move = !pod.is_exclusive && !deploy.is_on_named_node();
        let drain = match deploy.replicas() {
            None => Drain::Unaffected,
            Some(2..) if can_move => Drain::OneAtATime,
            Some(_) if can_move && deploy.starts_first() => Drain::Overlap,
            Some(_) => Drain::Interrupted,
        };
        if let Some(route) = routes.first() {
            objects::wait_for_port(&mut pod.spec, route.port);
        }
        if matches!(drain, Drain::OneAtATime | Drain::Overlap) {
            objects::spread(&mut pod.spec, labels);
        }
        if deploy.is_rolling() && (deploy.starts_first() || !deploy.is_single()) {
            let mut lifecycles = pod.spec.containers.iter().filter_map(|it| it.lifecycle.as_ref());
            if lifecycles.any(|it| it.pre_stop.is_some()) {
                note(
                    "pre_stop",
                    "some requests may fail during an update. A container normally waits before it \
                     stops, so that requests can move to other containers, but this hook replaces \
                     that wait. Begin the hook with `sleep 5`.",
                );
            }
            objects::delay_stop(&mut pod.spec, objects::STOP_DELAY_SECONDS);
        }
        Self {
            routes,
            page,
            metadata,
            labels: labels.clone(),
            drain,
            site: None,
            local_port: HTTPS_PORT,
        }
    }

    /// Fails if an Ingress among `objects`, which belong to other services, has the same host and
    /// path as a route of this domain.
    pub fn check_unique(&self, objects: &[Value]) -> Result<()> {
        for object in objects.iter().filter(|it| kind_of(it) == "Ingress") {
            let other = Ingress::decode(object)?;
            for (host, path) in objects::paths(&other) {
                if self.routes.iter().any(|it| it.name == host && it.path == path) {
                    let service = crate::fields::label(&other.metadata, NAME);
                    bail!(
                        "{host}{path} also leads to {service}. Give one of the services another \
                         name or `path`."
                    );
                }
            }
        }
        Ok(())
    }
}
