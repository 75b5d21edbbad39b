//! Converts a loaded Compose file into a [`Project`]: the services in the order in which they
//! start, and the objects that they share.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{PodAffinity, PodAffinityTerm};
use serde_json::{Map, Value, json};

use crate::cluster::Existing;
use crate::fields::{labels, selector, set_annotation, set_label};
use crate::load::Loaded;
use crate::mapping::{Mapping, Warnings};
use crate::names::{Names, distinct, kind_of, name_of};
use crate::service::{Converter, Service};
use crate::storage::binds::{self, LocalPaths, Resolver};
use crate::storage::site::Site;
use crate::storage::{CLAIM, NamedVolume, Storage, pins};
use crate::workload::{RECORD, ignore_evictions};
use crate::{extensions, isolation, mounts, networks, schedule, shared};

/// Label of the pods that have to run on one node; its value is the project's label.
const TOGETHER: &str = "kontiki.io/compose-together";

/// A converted project.
#[derive(Debug)]
pub struct Project {
    /// Claims, ConfigMaps, Secrets and NetworkPolicies.
    pub shared: Vec<Value>,
    /// The services, in the order of their dependencies.
    pub(crate) services: Vec<Service>,
    /// The labels of the services that are in the file, but are not selected by the active profiles
    /// or the command line. `up` leaves them alone.
    pub(crate) untouched: BTreeSet<String>,
    /// The kinds and names of objects that have to exist already.
    pub(crate) external: Vec<(&'static str, String)>,
    /// Why some configs, secrets or bind mounts cannot be provided.
    pub missing: Vec<String>,
    pub(crate) storage: Storage,
}

impl Project {
    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> {
        let own = self.services.iter().flat_map(|service| {
            let services = service.services.iter().map(|it| json!(it));
            [service.workload.to_json()].into_iter().chain(services)
        });
        self.shared.iter().cloned().chain(own)
    }

    /// Fails if a config, secret or bind mount cannot be provided.
    pub(crate) fn check_missing(&self) -> Result<()> {
        self.missing.first().map_or(Ok(()), |reason| Err(anyhow::anyhow!("{reason}")))
    }

    /// All objects as YAML documents.
    pub fn to_yaml(&self) -> Result<String> {
        let documents = self.objects().map(|it| serde_saphyr::to_string(&it));
        Ok(documents.collect::<Result<Vec<_>, _>>()?.join("---\n"))
    }

    /// Marks the named services to get new containers, or all services if `names` is empty. As with
    /// Compose, their dependencies keep their containers. A scheduled task has none to replace.
    pub fn recreate(&mut self, names: &[String]) {
        for service in &mut self.services {
            let is_named = names.is_empty() || names.iter().any(|it| service.runs(it));
            service.is_recreated = is_named && !service.workload.is_scheduled();
        }
    }

    /// Leaves out all services but the named ones and, if asked, those that they depend on. No
    /// names mean all services.
    pub fn select(&mut self, names: &[String], with_dependencies: bool) {
        if names.is_empty() {
            return;
        }
        let mut wanted = names.to_vec();
        for service in std::mem::take(&mut self.services).into_iter().rev() {
            if wanted.iter().any(|name| service.runs(name)) {
                if with_dependencies {
                    wanted.extend(service.after.iter().map(|it| it.service.clone()));
                }
                self.services.insert(0, service);
            } else {
                self.untouched.extend(service.record.services.into_keys());
            }
        }
        crate::secrets::drop_unselected(self);
    }
}

/// Converts a loaded project. `existing` describes the namespace that it is for.
pub fn convert(loaded: Loaded, existing: &Existing, warnings: &Warnings) -> Result<Project> {
    let mut document = loaded.document;
    extensions::check(&document, warnings);
    let mut services = document["services"].take();
    let order = start_order(&mut services, warnings)?;
    let names = Names {
        project: loaded.name,
        label: existing.label.clone(),
        services: distinct(order.iter().chain(loaded.disabled.keys()), str::to_owned),
        existing,
    };
    let secrets = document["secrets"].clone();
    let volumes = document["volumes"].clone();
    let mut file = Mapping::new("", document, warnings)?;
    let mut shared = shared::take(&mut file, &names)?;
    let named = named_volumes(&volumes, &shared);
    let paths = LocalPaths { folder: loaded.folder, relative: loaded.relative_paths };
    let mut resolver = Resolver { names: &names, paths: &paths, shared: &mut shared, warnings };
    let node_paths = resolver.resolve(&mut services, &loaded.disabled);
    let mut storage =
        Storage { metadata: names.metadata(""), named, node_paths, ..Storage::default() };
    let (networks, internal_networks) = networks::declared(&mut file)?;
    let mut converter =
        Converter { names: &names, shared, networks, secrets, awaited: awaited(&services) };
    file.skip(&["name", "version"]);
    file.finish();
    // Maps each service to the service whose pod it runs in.
    let mut hosts: BTreeMap<&String, &String> = BTreeMap::new();
    for name in &order {
        mounts::inherit(&mut services, name);
        let lenders = mounts::lenders(&services[name], &storage.volumes_from);
        storage.volumes_from.insert(name.clone(), lenders);
        let host = networks::host_of(&services[name])
            .and_then(|host| hosts.get(&host.to_owned()).copied());
        hosts.insert(name, host.unwrap_or(name));
    }
    let mut keys =
        |name: &String| Mapping::new(format!("services.{name}"), services[name].take(), warnings);
    let mut converted = Vec::new();
    for name in order.iter().filter(|name| hosts[name] == *name) {
        let guests = order.iter().filter(|it| *it != name && hosts[it] == name);
        let guests = guests.map(|it| Ok((it.clone(), keys(it)?))).collect::<Result<_>>()?;
        converted.push(converter.convert(name, keys(name)?, guests)?);
    }
    let mut services = ordered(converted, warnings);
    schedule::check_services(&services)?;
    let mut shared = converter.shared;
    keep_together(&mut services, &shared.objects, &names.label);
    let policies = isolation::policies(&mut services, &internal_networks, &names, warnings);
    shared.objects.extend(policies.iter().map(|it| json!(it)));
    for workload in services.iter_mut().map(|it| &mut it.workload) {
        ignore_evictions(workload);
        let containers = workload.containers().iter();
        storage
            .images
            .extend(containers.filter_map(|it| Some((it.name.clone(), it.image.clone()?))));
    }
    if let Site::Container(mounts) = &existing.site {
        shared.missing.extend(binds::leave_container(&mut services, mounts, &paths, existing));
    }
    let disabled = loaded.disabled.keys();
    let mut project = Project {
        shared: shared.objects,
        services,
        untouched: disabled.map(|name| names.services[name].clone()).collect(),
        external: shared.external,
        missing: shared.missing,
        storage,
    };
    pins::apply(&mut project);
    Ok(project)
}

/// The top-level `volumes` that become claims, by the name of the claim.
fn named_volumes(volumes: &Value, shared: &shared::Shared) -> BTreeMap<String, NamedVolume> {
    let named = shared.volumes.iter().filter_map(|(key, source)| {
        let claim = source.persistent_volume_claim.as_ref()?.claim_name.clone();
        let docker_name = volumes[key]["name"].as_str()?.to_owned();
        Some((claim, NamedVolume { key: key.clone(), docker_name }))
    });
    named.collect()
}

fn dependencies(service: &Value) -> impl Iterator<Item = (&String, &Value)> {
    service["depends_on"].as_object().into_iter().flatten()
}

fn awaited(services: &Value) -> BTreeSet<String> {
    let all = services.as_object().into_iter().flat_map(Map::values).flat_map(dependencies);
    let awaited = all.filter(|(_, entry)| entry["condition"] == "service_completed_successfully");
    awaited.map(|(name, _)| name.clone()).collect()
}

/// The names of the services that have containers, each after those that it depends on.
fn start_order(services: &mut Value, warnings: &Warnings) -> Result<Vec<String>> {
    let services = services
        .as_object_mut()
        .filter(|all| !all.is_empty())
        .context("no service is enabled: the file defines none, or all need a --profile")?;
    services.retain(|name, service| {
        let is_provided = !service["provider"].is_null();
        if is_provided {
            warnings.push(format!(
                "services.{name} is ignored: providers are not run, so the \
                variables that they set are missing"
            ));
        }
        !is_provided
    });
    let mut waiting: BTreeSet<&String> = services.keys().collect();
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let is_ready =
            |name: &&String| dependencies(&services[*name]).all(|(it, _)| !waiting.contains(it));
        let ready: Vec<&String> = waiting.iter().copied().filter(is_ready).collect();
        ensure!(!ready.is_empty(), "depends_on has a cycle among {waiting:?}");
        for name in ready {
            waiting.remove(name);
            order.push(name.clone());
        }
    }
    Ok(order)
}

/// Sorts converted services by their dependencies, and records the depth of each. Services that
/// share a pod can form a cycle with other services. A dependency that closes such a cycle is
/// dropped with a warning.
fn ordered(mut waiting: Vec<Service>, warnings: &Warnings) -> Vec<Service> {
    let mut ordered: Vec<Service> = Vec::new();
    while !waiting.is_empty() {
        let is_waiting = |name: &str| waiting.iter().any(|it| it.runs(name));
        let is_ready = |service: &Service| !service.after.iter().any(|it| is_waiting(&it.service));
        let mut service = waiting.remove(waiting.iter().position(is_ready).unwrap_or(0));
        for dependency in std::mem::take(&mut service.after) {
            let other = &dependency.service;
            if let Some(earlier) = ordered.iter().find(|it| it.runs(other)) {
                service.record.depth = service.record.depth.max(earlier.record.depth + 1);
                service.after.push(dependency);
            } else if waiting.iter().any(|it| it.runs(other)) {
                let name = &service.name;
                warnings.push(format!(
                    "services.{name}: the pod of this service does not wait for {other}, because \
                     the two depend on each other"
                ));
            }
        }
        set_annotation(&mut service.workload.metadata, RECORD, &json!(service.record).to_string());
        ordered.push(service);
    }
    ordered
}

/// Keeps services on one node if they share claims with a service that mounts several. A claim
/// stays on the node of its first pod. If other services put two claims on different nodes, a
/// service that mounts both could run on neither node.
fn keep_together(services: &mut [Service], shared: &[Value], label: &str) {
    let own: BTreeSet<&str> =
        shared.iter().filter(|it| kind_of(it) == CLAIM).map(name_of).collect();
    let claims: Vec<BTreeSet<&str>> =
        services.iter().map(|it| &it.workload.mounted(CLAIM) & &own).collect();
    let mut together = BTreeSet::new();
    for (idx, several) in claims.iter().enumerate().filter(|(_, it)| it.len() > 1) {
        for other in (0..claims.len()).filter(|it| *it != idx && !claims[*it].is_disjoint(several))
        {
            together.extend([idx, other]);
        }
    }
    for idx in together {
        let workload = &mut services[idx].workload;
        set_label(workload.pod_metadata_mut(), TOGETHER, label);
        let term = PodAffinityTerm {
            label_selector: Some(selector(labels(&[(TOGETHER, label)]))),
            topology_key: "kubernetes.io/hostname".to_owned(),
            ..Default::default()
        };
        workload.pod_spec_mut().affinity.get_or_insert_default().pod_affinity = Some(PodAffinity {
            required_during_scheduling_ignored_during_execution: Some(vec![term]),
            ..Default::default()
        });
    }
}
