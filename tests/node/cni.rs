//! CNI plugins in place of the built-in pod network: Debian's `bridge`, `host-local` and `portmap`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use kontiki_config::AgentConfig;
use kontiki_tests::{LocalCluster, eventually};
use serde_json::json;

use crate::busybox::{IMAGE, load_busybox, page_at};
use crate::workload::{get, node_port};

/// Where the package `containernetworking-plugins` installs them.
const PLUGIN_DIR: &str = "/usr/lib/cni";
/// The plugins create this bridge, but never remove it.
const BRIDGE: &str = "cni-kontiki";
const HOST_PORT: u16 = 31972;

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: IMAGE
    command: [/bin/busybox, sh, -c, 'echo web > /index.html; exec /bin/busybox httpd -f -p 8080']
    ports: [{containerPort: 8080, hostPort: 31972}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: IMAGE, command: [/bin/busybox, sleep, '3600']}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

fn output(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Removes the plugins' bridge on drop.
struct Bridge;

impl Bridge {
    fn new() -> Self {
        // A killed test may have left it behind.
        output("ip", &["link", "delete", BRIDGE]);
        Self
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        output("ip", &["link", "delete", BRIDGE]);
    }
}

/// A unique network name, by which its iptables rules are found.
fn network() -> String {
    format!("kontiki-test-{}", std::process::id())
}

/// Restarts the cluster's node with a CNI configuration for its pod CIDR.
async fn use_plugins(cluster: &LocalCluster) {
    let kubectl = cluster.kubectl();
    let subnet = eventually("the node has a pod CIDR", || async {
        let node = kubectl.json(&["get", "node", "node-1"]).await.ok()?;
        Some(node["spec"]["podCIDR"].as_str()?.to_owned())
    })
    .await;
    let list = json!({"cniVersion": "1.0.0", "name": network(), "plugins": [
        {
            "type": "bridge", "bridge": BRIDGE, "isGateway": true, "ipMasq": true, "hairpinMode": true,
            "ipam": {
                "type": "host-local", "dataDir": cluster.scratch().join("leases"),
                "ranges": [[{"subnet": subnet}]], "routes": [{"dst": "0.0.0.0/0"}],
            },
        },
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ]});
    let dir = cluster.scratch().join("net.d");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("10-test.conflist"), list.to_string()).unwrap();
    let path = cluster.layout.config("node-1");
    let mut node: AgentConfig = kontiki_config::load(&path).unwrap();
    node.cni_config_dir = Some(dir);
    node.cni_bin_dir = PLUGIN_DIR.into();
    kontiki_config::save(&path, &node).unwrap();
    cluster.process("node-1").stop().await.unwrap();
    // Remove the built-in network, which uses the same addresses.
    cluster.run_ok(&["agent", "--cleanup", "--config", path.to_str().unwrap()]);
    cluster.start_node("node-1");
}

/// The IP leases, links and iptables rules that the plugins created for pods, and the agent's CNI
/// state files.
fn leftovers(cluster: &LocalCluster) -> Vec<String> {
    let names = |dir: PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
    };
    let leases = names(cluster.scratch().join("leases").join(network()));
    let leases = leases.filter(|name| name.parse::<IpAddr>().is_ok());
    let links = output("ip", &["-o", "link", "show", "master", BRIDGE]);
    let rules = output("iptables-save", &[]);
    let rules = rules.lines().filter(|rule| rule.contains(&network()));
    let state = names(cluster.layout.data("node-1").join("cni"));
    let links = links.lines().map(str::to_owned);
    let rules = rules.map(str::to_owned);
    leases.chain(links).chain(rules).chain(state).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn cni_plugins_connect_pods_and_clean_up() {
    load_busybox();
    let _bridge = Bridge::new();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    use_plugins(&cluster).await;
    kubectl.apply(&PODS.replace("IMAGE", IMAGE)).await.unwrap();
    for pod in ["pod/web", "pod/client"] {
        let wait = ["wait", "--for=condition=Ready", pod, "--timeout=60s"];
        kubectl.run(&wait).await.unwrap();
    }
    let web = kubectl.json(&["get", "pod", "web"]).await.unwrap();
    let pod_ip = web["status"]["podIP"].as_str().unwrap();
    assert!(leftovers(&cluster).iter().any(|leftover| leftover == pod_ip));
    let service = kubectl.json(&["get", "service", "web"]).await.unwrap();
    let service_ip = service["spec"]["clusterIP"].as_str().unwrap();
    for (pod, address, port) in
        [("client", pod_ip, 8080), ("client", service_ip, 80), ("web", service_ip, 80)]
    {
        eventually(&format!("{pod} gets a page of {address}"), || async {
            let page = page_at(&kubectl, pod, address, port).await?;
            (page == "web").then_some(())
        })
        .await;
    }
    for address in [node_port(HOST_PORT), format!("127.0.0.1:{HOST_PORT}")] {
        let page = eventually(&address, || get(&address)).await;
        assert_eq!(page, "web\n", "{address}");
    }

    let delete = ["delete", "pod", "web", "client"];
    kubectl.run(&delete).await.unwrap();
    eventually("no trace is left", || async { leftovers(&cluster).is_empty().then_some(()) }).await;
}
