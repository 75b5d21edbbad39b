//! Three machines with a replica, a node and a pod of the application each, and a client outside.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kontiki_tests::{eventually, eventually_within, kontiki_binary, run_checked};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::load::Load;
use super::requests::{Target, Work};
use crate::chaos::clients::random_client;
use crate::chaos::machine::{Machine, NETWORK};
use crate::chaos::node::Node;
use crate::chaos::pods::{create_object, send};
use crate::chaos::replicas::Replicas;
use crate::chaos::switch::{CLIENT_SLOT, POOL_SLOTS};

pub const MACHINES: usize = 3;
/// The shortest that the settings allow.
pub const GRACE_PERIOD: Duration = Duration::from_secs(15);
/// The names of the targets, and of their objects.
pub const INGRESS: &str = "ingress";
pub const LOAD_BALANCER: &str = "load-balancer";
pub const LOCAL: &str = "load-balancer-local";

const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
/// The Service behind the Ingress. The pods resolve its name.
const BACKEND: &str = "app";
/// Short, because the replica may be gone.
const API_TIMEOUT: Duration = Duration::from_secs(2);
/// A container that has been restarted before waits for its backoff.
const POD_TIMEOUT: Duration = Duration::from_secs(120);

/// `nodes[i]` runs on the machine of `replicas.all[i]`. The nodes are dropped first.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub client: Machine,
    pub replicas: Replicas,
    /// The binary for the agents' next start.
    pub agent_binary: PathBuf,
    pub targets: Vec<Target>,
    /// What the pods ask DNS; `None` until the application is deployed.
    query: Option<Work>,
    /// The network namespace of each node's pod.
    pod_networks: Vec<PathBuf>,
}

impl Cluster {
    /// Returns once every pod gets requests, and none fails.
    pub async fn start() -> Self {
        let agent_binary = kontiki_binary();
        let mut replicas = Replicas::bootstrap(kontiki_binary()).await;
        while replicas.all.len() < MACHINES {
            replicas.join().await;
        }
        let mut nodes = Vec::new();
        for (idx, replica) in replicas.all.iter().enumerate() {
            let name = format!("node-{}", idx + 1);
            let node =
                Node::start_on(replica.machine.nest(), &name, &replicas, &agent_binary).await;
            node.wait_for_session().await;
            nodes.push(node);
        }
        let mut cluster = Self {
            nodes,
            client: Machine::boot(&NETWORK, &replicas.switch, CLIENT_SLOT),
            replicas,
            agent_binary,
            targets: Vec::new(),
            query: None,
            pod_networks: Vec::new(),
        };
        cluster.deploy().await;
        cluster.settle().await;
        cluster.find_pod_networks().await;
        cluster.find_targets().await;
        let load = cluster.short_requests("the start", None);
        for idx in 0..MACHINES {
            cluster.wait_for_traffic_to(idx, &load).await;
        }
        load.wait_for_success().await;
        cluster
    }

    fn pool(&self) -> [Ipv4Addr; 2] {
        POOL_SLOTS.map(|slot| self.replicas.switch.address(slot))
    }

    async fn deploy(&self) {
        let [first, last] = self.pool();
        let settings = json!({
            "metadata": { "name": kontiki_settings::NAME },
            "data": {
                "address-pool": format!("{first}-{last}"),
                "node-monitor-grace-period": format!("{}s", GRACE_PERIOD.as_secs()),
            },
        });
        let config_maps = format!("/api/v1/namespaces/{}/configmaps", kontiki_settings::NAMESPACE);
        let local = json!({ "type": "LoadBalancer", "externalTrafficPolicy": "Local" });
        let objects = [
            (config_maps.as_str(), settings),
            (SERVICES, service(BACKEND, json!({}))),
            (SERVICES, service(LOAD_BALANCER, json!({ "type": "LoadBalancer" }))),
            (SERVICES, service(LOCAL, local)),
            (INGRESSES, ingress()),
        ];
        for (path, object) in objects {
            create_object(&self.replicas.shared_clients, path, &object).await;
        }
        for node in &self.nodes {
            create_object(&self.replicas.shared_clients, PODS, &pod(node)).await;
        }
    }

    /// Reads an object from any replica.
    async fn get(&self, path: &str) -> Option<Value> {
        let client = random_client(&self.replicas.shared_clients);
        timeout(API_TIMEOUT, client.get(path)).await.ok()?.ok()?.json().ok()
    }

    async fn cluster_ip(&self, path: &str) -> Ipv4Addr {
        eventually(&format!("{path} has a cluster IP"), || async {
            self.get(path).await?["spec"]["clusterIP"].as_str()?.parse().ok()
        })
        .await
    }

    async fn find_targets(&mut self) {
        let [first, last] = self.pool();
        for (collection, name) in
            [(INGRESSES, INGRESS), (SERVICES, LOAD_BALANCER), (SERVICES, LOCAL)]
        {
            let ip = eventually(&format!("{name} has an address of the pool"), || async {
                let object = self.get(&format!("{collection}/{name}")).await?;
                let ip = object["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()?;
                ip.parse::<Ipv4Addr>().ok().filter(|ip| (first..=last).contains(ip))
            })
            .await;
            self.targets.push(Target { name, ip });
        }
        let server = self.cluster_ip("/api/v1/namespaces/kube-system/services/kube-dns").await;
        self.query = Some(Work::Queries {
            server: SocketAddr::from((server, 53)),
            name: format!("{BACKEND}.default.svc.cluster.local"),
            expected: self.cluster_ip(&format!("{SERVICES}/{BACKEND}")).await,
        });
    }

    /// A pod has a new network namespace after a power loss.
    pub async fn find_pod_networks(&mut self) {
        self.pod_networks.clear();
        for node in &self.nodes {
            let process = eventually_within(POD_TIMEOUT, "the pod's container runs", || async {
                let pod = self.get(&format!("{PODS}/{}", pod_name(node))).await?;
                let id = pod["status"]["containerStatuses"][0]["containerID"].as_str()?;
                node.process_of(id.strip_prefix("docker://")?)
            })
            .await;
            self.pod_networks.push(process.join("ns/net"));
        }
    }

    /// Takes a node's pod out of the Services, or puts it back.
    pub async fn set_pod_selected(&self, idx: usize, is_selected: bool) {
        let path = format!("{PODS}/{}", pod_name(&self.nodes[idx]));
        eventually(&format!("the label of {path} is set"), || async {
            let mut pod = self.get(&path).await?;
            pod["metadata"]["labels"]["app"] = if is_selected { BACKEND } else { "spare" }.into();
            let code = send(&self.replicas.shared_clients, "PUT", &path, pod.to_string().into());
            (code.await? == 200).then_some(())
        })
        .await;
    }

    async fn ready_condition(&self, path: &str) -> Option<Value> {
        let object = self.get(path).await?;
        object["status"]["conditions"].as_array()?.iter().find(|it| it["type"] == "Ready").cloned()
    }

    /// Waits until all replicas, nodes and pods are ready.
    pub async fn settle(&self) {
        self.replicas.ready().await;
        for node in &self.nodes {
            node.wait_for_session().await;
            for path in [node_path(node), format!("{PODS}/{}", pod_name(node))] {
                eventually_within(POD_TIMEOUT, &format!("{path} is ready"), || async {
                    self.ready_condition(&path).await.filter(|it| it["status"] == "True")
                })
                .await;
            }
        }
    }

    /// Waits until the replicas have noticed that a node is silent, and returns their reason.
    pub async fn wait_until_lost(&self, idx: usize) -> Value {
        let path = node_path(&self.nodes[idx]);
        eventually(&format!("the state of {path} is unknown"), || async {
            let ready = self.ready_condition(&path).await?;
            (ready["status"] == "Unknown").then(|| ready["reason"].clone())
        })
        .await
    }

    /// The index of the only machine that has a target's address.
    pub async fn holder(&self, name: &str) -> usize {
        let ip = self.targets.iter().find(|target| target.name == name).unwrap().ip;
        eventually(&format!("exactly one machine holds {ip}, the address of {name}"), || async {
            let holders: Vec<_> = (0..MACHINES)
                .filter(|idx| self.replicas.all[*idx].machine.has_address(ip))
                .collect();
            (holders.len() == 1).then(|| holders[0])
        })
        .await
    }

    /// Says which machines have the leader and the addresses.
    pub async fn describe(&self) -> String {
        let mut parts =
            vec![format!("leader on {}", self.nodes[self.replicas.leader().await].name)];
        for Target { name, ip } in &self.targets {
            parts.push(format!("{name} ({ip}) on {}", self.nodes[self.holder(name).await].name));
        }
        parts.join(", ")
    }

    /// Alternates between the binary under test and a copy, which an agent takes for another build.
    pub fn switch_agent_binary(&mut self) {
        let copy = self.replicas.dir().join("kontiki-copy");
        if !copy.exists() {
            // By another process: a file cannot be run while a child has inherited its writer.
            run_checked(Command::new("cp").arg(kontiki_binary()).arg(&copy));
        }
        self.agent_binary = if self.agent_binary == copy { kontiki_binary() } else { copy };
    }

    pub async fn power_on(&mut self, idx: usize) {
        let replica = &mut self.replicas.all[idx];
        let node = &mut self.nodes[idx];
        replica.reboot();
        node.power_on(replica.machine.nest()).await;
        node.replace_agent(&self.agent_binary);
    }

    /// Starts requests on new connections to each target, and queries from each pod that has power.
    pub fn short_requests(&self, name: &str, powered_off: Option<usize>) -> Load {
        let mut load = Load::new(name);
        for target in &self.targets {
            load.add(target.name, &self.client.network(), Work::NewConnections(*target));
        }
        for idx in (0..MACHINES).filter(|idx| Some(*idx) != powered_off) {
            let name = format!("DNS on {}", self.nodes[idx].name);
            load.add(&name, &self.pod_networks[idx], self.query.clone().unwrap());
        }
        load
    }

    /// Starts `short_requests` and connections that stay open, and waits until all succeed.
    pub async fn start_load(&self, name: &str, powered_off: Option<usize>) -> Load {
        let mut load = self.short_requests(name, powered_off);
        let network = self.client.network();
        for target in &self.targets {
            load.add(&format!("keep-alive to {}", target.name), &network, Work::KeepAlive(*target));
            if target.name == INGRESS {
                load.add("long response", &network, Work::LongResponse(*target));
            }
        }
        load.begin().await;
        load
    }

    /// Waits until a node's pod responds through the targets that use all pods.
    pub async fn wait_for_traffic_to(&self, idx: usize, load: &Load) {
        for target in [INGRESS, LOAD_BALANCER] {
            load.wait_for_response(target, &pod_name(&self.nodes[idx])).await;
        }
    }
}

fn node_path(node: &Node) -> String {
    format!("/api/v1/nodes/{}", node.name)
}

fn pod_name(node: &Node) -> String {
    format!("app-on-{}", node.name)
}

fn pod(node: &Node) -> Value {
    let probe = json!({
        "httpGet": { "path": "/healthz", "port": 8080 },
        "periodSeconds": 1,
        "timeoutSeconds": 10,
    });
    let container =
        json!({ "name": "main", "image": "kontiki-sample:v1", "readinessProbe": probe });
    json!({
        "metadata": { "name": pod_name(node), "labels": { "app": BACKEND } },
        "spec": { "nodeName": node.name, "containers": [container] },
    })
}

fn service(name: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({ "app": BACKEND });
    spec["ports"] = json!([{ "port": 80, "targetPort": 8080 }]);
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// It has a host, so that the proxy cannot answer in place of a LoadBalancer Service.
fn ingress() -> Value {
    let backend = json!({ "service": { "name": BACKEND, "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    json!({
        "metadata": { "name": INGRESS },
        "spec": { "rules": [{ "host": Target::host(INGRESS), "http": { "paths": paths } }] },
    })
}
