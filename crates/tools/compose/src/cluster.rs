//! Finds a project's objects, pods and containers in a namespace.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Event, Pod, Service};
use kontiki_actions::release;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::{items, text};
use kontiki_client::objects::{MANAGER as FIELD_MANAGER, ObjectClient};
use kontiki_client::typed::{self, Decode as _};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::names::{
    MANAGED_BY, MANAGER, NAME, ONE_OFF, PART_OF, PROJECT, is_workload, kind_of, label_of, name,
    name_of, unique_name,
};
use crate::storage::site::Site;
use crate::workload::{Record, Workload};

/// The resources whose objects are named after services. All of their objects in the namespace are
/// listed, in order to find name conflicts.
const NAMED_AFTER_SERVICES: [&str; 4] =
    ["deployments.apps", "daemonsets.apps", "jobs.batch", "services"];
/// All NetworkPolicies are listed too, because the policies of a project would allow traffic that
/// other policies block.
const POLICIES: &str = "networkpolicies.networking.k8s.io";
/// The resources that only some projects use. The user need not have the right to list them.
const OPTIONAL: [&str; 4] = [
    POLICIES,
    crate::schedule::RESOURCE,
    "ingresses.networking.k8s.io",
    "poddisruptionbudgets.policy",
];
/// The remaining resources of a project. Only the objects that Compose projects manage are listed.
const SHARED: [&str; 3] = ["configmaps", "secrets", "persistentvolumeclaims"];

/// The objects of a namespace, divided into the project's own and others.
#[derive(Debug, Default)]
pub struct Existing {
    /// The project's value of the label `app.kubernetes.io/part-of`.
    pub label: String,
    /// The project's objects of all kinds.
    pub(crate) own: Vec<Value>,
    /// The workloads among `own`.
    pub(crate) workloads: Vec<Workload>,
    /// The Services among `own`.
    pub(crate) services: Vec<Service>,
    /// The names of all other workloads and Services.
    pub(crate) foreign: BTreeSet<String>,
    /// The kinds and names of other projects' objects.
    of_other_projects: BTreeSet<(String, String)>,
    /// Whether the namespace has NetworkPolicies that no project has created.
    pub(crate) has_other_policies: bool,
    /// Where the nodes run, relative to this command. Only commands that create pods set this.
    pub(crate) site: Site,
}

impl Existing {
    /// Divides the objects of a namespace into those of the project and others.
    ///
    /// `former_name` is the name that earlier versions gave the project: they ignored
    /// `COMPOSE_PROJECT_NAME` and kept punctuation. A project that such a version started keeps its
    /// label, and so keeps its volumes.
    pub fn new(project: &str, former_name: &str, objects: Vec<Value>) -> Result<Self> {
        let owners: BTreeSet<(&str, &str)> = objects
            .iter()
            .filter(|it| is_managed(it))
            .map(|it| (label_of(it, PART_OF), Meta::new(it).annotation(PROJECT).unwrap_or("")))
            .collect();
        let is_claimed = |label: &str| owners.iter().any(|it| it.0 == label && !it.1.is_empty());
        let plain = name(project);
        let former = name(former_name);
        let label = match owners.iter().find(|(_, owner)| *owner == project) {
            Some((label, _)) => (*label).to_owned(),
            None if owners.contains(&(former.as_str(), "")) && !is_claimed(&former) => former,
            None if is_claimed(&plain) => unique_name(project),
            None => plain,
        };
        let mut existing = Self { label, ..Self::default() };
        for object in objects {
            let kind = kind_of(&object).to_owned();
            let name = name_of(&object).to_owned();
            if is_managed(&object) && label_of(&object, PART_OF) == existing.label {
                if is_workload(&object) {
                    existing.workloads.push(Workload::decode(&object)?);
                } else if kind == "Service" {
                    existing.services.push(Service::decode(&object)?);
                }
                existing.own.push(object);
                continue;
            }
            if is_workload(&object) || kind == "Service" {
                existing.foreign.insert(name.clone());
            }
            if is_managed(&object) {
                existing.of_other_projects.insert((kind, name));
            } else if kind == "NetworkPolicy" && label_of(&object, ONE_OFF).is_empty() {
                existing.has_other_policies = true;
            }
        }
        Ok(existing)
    }

    pub(crate) fn has(&self, kind: &str, name: &str) -> bool {
        self.own.iter().any(|it| kind_of(it) == kind && name_of(it) == name)
    }

    pub(crate) fn mounts_host_path(&self, path: &str) -> bool {
        self.workloads.iter().flat_map(Workload::host_paths).any(|it| it == path)
    }

    pub(crate) fn is_of_other_project(&self, kind: &str, name: &str) -> bool {
        self.of_other_projects.contains(&(kind.to_owned(), name.to_owned()))
    }

    /// Returns the decoded form of an item of `own`, if that item is a workload.
    pub(crate) fn as_workload(&self, object: &Value) -> Option<&Workload> {
        self.workloads
            .iter()
            .find(|it| it.kind_name() == kind_of(object) && it.name() == name_of(object))
    }
}

/// Whether an object belongs to some Compose project. The label is not enough for a Service,
/// because `kubectl expose` copies the labels of a workload.
fn is_managed(object: &Value) -> bool {
    let is_exposed = kind_of(object) == "Service"
        && Meta::new(object).annotation(PROJECT).is_none()
        && !is_written_by_kontiki(object);
    label_of(object, MANAGED_BY) == MANAGER && !is_exposed
}

/// Whether a command of Kontiki has written an object. That is assumed if nothing is recorded.
pub(crate) fn is_written_by_kontiki(object: &Value) -> bool {
    let entries = items(&object["metadata"]["managedFields"]);
    entries.is_empty() || entries.iter().any(|it| text(&it["manager"]).starts_with(FIELD_MANAGER))
}

/// A connection to the cluster, with the objects of one project in one namespace.
pub struct Cluster {
    pub(crate) objects: ObjectClient,
    pub namespace: String,
    /// The project's name as Compose spells it.
    pub project: String,
    pub existing: Existing,
    /// Whether the API is at a loopback address, as that of a local cluster is.
    pub(crate) is_at_localhost: bool,
    nodes: OnceCell<Option<Value>>,
}

/// One container of a service.
pub(crate) struct Replica {
    pub service: String,
    /// Counts the service's containers from 1, the oldest first.
    pub index: usize,
    pub container: String,
    pub pod: Pod,
}

impl Replica {
    pub fn name(&self) -> String {
        format!("{}-{}", self.service, self.index)
    }

    pub fn spec(&self) -> Option<&Container> {
        typed::containers(&self.pod).iter().find(|it| it.name == self.container)
    }

    pub fn status(&self) -> Option<&ContainerStatus> {
        typed::container_statuses(&self.pod).iter().find(|it| it.name == self.container)
    }

    /// The path of a subresource of the pod, with the query that selects the container.
    pub fn path(&self, subresource: &str) -> String {
        let namespace = typed::namespace_of(&self.pod);
        let pod = typed::name_of(&self.pod);
        format!(
            "/api/v1/namespaces/{namespace}/pods/{pod}/{subresource}?container={}",
            self.container
        )
    }
}

impl Cluster {
    /// Reads the namespace. For `former_name`, see [`Existing::new`].
    pub async fn open(
        objects: ObjectClient,
        server: &str,
        namespace: String,
        project: &str,
        former_name: &str,
    ) -> Result<Self> {
        if !kontiki_apimachinery::names::dns1123_label(&namespace).is_empty() {
            bail!(
                "invalid namespace {namespace:?}: expected lower-case letters, digits and dashes"
            );
        }
        let mut found = Vec::new();
        for word in NAMED_AFTER_SERVICES.into_iter().chain(SHARED).chain(OPTIONAL) {
            let resource = objects.resource_named(word)?;
            let path = resource.path(&namespace, "");
            let mut add = |item: &Value| {
                // The items of a list have no `apiVersion` and `kind`.
                let mut item = item.clone();
                item["apiVersion"] = resource.api_version.as_str().into();
                item["kind"] = resource.kind.as_str().into();
                found.push(item);
            };
            if SHARED.contains(&word) {
                let path = format!("{path}?labelSelector={MANAGED_BY}%3D{MANAGER}");
                let list = objects.send("GET", &path, None).await?.json()?;
                items(&list["items"]).iter().for_each(&mut add);
            } else if !OPTIONAL.contains(&word) || may_list(&objects, &path).await? {
                objects.list(&path, add).await?;
            }
        }
        Ok(Self {
            objects,
            namespace,
            project: project.to_owned(),
            existing: Existing::new(project, former_name, found)?,
            is_at_localhost: is_at_localhost(server),
            nodes: OnceCell::new(),
        })
    }

    pub(crate) fn path(&self, object: &Value) -> Result<String> {
        self.objects.path_of(object, &self.namespace)
    }

    /// The paths of all objects of the project.
    pub(crate) fn own_paths(&self) -> Result<Vec<String>> {
        self.existing.own.iter().map(|it| self.path(it)).collect()
    }

    /// The project as the records of releases know it.
    pub(crate) fn release_project(&self) -> release::Project {
        release::Project::new(&self.namespace, &self.project)
    }

    /// The stored version of a workload, if there is one.
    pub(crate) async fn get_workload(&self, workload: &Workload) -> Result<Option<Workload>> {
        let stored = self.objects.get(&self.path(&workload.to_json())?).await?;
        stored.as_ref().map(Workload::decode).transpose()
    }

    /// The list of nodes, which is read once and then cached; `None` if the user may not list
    /// nodes.
    pub(crate) async fn nodes(&self) -> Result<Option<&Value>> {
        let list = || async {
            let response = self.objects.send("GET", "/api/v1/nodes", None).await?;
            if response.code == 403 { anyhow::Ok(None) } else { response.json().map(Some) }
        };
        Ok(self.nodes.get_or_try_init(list).await?.as_ref())
    }

    /// The path that lists the EndpointSlices of a Service.
    pub(crate) fn endpoint_slices_path(&self, service: &str) -> String {
        format!(
            "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector=kubernetes.io/service-name%3D{service}",
            self.namespace
        )
    }

    /// The pods of a workload, the oldest first.
    pub(crate) async fn pods(&self, workload: &Workload) -> Result<Vec<Pod>> {
        let selector = [NAME, PART_OF].map(|label| format!("{label}%3D{}", workload.label(label)));
        let path = format!(
            "/api/v1/namespaces/{}/pods?labelSelector={}",
            self.namespace,
            selector.join(",")
        );
        let list = self.objects.send("GET", &path, None).await?.json()?;
        let mut pods = Pod::decode_items(&list)?;
        pods.sort_by_key(|pod| typed::unix_ms(pod.metadata.creation_timestamp.as_ref()));
        Ok(pods)
    }

    /// The warning events of the object with this uid. There are none for a user who may not read
    /// events.
    pub(crate) async fn warnings(&self, uid: &str) -> Vec<Event> {
        let namespace = &self.namespace;
        let path = format!(
            "/api/v1/namespaces/{namespace}/events?fieldSelector=involvedObject.uid%3D{uid}"
        );
        let list = self.objects.get(&path).await.ok().flatten();
        let events = list.and_then(|list| Event::decode_items(&list).ok());
        events.into_iter().flatten().filter(typed::is_warning).collect()
    }

    /// Fails unless all these services are in the cluster.
    pub(crate) fn check_services(&self, services: &[String]) -> Result<()> {
        let records = self.existing.workloads.iter().map(Record::of);
        let known: Vec<String> = records.flat_map(|it| it.services.into_values()).collect();
        if let Some(service) =
            services.iter().find(|it| !known.iter().any(|known| is_named(known, it)))
        {
            bail!(
                "project {} has no service {service:?} in namespace {}. See `kontiki compose ps`.",
                self.project,
                self.namespace
            );
        }
        Ok(())
    }

    /// The containers of these services, or of all if none is named.
    pub(crate) async fn replicas(&self, services: &[String]) -> Result<Vec<Replica>> {
        self.check_services(services)?;
        let mut replicas = Vec::new();
        for workload in &self.existing.workloads {
            for (container, service) in Record::of(workload).services {
                if services.is_empty() || services.iter().any(|it| is_named(&service, it)) {
                    let pods = self.pods(workload).await?.into_iter().zip(1..);
                    replicas.extend(pods.map(|(pod, index)| Replica {
                        service: service.clone(),
                        index,
                        container: container.clone(),
                        pod,
                    }));
                }
            }
        }
        replicas.sort_by_key(|it| (it.service.clone(), it.index));
        Ok(replicas)
    }
}

async fn may_list(objects: &ObjectClient, path: &str) -> Result<bool> {
    Ok(objects.send("GET", &format!("{path}?limit=1"), None).await?.code != 403)
}

fn is_at_localhost(server: &str) -> bool {
    let url = server.parse::<http::Uri>().unwrap_or_default();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether `typed`, a name from the command line, refers to this service. Earlier versions recorded
/// the names of services as DNS labels, so that form matches too.
pub(crate) fn is_named(service: &str, typed: &str) -> bool {
    service == typed || service == name(typed)
}
