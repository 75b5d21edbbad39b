//! The state of the node that all parts of the agent share.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_base::clock::SharedClock;
use kontiki_base::random::Random;
use kontiki_network::PodNetwork;
use kontiki_runtime::{Runtime, labels};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::admission::Ledger;
use crate::config::{Capacity, Thresholds};
use crate::csi::Drivers;
use crate::events::Recorder;
use crate::images::Pulls;
use crate::images::pulled::Pulled;
use crate::ingress::Ingress;
use crate::kubelet::Sampler;
use crate::log_links::LogLinks;
use crate::mirror::Mirror;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::pressure::Pressure;
use crate::static_pods::{Statics, is_mirror};
use crate::tokens::Tokens;
use crate::{devices, services};

/// Settings of the cluster, from the server's welcome.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Addresses of all pods; of both families, with a comma between, where there are.
    pub cluster_cidr: String,
    /// The network of service addresses, in CIDR notation.
    pub service_cidr: String,
    /// Address of the cluster's DNS.
    pub dns: String,
    /// `cluster.local`.
    pub domain: String,
}

/// The node.
pub struct Node {
    /// Name.
    pub name: String,
    /// Cluster that it belongs to.
    pub cluster_id: String,
    /// Address.
    pub ip: Ipv4Addr,
    /// Its address in IPv6, if the machine has one; see [`Node::second_ip`].
    pub second_ip: Option<Ipv6Addr>,
    /// What it has.
    pub capacity: Capacity,
    /// What of it pods may ask for.
    pub allocatable: Capacity,
    /// How little memory and disk is too little.
    pub thresholds: Thresholds,
    /// Kernel settings that pods may change in addition to the safe ones.
    pub unsafe_sysctls: Vec<String>,
    /// Container engine.
    pub runtime: Arc<dyn Runtime>,
    /// Pod network.
    pub network: Arc<dyn PodNetwork>,
    /// Time.
    pub clock: SharedClock,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// Folder for volumes.
    pub data_dir: PathBuf,
    /// Assigned objects.
    pub mirror: Mirror,
    /// Updates for the server.
    pub outbox: Arc<Outbox>,
    /// Events.
    pub events: Recorder,
    /// What pods have of the node.
    pub ledger: Ledger,
    /// Whether it runs out of something.
    pub pressure: Pressure,
    /// Pods of manifests on this machine.
    pub statics: Statics,
    /// The API, for what no assignment brings.
    pub objects: Objects,
    /// Drivers of volumes.
    pub csi: Drivers,
    /// Drivers of devices.
    pub devices: devices::Drivers,
    /// Image pulls.
    pub pulls: Pulls,
    /// Images that were pulled.
    pub pulled: Pulled,
    /// The proxy for Ingresses.
    pub ingress: Ingress,
    /// Tokens of pods' ServiceAccounts.
    pub tokens: Tokens,
    /// What containers use.
    pub sampler: Sampler,
    /// Links to the logs of containers.
    pub log_links: LogLinks,
    /// Held while NetworkPolicies are evaluated and applied, so that an older result never overwrites a newer one.
    pub isolating: tokio::sync::Mutex<()>,
    /// Cluster's settings.
    pub settings: Mutex<ClusterSettings>,
    /// Whether the machine is going down.
    pub is_halting: watch::Sender<bool>,
    /// Why pods cannot be connected to the network; `None` if they can, or if that is unknown.
    pub network_trouble: watch::Sender<Option<String>>,
    /// Whether pods' files are written. Hollow nodes, which only simulate pods, write none.
    pub writes_files: bool,
}

impl Node {
    /// The pods that should run here, by uid: those that the control plane has assigned, and static ones.
    pub fn pods(&self) -> BTreeMap<String, Arc<Pod>> {
        let mut pods = self.mirror.pods();
        pods.retain(|_, pod| !is_mirror(pod));
        pods.extend(self.statics.pods());
        pods
    }

    /// Whether the cluster has addresses of IPv6 as well.
    pub fn has_both_families(&self) -> bool {
        self.settings.lock().cluster_cidr.contains(',')
    }

    /// Its address in IPv6 where the cluster has both families.
    pub fn second_ip(&self) -> Option<Ipv6Addr> {
        self.second_ip.filter(|_| self.has_both_families())
    }

    /// Notes whether pods can be connected.
    pub fn note_network(&self, error: Option<&kontiki_network::Error>) {
        let trouble = error.map(|error| {
            let kubelets = "container runtime network not ready: NetworkReady=false";
            format!("{kubelets} reason:NetworkPluginNotReady message:{error}")
        });
        self.network_trouble.send_if_modified(|known| {
            let is_news = *known != trouble;
            *known = trouble;
            is_news
        });
    }

    /// Isolates pods by the policies of now.
    pub async fn isolate(&self) -> kontiki_network::Result<()> {
        let _turn = self.isolating.lock().await;
        let policies = services::policies(&self.mirror);
        self.network.apply_policies(policies).await
    }

    /// Labels by which this node's containers are found.
    pub fn own_labels(&self) -> Vec<(&'static str, String)> {
        vec![
            (labels::CLUSTER, self.cluster_id.clone()),
            (labels::NODE, self.name.clone()),
        ]
    }

    /// Labels by which the containers of one pod are found.
    pub fn pod_labels(&self, uid: &str) -> Vec<(&'static str, String)> {
        let mut wanted = self.own_labels();
        wanted.push((labels::POD_UID, uid.to_owned()));
        wanted
    }

    /// Whether a container of an assigned pod has a terminal.
    pub fn has_tty(&self, pod_uid: &str, container: &str) -> bool {
        let pods = self.mirror.pods();
        let spec = pods.get(pod_uid).and_then(|pod| pod.spec.as_ref());
        spec.is_some_and(|spec| {
            let ephemeral = spec.ephemeral_containers.iter().flatten();
            let init = spec.init_containers.iter().flatten();
            let mut all = spec.containers.iter().chain(init);
            all.any(|it| it.name == container && it.tty == Some(true))
                || ephemeral
                    .clone()
                    .any(|it| it.name == container && it.tty == Some(true))
        })
    }

    /// The folder of a pod's volumes and files.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    /// Now, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}
