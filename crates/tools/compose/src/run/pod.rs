//! The pod of a one-off container, and the Services of its published ports.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::json::items;
use kontiki_client::typed::{self, Decode as _};
use kontiki_io::output;
use kontiki_pod_options::{LIFECYCLE_ANNOTATION, POD_ANNOTATION};
use serde_json::{Value, json};

use super::Task;
use crate::apply::{self, STOP_MARGIN};
use crate::cluster::Cluster;
use crate::fields::{labels, selector, set_annotation, set_label};
use crate::isolation;
use crate::names::{self, NAME, ONE_OFF, PART_OF, name_of, unique_name};
use crate::published::{PortStatus, wait_until_open};
use crate::service::{Service, is_headless};
use crate::workload::Workload;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Leaves room for the random suffix in a name of 63 bytes.
const MAX_PREFIX_BYTES: usize = 46;

/// How the container is connected to this process.
#[derive(Debug, Clone, Copy)]
pub(super) struct Streams {
    pub is_attached: bool,
    pub stdin: bool,
    pub tty: bool,
}

pub(super) struct OneOff<'a> {
    pub cluster: &'a Cluster,
    pub name: String,
    /// The pod as it was created.
    created: Pod,
}

impl<'a> OneOff<'a> {
    pub async fn create(
        cluster: &'a Cluster,
        task: &Task,
        name: Option<&str>,
        streams: Streams,
    ) -> Result<Self> {
        let service = &task.service;
        let name = name.map_or_else(|| random_name(&cluster.project, &service.name), names::name);
        ensure!(!name.is_empty(), "invalid --name: expected letters or digits");
        let pod = to_pod(&service.workload, &name, streams)?;
        let created = Self::create_objects(cluster, name, &pod, &task.attachments).await;
        if created.is_err() {
            for object in &task.attachments {
                // The first error is the one to report, and `down` removes what stays.
                let _ = apply::delete(cluster, object).await;
            }
        }
        created
    }

    /// Creates the attachments before the pod, which cannot start without them. Then makes the pod
    /// their owner.
    async fn create_objects(
        cluster: &'a Cluster,
        name: String,
        pod: &Pod,
        attachments: &[Value],
    ) -> Result<Self> {
        for object in attachments {
            let mut object = object.clone();
            object["metadata"]["labels"] = json!({PART_OF: cluster.existing.label, ONE_OFF: name});
            cluster.objects.apply(&object, &cluster.namespace).await?;
        }
        let path = collection(cluster, "pods");
        let response = cluster.objects.send("POST", &path, Some(&json!(pod))).await?;
        if response.code == 409 {
            let namespace = &cluster.namespace;
            bail!(
                "the name {name} is in use. Choose another name, or run `kubectl delete pod -n \
                 {namespace} {name}`."
            );
        }
        let created = response.json().context("failed to create the container's pod")?;
        let one_off = Self { cluster, name, created: Pod::decode(&created)? };
        let owners = one_off.owned_metadata("").owner_references;
        let patch = json!({"metadata": {"ownerReferences": owners}});
        for object in attachments {
            cluster.objects.send("PATCH", &cluster.path(object)?, Some(&patch)).await?.check()?;
        }
        Ok(one_off)
    }

    pub fn uid(&self) -> &str {
        self.created.metadata.uid.or_empty()
    }

    /// The path of a subresource, with the query that selects the container.
    pub fn path(&self, subresource: &str) -> String {
        let container = typed::containers(&self.created).first().map_or("", |it| &it.name);
        let pods = collection(self.cluster, "pods");
        format!("{pods}/{}/{subresource}?container={container}", self.name)
    }

    /// The pod as it is now.
    pub async fn get(&self) -> Result<Pod> {
        let path = format!("{}/{}", collection(self.cluster, "pods"), self.name);
        let pod = self.cluster.objects.get(&path).await?;
        Pod::decode(&pod.with_context(|| format!("the pod {} was deleted", self.name))?)
    }

    /// The metadata of an object that is deleted with the pod. It lacks the `managed-by` label, so
    /// that `up` does not delete the object as outdated.
    fn owned_metadata(&self, purpose: &str) -> ObjectMeta {
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            name: self.name.clone(),
            uid: self.uid().to_owned(),
            ..Default::default()
        };
        ObjectMeta {
            name: Some(unique_name(&format!("run-{}-{purpose}", self.name))),
            labels: Some(labels(&[(PART_OF, &self.cluster.existing.label), (ONE_OFF, &self.name)])),
            owner_references: Some(vec![owner]),
            ..Default::default()
        }
    }

    /// Copies the Services of the service's published ports, and points the copies at this pod.
    /// `is_isolated` means that the project has NetworkPolicies, so the pod needs a policy that
    /// admits clients.
    pub async fn publish(&self, service: &Service, is_isolated: bool) -> Result<()> {
        let cluster = self.cluster;
        let own_labels = labels(&[(ONE_OFF, &self.name)]);
        if is_isolated && let Some(mut spec) = isolation::open_published_ports(service) {
            spec.pod_selector = Some(selector(own_labels.clone()));
            let policy =
                NetworkPolicy { metadata: self.owned_metadata(self.uid()), spec: Some(spec) };
            cluster.objects.apply(&json!(policy), &cluster.namespace).await?;
        }
        for object in service.services.iter().filter(|it| !is_headless(it)) {
            let mut object = object.clone();
            object.metadata = self.owned_metadata(typed::name_of(&object));
            let spec = object.spec.get_or_insert_default();
            spec.selector = Some(own_labels.clone());
            spec.publish_not_ready_addresses = Some(true);
            // Check the ports with the policy `Cluster` first. With `Local`, a Service only reports
            // its ports once the container runs.
            let mut probe = object.clone();
            probe.spec.get_or_insert_default().external_traffic_policy = Some("Cluster".to_owned());
            cluster.objects.apply(&json!(probe), &cluster.namespace).await?;
            match wait_until_open(cluster, &object).await? {
                PortStatus::Open(_) => {}
                PortStatus::Refused(reason) => bail!("failed to publish the ports: {reason}"),
                PortStatus::Pending => output::warn("the container's ports are not published yet"),
            }
            cluster.objects.apply(&json!(object), &cluster.namespace).await?;
        }
        Ok(())
    }

    /// Frees the ports.
    pub async fn unpublish(&self) -> Result<()> {
        delete(self.cluster, "services", &format!("{ONE_OFF}%3D{}", self.name)).await.map(drop)
    }

    pub async fn remove(&self) -> Result<()> {
        self.unpublish().await?;
        delete(self.cluster, "pods", &format!("{ONE_OFF}%3D{}", self.name)).await.map(drop)
    }
}

/// Deletes all one-off containers of a project, and returns the number of their objects.
pub(crate) async fn remove_all(cluster: &Cluster) -> Result<usize> {
    let mut n_deleted = 0;
    for resource in ["services", "pods", "secrets", "configmaps"] {
        n_deleted += delete(cluster, resource, ONE_OFF).await?;
    }
    Ok(n_deleted)
}

fn collection(cluster: &Cluster, resource: &str) -> String {
    format!("/api/v1/namespaces/{}/{resource}", cluster.namespace)
}

/// Deletes the project's objects that match a selector, waits until they are gone, and returns
/// their number.
async fn delete(cluster: &Cluster, resource: &str, selector: &str) -> Result<usize> {
    let objects = &cluster.objects;
    let collection = collection(cluster, resource);
    let label = &cluster.existing.label;
    let path = format!("{collection}?labelSelector={PART_OF}%3D{label},{selector}");
    let list = objects.send("GET", &path, None).await?.json()?;
    let found = items(&list["items"]);
    for object in found {
        let path = format!("{collection}/{}", name_of(object));
        let response = objects.send("DELETE", &path, None).await?;
        if response.code != 404 {
            response.check()?;
        }
    }
    for object in found {
        let path = format!("{collection}/{}", name_of(object));
        let gone = async {
            while objects.get(&path).await?.is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        let grace = object["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(0);
        match tokio::time::timeout(Duration::from_secs(grace) + STOP_MARGIN, gone).await {
            Ok(gone) => gone?,
            Err(_) => {
                output::warn(&format!("{path} has not been deleted yet. Its node may be down."))
            }
        }
    }
    Ok(found.len())
}

fn random_name(project: &str, service: &str) -> String {
    let mut prefix = names::name(&format!("{project}-{service}"));
    prefix.truncate(MAX_PREFIX_BYTES);
    format!("{prefix}-run-{:012x}", SystemRandom.bits() >> 16)
}

/// Makes the one-off pod from the template of a workload. The pod loses the label by which Services
/// and workloads select the service's pods. It keeps the other labels, so the NetworkPolicies of
/// the service's networks still apply.
fn to_pod(workload: &Workload, name: &str, streams: Streams) -> Result<Pod> {
    let template = workload.template().clone();
    let mut metadata = template.metadata.unwrap_or_default();
    let mut spec = template.spec.unwrap_or_default();
    metadata.name = Some(name.to_owned());
    metadata.labels.get_or_insert_default().remove(NAME);
    set_label(&mut metadata, ONE_OFF, name);
    // With this annotation, the node would keep the pod for a later `start`.
    metadata.annotations.get_or_insert_default().remove(LIFECYCLE_ANNOTATION);
    spec.restart_policy = Some("Never".to_owned());
    let container = spec.containers.first_mut().context("the service has no container")?;
    container.stdin = Some(streams.stdin);
    container.stdin_once = Some(streams.stdin && streams.is_attached);
    container.tty = Some(streams.tty);
    if streams.is_attached {
        let mut options = workload.pod_options()?;
        options.containers.entry(container.name.clone()).or_default().awaits_attach = true;
        set_annotation(&mut metadata, POD_ANNOTATION, &json!(options).to_string());
    }
    Ok(Pod { metadata, spec: Some(spec), status: None })
}

#[cfg(test)]
mod tests {
    use kontiki_client::json::text;

    use super::*;
    use crate::cluster::Existing;
    use crate::command::tests::{loaded, parse_flags};
    use crate::mapping::Warnings;
    use crate::run::RunArgs;

    /// The service and the pod that `run` makes for these arguments.
    fn one_off(words: &[&str]) -> (Service, Value) {
        let loaded = loaded(
            "name: shop
services:
  web:
    image: a
    command: [serve]
    restart: always
    ports: ['80:80']
    environment: {A: file, B: file}
    volumes: [/cache, 'data:/data']
  sidecar: {image: b, network_mode: 'service:web'}
volumes: {data: {}, backup: {}}",
        );
        let args = parse_flags::<RunArgs>(words);
        let warnings = Warnings::default();
        let changed = args.with_all_flags(&loaded, &warnings);
        let existing = Existing::new("shop", "shop", Vec::new()).unwrap();
        let project = crate::convert(changed.unwrap(), &existing, &warnings).unwrap();
        let service = project.services.into_iter().find(|it| it.name == args.service()).unwrap();
        let streams = Streams { is_attached: true, stdin: true, tty: false };
        let pod = to_pod(&service.workload, "once", streams).unwrap();
        (service, json!(pod))
    }

    #[test]
    fn pod_is_alone_and_not_selected_by_its_service() {
        for name in ["web", "sidecar"] {
            let (service, pod) = one_off(&[name]);
            assert_eq!(items(&pod["spec"]["containers"]).len(), 1);
            assert_eq!(pod["spec"]["restartPolicy"], "Never");
            assert!(service.services.iter().all(|it| json!(it)["spec"]["clusterIP"] == "None"));
            let template = &service.workload.to_json()["spec"]["template"]["metadata"]["labels"];
            for (key, value) in template.as_object().unwrap() {
                assert_eq!(pod["metadata"]["labels"][key] == *value, key != NAME, "{key}");
            }
        }
    }

    #[test]
    fn flags_replace_the_keys_of_the_service() {
        let line =
            "-e A=flag -e TOKEN -e UNSET -u 7 -w /srv -v shop_backup:/data -p 81:80 web ls -l -e";
        let (service, pod) = one_off(&line.split(' ').collect::<Vec<_>>());
        let container = &pod["spec"]["containers"][0];
        assert_eq!(container["args"], json!(["ls", "-l", "-e"]));
        let values: Vec<&str> =
            items(&container["env"]).iter().map(|it| text(&it["value"])).collect();
        assert_eq!(values, ["flag", "file", "canary"]);
        assert_eq!(container["securityContext"]["runAsUser"], 7);
        assert_eq!(container["workingDir"], "/srv");
        let volumes = &pod["spec"]["volumes"];
        assert!(volumes[0]["emptyDir"].is_object());
        assert_eq!(volumes[1]["persistentVolumeClaim"]["claimName"], "shop-backup");
        assert!(service.services.iter().any(|it| json!(it)["spec"]["ports"][0]["port"] == 81));

        let (_, pod) = one_off(&["--entrypoint", "sh -c 'a b'", "web"]);
        assert_eq!(pod["spec"]["containers"][0]["command"], json!(["sh", "-c", "a b"]));
        assert!(pod["spec"]["containers"][0]["args"].is_null());
    }
}
