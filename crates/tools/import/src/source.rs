//! Reads the old cluster. [`Source`] hides its client and has no method that writes, so the rest of
//! the crate cannot change that cluster through it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::{Meta, group_of};
use kontiki_base::json::from_value;
use kontiki_base::status::Reason;
use kontiki_client::config::ClientConfig;
use kontiki_client::error::reason_of;

use crate::api::{Api, CONCURRENT_READS, MAX_OBJECTS};
use crate::data::Directory;
use crate::data::exec::Process;
use crate::object::{CRD, GroupKind, NAMESPACE, Object, Resource, STORAGE, escape};

/// A script that prints the directory `$1` as an archive. The other arguments are options that
/// exclude paths. They are dropped if `tar` rejects them, as some builds of BusyBox do.
const ARCHIVE: &str = r#"cd "$1" || exit
shift
tar -c -f - "$@" /dev/null >/dev/null 2>&1 || set --
exec tar -c -f - "$@" ."#;

pub struct Source {
    api: Api,
}

#[derive(Default)]
pub struct Inventory {
    pub objects: Vec<Object>,
    /// The ConfigMaps of `kube-system`, if `objects` lacks that namespace. They are never imported.
    pub system_config_maps: Vec<Object>,
    /// Whether the user may not list those ConfigMaps.
    pub is_dns_unreadable: bool,
    /// The resources that could not be listed, each with the error.
    pub unreadable: Vec<(String, String)>,
    /// The API versions that aggregated API servers provide, except the metrics APIs. Their
    /// objects are not read.
    pub aggregated: BTreeSet<String>,
}

impl Source {
    pub fn new(config: &ClientConfig) -> Result<Self> {
        Ok(Self { api: Api::connect(config)? })
    }

    /// Reads the cluster-scoped objects and those of `namespaces`, or of all namespaces if there
    /// are none. `served` are the resources of the target.
    pub async fn read(&self, namespaces: &[String], served: &[Rc<Resource>]) -> Result<Inventory> {
        let namespaces: BTreeSet<&str> = namespaces.iter().map(String::as_str).collect();
        let mut inventory =
            Inventory { aggregated: self.aggregated().await?, ..Inventory::default() };
        let discovery = self.api.discover(|it| inventory.is_wanted(it)).await?;
        for (version, error) in discovery.failures {
            inventory.unreadable.push((version, format!("{error:#}")));
        }
        if let Some(resource) = discovery.resources.iter().find(|it| it.group_kind() == CRD) {
            inventory.add(resource, self.api.list(resource, "").await)?;
        }
        let resources = choose_versions(&discovery.resources, &inventory.objects, served);
        let mut lists: Vec<(&Rc<Resource>, &str)> = Vec::new();
        for resource in resources.iter().filter(|it| is_read(it.group_kind())) {
            if resource.group_kind() == NAMESPACE {
                inventory.objects.extend(self.namespaces(resource, &namespaces).await?);
            } else if resource.is_namespaced && !namespaces.is_empty() {
                lists.extend(namespaces.iter().map(|namespace| (resource, *namespace)));
            } else {
                lists.push((resource, ""));
            }
        }
        let mut results = stream::iter(lists)
            .map(|(resource, namespace)| async move {
                (resource, self.api.list(resource, namespace).await)
            })
            .buffered(CONCURRENT_READS);
        while let Some((resource, result)) = results.next().await {
            inventory.add(resource, result)?;
        }
        // The cluster's DNS settings apply to the pods of every namespace.
        if !namespaces.is_empty()
            && !namespaces.contains("kube-system")
            && let Some(resource) = resources.iter().find(|it| it.group_kind() == ("", "ConfigMap"))
        {
            match self.api.list(resource, "kube-system").await {
                Ok(found) => inventory.system_config_maps = found,
                Err(error) if reason_of(&error) == Reason::Forbidden => {
                    inventory.is_dns_unreadable = true;
                }
                Err(error) => {
                    return Err(error.context("cannot list the ConfigMaps of kube-system"));
                }
            }
        }
        Ok(inventory)
    }

    /// Starts the one command that an import runs in the source: a `tar` that prints a directory.
    pub async fn archive(&self, namespace: &str, directory: &Directory) -> Result<Process> {
        let Directory { pod, container, path, excluded, .. } = directory;
        let exclusions = Vec::from_iter(excluded.iter().map(|it| format!("--exclude=./{it}")));
        let mut command = vec!["sh", "-c", ARCHIVE, "sh", path.as_str()];
        command.extend(exclusions.iter().map(String::as_str));
        Process::start(&self.api, namespace, pod, container, &command, false).await
    }

    /// Reads the named namespaces one by one, or lists all if none is named. A user who may read
    /// only some namespaces cannot list them.
    async fn namespaces(
        &self,
        resource: &Rc<Resource>,
        names: &BTreeSet<&str>,
    ) -> Result<Vec<Object>> {
        if names.is_empty() {
            let all = self.api.list(resource, "").await;
            return all.context("cannot list the namespaces (name them with --namespace)");
        }
        let mut found = Vec::new();
        for name in names {
            let json = self.api.get(&format!("/api/v1/namespaces/{}", escape(name))).await?;
            let json = json.filter(|it| !Meta::new(it).uid().is_empty());
            let json = json.with_context(|| format!("the cluster has no namespace {name:?}"))?;
            found.push(Object::new(resource, json));
        }
        Ok(found)
    }

    async fn aggregated(&self) -> Result<BTreeSet<String>> {
        let path = "/apis/apiregistration.k8s.io/v1/apiservices";
        let response = self.api.send("GET", path, None).await?;
        if matches!(response.code, 403 | 404) {
            return Ok(BTreeSet::new());
        }
        let services: Option<Vec<APIService>> =
            from_value(&response.json()?["items"]).context("invalid list of APIServices")?;
        let versions = services
            .into_iter()
            .flatten()
            .filter_map(|it| it.spec)
            .filter(|spec| spec.service.is_some())
            .map(|spec| format!("{}/{}", spec.group.or_empty(), spec.version.or_empty()))
            .filter(|version| !is_metrics_api(version));
        Ok(versions.collect())
    }
}

impl Inventory {
    /// The metrics APIs are recognized by name, because not every user may list APIServices.
    fn is_wanted(&self, api_version: &str) -> bool {
        !self.aggregated.contains(api_version) && !is_metrics_api(api_version)
    }

    /// Adds the result of a list. A resource that the user may not list is reported as unreadable.
    /// Any other error ends the import, because workloads must not start without objects that a
    /// temporary error has hidden.
    fn add(&mut self, resource: &Resource, listed: Result<Vec<Object>>) -> Result<()> {
        match listed {
            Ok(objects) => self.objects.extend(objects),
            Err(error) if reason_of(&error) == Reason::Forbidden => {
                self.unreadable.push((resource.plural.clone(), "listing is forbidden".to_owned()));
            }
            Err(error) => return Err(error.context(format!("cannot list {}", resource.plural))),
        }
        ensure!(
            self.objects.len() <= MAX_OBJECTS,
            "the cluster has more than {MAX_OBJECTS} objects. Import fewer namespaces at once."
        );
        Ok(())
    }
}

/// These APIs store no objects, so an import is complete without them.
fn is_metrics_api(api_version: &str) -> bool {
    matches!(
        group_of(api_version),
        "metrics.k8s.io" | "custom.metrics.k8s.io" | "external.metrics.k8s.io"
    )
}

/// Whether the main pass reads this kind. It skips CRDs, which are read before, and the kinds that
/// describe the machines or the past of the old cluster.
fn is_read(kind: GroupKind<'_>) -> bool {
    !matches!(
        kind,
        CRD | ("", "Event" | "Node")
            | ("apps", "ControllerRevision")
            | ("certificates.k8s.io", "CertificateSigningRequest" | "PodCertificateRequest")
            | ("networking.k8s.io", "IPAddress" | "ServiceCIDR")
            | ("resource.k8s.io", "ResourceSlice")
            | (STORAGE, "CSINode" | "CSIStorageCapacity" | "VolumeAttachment")
            | ("events.k8s.io" | "internal.apiserver.k8s.io" | "storagemigration.k8s.io", _)
    )
}

/// Chooses one version of each resource. It prefers a version that the target serves, and then the
/// storage version of a custom resource. Writing the storage version needs no conversion webhook,
/// whose pods do not run yet.
fn choose_versions(
    available: &[Rc<Resource>],
    definitions: &[Object],
    served: &[Rc<Resource>],
) -> Vec<Rc<Resource>> {
    let mut stored = BTreeSet::new();
    for definition in definitions.iter().filter_map(Object::definition) {
        for version in definition.versions.iter().filter(|it| it.storage) {
            let api_version = format!("{}/{}", definition.group, version.name);
            stored.insert((api_version, definition.names.kind.clone()));
        }
    }
    let rank = |it: &Rc<Resource>| {
        (served.contains(it), stored.contains(&(it.api_version.clone(), it.kind.clone())))
    };
    let mut chosen: BTreeMap<GroupKind<'_>, &Rc<Resource>> = BTreeMap::new();
    for resource in available {
        let best = chosen.entry(resource.group_kind()).or_insert(resource);
        if rank(resource) > rank(best) {
            *best = resource;
        }
    }
    chosen.into_values().cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::{object, resource};

    #[test]
    fn metrics_apis_are_not_discovered_even_if_apiservices_cannot_be_listed() {
        let inventory = Inventory::default();
        assert!(!inventory.is_wanted("metrics.k8s.io/v1beta1"));
        assert!(!inventory.is_wanted("external.metrics.k8s.io/v1beta1"));
        assert!(inventory.is_wanted("v1") && inventory.is_wanted("apps/v1"));
    }

    #[test]
    fn custom_resources_are_read_in_a_version_that_needs_no_conversion() {
        let available = [resource("db.io/v2", "Db"), resource("db.io/v1", "Db")];
        let definition = object(
            "apiextensions.k8s.io/v1 CustomResourceDefinition dbs.db.io",
            json!({"spec": {"group": "db.io", "names": {"kind": "Db"},
                "versions": [{"name": "v2"}, {"name": "v1", "storage": true}]}}),
        );
        let definitions = [definition];
        assert_eq!(choose_versions(&available, &[], &[]), &available[..1]);
        assert_eq!(choose_versions(&available, &definitions, &[]), &available[1..]);
        assert_eq!(choose_versions(&available, &definitions, &available[..1]), &available[..1]);
    }
}
