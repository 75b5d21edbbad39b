//! A local cluster on a laptop: volumes that its nodes share, and ports that `lan-access` closes.

use std::io::Read as _;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use kontiki_tests::{KillOnDrop, Kubectl, LocalCluster, eventually, run_checked};
use serde_json::json;

use crate::ingress::get;
use crate::workload::{manifest, wait_ready};

/// The address of the node, which `scripts/isolate` assigns.
const NODE_IP: &str = "198.19.0.2";
const NODE_PORT: u16 = 31_096;
const CLASS: &str = "/apis/storage.k8s.io/v1/storageclasses/standard";
const OPEN: &str = "are open to your network";

/// A network namespace at the other end of the node's link.
struct Neighbour(KillOnDrop);

impl Neighbour {
    fn plug_in() -> Self {
        let mut holder = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "unshare", "--net"])
            .args(["sh", "-c", "echo; exec sleep infinity"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = holder.id().to_string();
        run_checked(Command::new("ip").args(["link", "set", "unplugged", "netns", &pid]));
        let neighbour = Self(KillOnDrop(holder));
        assert!(neighbour.succeeds(&format!(
            "ip address add 198.19.0.1/24 dev unplugged; ip link set unplugged up
            ip route add default via {NODE_IP}"
        )));
        neighbour
    }

    fn succeeds(&self, script: &str) -> bool {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.0.0.id().to_string(), "bash", "-ec", script]);
        command.output().unwrap().status.success()
    }

    fn reaches(&self, (ip, port): &(String, u16)) -> bool {
        self.succeeds(&format!("timeout 1 bash -c 'exec 3<>/dev/tcp/{ip}/{port}'"))
    }
}

/// Waits until the sample answers at localhost, and returns the addresses that the cluster serves.
async fn served_addresses(cluster: &LocalCluster) -> Vec<(String, u16)> {
    let kubectl = cluster.kubectl();
    let settings = cluster.settings();
    for port in [NODE_PORT, settings.ingress_ports.0] {
        eventually("the sample answers at localhost", || async {
            let response = get((Ipv4Addr::LOCALHOST, port).into(), "/ HTTP/1.1\r\nHost: web").await;
            response.filter(|it| it.starts_with("HTTP/1.1 200"))
        })
        .await;
    }
    let node = kubectl.api_get("/api/v1/nodes/node-1").await.unwrap();
    let kubelet = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().unwrap();
    let pod_ip = ["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].status.podIP}"];
    let of_node = [NODE_PORT, settings.ingress_ports.0, u16::try_from(kubelet).unwrap()];
    let mut addresses = of_node.map(|port| (NODE_IP.to_owned(), port)).to_vec();
    addresses.push((kubectl.run(&pod_ip).await.unwrap().trim().to_owned(), 8080));
    addresses.push(("172.17.0.1".to_owned(), settings.port));
    addresses
}

async fn share_a_claim(kubectl: &Kubectl) {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "shared"},
        "spec": {"storageClassName": "standard", "accessModes": ["ReadWriteMany"],
            "resources": {"requests": {"storage": "1Gi"}}}});
    kubectl.apply(&claim.to_string()).await.unwrap();
    for node in ["node-1", "node-2"] {
        // The node creates the subPath, which shows the directory that it has mounted.
        let mount = json!({"name": "data", "mountPath": "/data", "subPath": node});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node},
            "spec": {"nodeSelector": {"kubernetes.io/hostname": node},
                "containers": [{"name": "web", "image": "kontiki-sample:v1", "volumeMounts": [mount]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shared"}}]}});
        kubectl.apply(&pod.to_string()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_a_volume_and_one_key_closes_their_ports() {
    assert!(std::env::var_os("KONTIKI_ISOLATED").is_some(), "run this with scripts/isolate");
    let neighbour = Neighbour::plug_in();
    let cluster = LocalCluster::up(1, 2);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest("web", 1, NODE_PORT)).await.unwrap();
    kubectl.run(&["create", "ingress", "web", "--rule=web/*=web:80"]).await.unwrap();
    share_a_claim(&kubectl).await;
    eventually("both nodes use one directory", || async {
        let volumes = ["node-1", "node-2"].map(|it| cluster.layout.data(it).join("local-volumes"));
        let mut dirs = volumes.iter().flat_map(std::fs::read_dir).flatten().flatten();
        dirs.find(|dir| ["node-1", "node-2"].iter().all(|it| dir.path().join(it).is_dir()))
    })
    .await;

    wait_ready(&kubectl, "web", 1).await;
    for address in served_addresses(&cluster).await {
        eventually(&format!("{address:?} is open"), || async {
            neighbour.reaches(&address).then_some(())
        })
        .await;
    }
    assert!(cluster.run_ok(&["up", "--detach"]).contains(OPEN));

    kubectl.run(&["delete", "storageclass", "standard"]).await.unwrap();
    std::fs::write(cluster.layout.config_file(), "[agent]\nlan-access = false").unwrap();
    let printed = cluster.run_ok(&["up", "--detach"]);
    assert!(printed.contains("config of node-1, node-2 has changed"), "{printed}");
    cluster.run_ok(&["down", "--now"]);
    let printed = cluster.run_ok(&["up", "--detach"]);
    assert!(!printed.contains(OPEN) && !printed.contains("has changed"), "{printed}");
    assert!(kubectl.api_get(CLASS).await.is_err(), "the deleted class is back");
    for address in served_addresses(&cluster).await {
        eventually(&format!("{address:?} is closed"), || async {
            (!neighbour.reaches(&address)).then_some(())
        })
        .await;
    }
    let program = std::net::TcpListener::bind((NODE_IP, 0)).unwrap();
    let port = program.local_addr().unwrap().port();
    assert!(neighbour.reaches(&(NODE_IP.to_owned(), port)), "another program's port is closed");
}
