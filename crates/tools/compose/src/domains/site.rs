//! Adapts the domains (`x-domain`) of a project to the cluster, and refuses domains that the
//! cluster would not serve. This happens before anything is changed.
//!
//! A user who has rights in only one namespace can read neither the cluster settings nor the
//! Ingresses of other namespaces. The checks therefore submit each Ingress as a dry run. The
//! server's warnings reveal a missing certificate issuer, and conflicts with other namespaces.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_client::typed::{self, Decode as _};
use kontiki_io::output;
use kontiki_routes::HTTPS_PORT;
use serde_json::json;

use super::check::https_port;
use super::objects::{self, KINDS, secret_name};
use super::routes::is_local;
use super::{Domain, Drain, KEY, Route, Site, volumes};
use crate::cluster::Cluster;
use crate::fields::label;
use crate::names::kind_of;
use crate::project::Project;
use crate::service::Service;

/// The label of the nodes that `kontiki start` runs.
const LOCAL_CLUSTER: &str = "kontiki.io/local-cluster";
/// How long a pod keeps serving after its deletion if the service has only one replica. The ingress
/// proxies send requests to a terminating pod while no other pod is ready, so the replacement has
/// this long to become ready.
const OVERLAP_SECONDS: i64 = 20;
/// Phrases that identify the server's warnings about an Ingress. Warnings have no code to match.
const RESERVED: &str = "is reserved for other namespaces";
const SHARED: &str = "is also used by";
const NO_SECRET: &str = "does not exist; until it does";

/// Whether `kontiki start` created the cluster. This is decided by the nodes' label. If the user
/// can see no nodes, a loopback address of the API counts as local. That is less reliable, because
/// the address may be a tunnel to a remote cluster.
pub async fn is_local_cluster(cluster: &Cluster) -> Result<bool> {
    let nodes = cluster.nodes().await?.map(Node::decode_items).transpose()?;
    Ok(match nodes.filter(|nodes| !nodes.is_empty()) {
        Some(nodes) => nodes.iter().any(|it| label(&it.metadata, LOCAL_CLUSTER) == "true"),
        None => cluster.is_at_localhost,
    })
}

/// Replaces the domain objects in `project.shared` with the objects that the selected services need
/// in this cluster. A second call does nothing.
pub async fn prepare(cluster: &Cluster, project: &mut Project) -> Result<()> {
    let first = project.services.iter().find_map(|it| it.domain.as_ref());
    if first.is_some_and(|it| it.site.is_some()) {
        return Ok(());
    }
    project.shared.retain(|it| !KINDS.contains(&kind_of(it)));
    let Some(first) = first else { return Ok(()) };
    let is_local = is_local_cluster(cluster).await?;
    // A local cluster with an ACME issuer is treated like a public cluster.
    let site = if is_local && !has_acme_issuer(cluster, first).await? {
        Site::Local
    } else {
        Site::Public
    };
    let nodes = cluster.nodes().await?.map(Node::decode_items).transpose()?;
    let is_drained = !is_local && nodes.as_ref().is_none_or(|nodes| nodes.len() > 1);
    // If no proxy runs yet, `correct_local_port` supplies the port later.
    let local_port = nodes.and_then(|it| https_port(&it).ok()).unwrap_or(HTTPS_PORT);
    let path = cluster.objects.resource_named("ingresses.networking.k8s.io")?;
    let list = cluster.objects.send("GET", &path.path(&cluster.namespace, ""), None).await?;
    let stored = Ingress::decode_items(&list.json().context("failed to list the Ingresses")?)?;
    let (own, others): (Vec<_>, Vec<_>) =
        stored.iter().partition(|it| cluster.existing.has("Ingress", typed::name_of(*it)));
    let served: BTreeSet<&str> = own.into_iter().flat_map(objects::paths).map(|it| it.0).collect();
    for service in &mut project.services {
        let place = format!("services.{}.{KEY}", service.name);
        if let Some(note) = adapt(service, site, is_drained).context(place.clone())? {
            let tie = volumes::describe_tie(cluster, &service.workload, &project.storage).await?;
            eprintln!("note: {place}: {}", tie.unwrap_or(note));
        }
        let Some(domain) = &mut service.domain else { continue };
        domain.local_port = local_port;
        let mut warnings = Vec::new();
        for ingress in domain.ingresses() {
            warnings.extend(dry_run(cluster, &ingress).await.context(place.clone())?);
        }
        for conflict in check(domain, &others, &served, &warnings).context(place.clone())? {
            output::warn(&format!("{place}: {conflict}"));
        }
        project.shared.extend(domain.objects());
    }
    Ok(())
}

/// Adapts the domain of a service to the cluster. Returns a note if a drain can make requests fail.
///
/// `is_drained` means that the cluster has other machines to which a drain can move pods. Without
/// them, a PodDisruptionBudget would block a drain forever.
pub(super) fn adapt(service: &mut Service, site: Site, is_drained: bool) -> Result<Option<String>> {
    let Some(domain) = &mut service.domain else { return Ok(None) };
    domain.site = Some(site);
    if site == Site::Local {
        let below = |name: &String| {
            if is_local(name) { name.clone() } else { format!("{name}.localhost") }
        };
        let local = |it: &Route| Route {
            name: below(&it.name),
            redirect: it.redirect.as_ref().map(below),
            ..it.clone()
        };
        for route in Vec::from_iter(domain.routes.iter().filter(|it| !it.is_local()).map(local)) {
            if !domain.routes.iter().any(|it| it.name == route.name && it.path == route.path) {
                domain.routes.push(route);
            }
        }
    } else if let Some(route) = domain.routes.iter().find(|it| it.is_local()) {
        bail!("{} only works on a local cluster. Give the service its public name.", route.name);
    }
    Ok(match domain.drain {
        _ if !is_drained => {
            domain.drain = Drain::Interrupted;
            None
        }
        Drain::Overlap => {
            objects::delay_stop(service.workload.pod_spec_mut(), OVERLAP_SECONDS);
            Some(format!(
                "with one replica, requests fail when the service's node is drained, unless the \
                 replacement container is ready within {OVERLAP_SECONDS} s. To avoid that, set \
                 `deploy.replicas: 2`."
            ))
        }
        Drain::Interrupted => Some(
            "requests fail while the service's node is drained, because its containers are tied to \
             a node or cannot run side by side"
                .to_owned(),
        ),
        Drain::OneAtATime | Drain::Unaffected => None,
    })
}

/// Returns the domain with the port at which the local cluster turned out to serve it, and updates
/// its redirects. The proxy only chooses its ports once the cluster has an Ingress, so the first
/// `up` cannot know them in advance.
pub(super) async fn correct_local_port(
    cluster: &Cluster,
    domain: &Domain,
    port: u16,
) -> Result<Domain> {
    let corrected = Domain { local_port: port, ..domain.clone() };
    for (old, new) in domain.ingresses().into_iter().zip(corrected.ingresses()) {
        if old != new {
            cluster.objects.apply(&json!(new), &cluster.namespace).await?;
        }
    }
    Ok(corrected)
}

async fn has_acme_issuer(cluster: &Cluster, domain: &Domain) -> Result<bool> {
    let namespace = kontiki_settings::NAMESPACE;
    let name = kontiki_settings::NAME;
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
    let response = cluster.objects.send("GET", &path, None).await?;
    match response.code {
        404 => Ok(false),
        // The user may not read the settings, so try an Ingress with a missing Secret. The server
        // only warns about the missing Secret if no issuer is configured.
        403 => {
            let mut ingress = domain.ingress();
            for tls in ingress.spec.iter_mut().flat_map(|it| it.tls.iter_mut().flatten()) {
                tls.secret_name = Some("kontiki-compose-dry-run".to_owned());
            }
            Ok(!dry_run(cluster, &ingress).await?.iter().any(|it| it.contains(NO_SECRET)))
        }
        _ => {
            let settings = response.decode::<ConfigMap>()?.data.unwrap_or_default();
            let issuer = settings.get("certificate-issuer").map_or("", |it| it.trim());
            Ok(!["", "none", "local"].contains(&issuer))
        }
    }
}

/// The warnings with which the server would accept an Ingress.
async fn dry_run(cluster: &Cluster, ingress: &Ingress) -> Result<Vec<String>> {
    let object = json!(ingress);
    let response =
        cluster.objects.apply_at(&cluster.path(&object)?, &object, "&dryRun=All").await?;
    response.check().context("the cluster refuses the Ingress for this domain")?;
    Ok(response.warnings)
}

/// Fails if a domain would not be served, or would take a host from another Ingress. `others` are
/// the Ingresses in the namespace that do not belong to the project, and `warnings` come from the
/// dry run.
///
/// A conflict over a host that the project already serves (listed in `served`) is returned instead
/// of causing an error. Otherwise anybody could block updates of the project by creating an Ingress
/// for the same host.
pub(super) fn check(
    domain: &Domain,
    others: &[&Ingress],
    served: &BTreeSet<&str>,
    warnings: &[String],
) -> Result<Vec<String>> {
    for name in domain.routes.iter().map(|it| domain.ingress_name(it.redirect.as_deref())) {
        ensure!(
            others.iter().all(|it| typed::name_of(*it) != name),
            "the Ingress {name} already exists and does not belong to this project. Delete it, or \
             choose another --namespace."
        );
    }
    if let Some(warning) = warnings.iter().find(|it| it.contains(RESERVED)) {
        bail!("{warning}");
    }
    let mut conflicts = Vec::new();
    for host in BTreeSet::from_iter(domain.routes.iter().map(|it| it.name.as_str())) {
        let rivals = others.iter().filter(|it| objects::paths(it).any(|(other, _)| other == host));
        let in_namespace = rivals.map(|it| {
            let rival = typed::name_of(*it);
            format!(
                "the Ingress {rival} already serves {host}. Delete that Ingress, or choose \
                 another name."
            )
        });
        let shared = format!("host {host} {SHARED}");
        let elsewhere = warnings.iter().filter(|it| it.contains(&shared)).cloned();
        for conflict in in_namespace.chain(elsewhere) {
            ensure!(served.contains(host), conflict);
            conflicts.push(conflict);
        }
        let secret = secret_name(host);
        let missing = format!("Secret {secret} {NO_SECRET}");
        ensure!(
            domain.site == Some(Site::Local) || !warnings.iter().any(|it| it.contains(&missing)),
            "{host} would get no certificate, because the cluster has no issuer. Ask an \
             administrator to run `kontiki config set certificate-issuer=letsencrypt \
             acme-email=ADDRESS`, or store your own certificate with `kubectl create secret tls \
             {secret} --cert=FILE --key=FILE`."
        );
    }
    Ok(conflicts)
}
