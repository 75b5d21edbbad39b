//! The reference CNI plugins: chained to the built-in pod network, and in place of it.

use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use crate::busybox::{IMAGE, load_busybox, page_at, run_in};
use crate::workload::{get, node_port};

/// Where the package `containernetworking-plugins` installs them.
const PLUGIN_DIR: &str = "/usr/lib/cni";
/// The plugins create this bridge, but never remove it.
const BRIDGE: &str = "cni-kontiki";
const HOST_PORT: u16 = 31972;

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata:
  name: web
  labels: {app: web}
  annotations: {kubernetes.io/ingress-bandwidth: 123M}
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

/// Restarts the cluster's node with a list of the test's own, because the machine's list is shared
/// with the clusters of other tests. Returns the list's path.
async fn use_list(cluster: &LocalCluster, plugins: Value) -> PathBuf {
    let [config_dir, bin_dir] = ["net.d", "bin"].map(|name| cluster.scratch().join(name));
    std::fs::create_dir(&config_dir).unwrap();
    std::fs::create_dir(&bin_dir).unwrap();
    for name in ["bandwidth", "bridge", "host-local", "portmap", "tuning"] {
        symlink(Path::new(PLUGIN_DIR).join(name), bin_dir.join(name)).unwrap();
    }
    let list = config_dir.join("10-test.conflist");
    write_list(&list, plugins);
    // A cleanup also ends the node's own containerd, which has been given the directories.
    cluster.process("node-1").stop().await.unwrap();
    let config = cluster.layout.config("node-1");
    cluster.run_ok(&["agent", "--cleanup", "--config", config.to_str().unwrap()]);
    let mut node: kontiki_config::AgentConfig = kontiki_config::load(&config).unwrap();
    (node.cni_config_dir, node.cni_bin_dir) = (Some(config_dir), bin_dir);
    kontiki_config::save(&config, &node).unwrap();
    cluster.start_node("node-1");
    list
}

fn write_list(path: &Path, plugins: Value) {
    let list = json!({"cniVersion": "1.0.0", "name": network(), "plugins": plugins});
    let new = path.with_extension("new");
    std::fs::write(&new, list.to_string()).unwrap();
    std::fs::rename(new, path).unwrap();
}

/// The reference plugins for a network in the node's pod CIDR.
async fn bridge_plugins(cluster: &LocalCluster) -> Value {
    let kubectl = cluster.kubectl();
    let subnet = eventually("the node has a pod CIDR", || async {
        let node = kubectl.json(&["get", "node", "node-1"]).await.ok()?;
        Some(node["spec"]["podCIDR"].as_str()?.to_owned())
    })
    .await;
    json!([
        {
            "type": "bridge", "bridge": BRIDGE, "isGateway": true, "ipMasq": true, "hairpinMode": true,
            "ipam": {
                "type": "host-local", "dataDir": cluster.scratch().join("leases"),
                "ranges": [[{"subnet": subnet}]], "routes": [{"dst": "0.0.0.0/0"}],
            },
        },
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ])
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

/// Starts the pods, and checks that their addresses, Service, DNS and host port work. Returns the
/// address of `web`.
async fn run_pods(kubectl: &Kubectl) -> String {
    kubectl.apply(&PODS.replace("IMAGE", IMAGE)).await.unwrap();
    for pod in ["pod/web", "pod/client"] {
        let wait = ["wait", "--for=condition=Ready", pod, "--timeout=60s"];
        kubectl.run(&wait).await.unwrap();
    }
    let web = kubectl.json(&["get", "pod", "web"]).await.unwrap();
    let pod_ip = web["status"]["podIP"].as_str().unwrap();
    let service = kubectl.json(&["get", "service", "web"]).await.unwrap();
    let service_ip = service["spec"]["clusterIP"].as_str().unwrap();
    for (pod, address, port) in
        [("client", pod_ip, 8080), ("client", service_ip, 80), ("web", service_ip, 80)]
    {
        eventually(&format!("{pod} gets a page of {address}"), || async {
            let page = page_at(kubectl, pod, address, port).await?;
            (page == "web").then_some(())
        })
        .await;
    }
    for address in [node_port(HOST_PORT), format!("127.0.0.1:{HOST_PORT}")] {
        let page = eventually(&address, || get(&address)).await;
        assert_eq!(page, "web\n", "{address}");
    }
    eventually("the Service's name resolves", || async {
        let lookup = ["nslookup", "-type=a", "web.default.svc.cluster.local"];
        run_in(kubectl, "client", &lookup).await?.contains(service_ip).then_some(())
    })
    .await;
    pod_ip.to_owned()
}

async fn delete_pods(cluster: &LocalCluster) {
    cluster.kubectl().run(&["delete", "pod", "web", "client"]).await.unwrap();
    eventually("no trace is left", || async { leftovers(cluster).is_empty().then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cni_plugins_connect_pods_and_clean_up() {
    load_busybox();
    let _bridge = Bridge::new();
    let cluster = LocalCluster::up(1, 1);
    use_list(&cluster, bridge_plugins(&cluster).await).await;
    let pod_ip = run_pods(&cluster.kubectl()).await;
    assert!(leftovers(&cluster).contains(&pod_ip));
    delete_pods(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chained_plugins_take_effect_on_the_built_in_network() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let plugins = json!([
        {"type": "kontiki"},
        {"type": "tuning", "sysctl": {"net.core.somaxconn": "77"}},
        {"type": "bandwidth", "capabilities": {"bandwidth": true}},
    ]);
    use_list(&cluster, plugins).await;
    run_pods(&kubectl).await;
    let setting = run_in(&kubectl, "web", &["cat", "/proc/sys/net/core/somaxconn"]).await;
    assert_eq!(setting.unwrap().trim(), "77");
    let queues = output("tc", &["qdisc"]);
    let is_limited = |line: &str| line.contains("dev ktp") && line.contains("rate 123Mbit");
    assert!(queues.lines().any(is_limited), "{queues}");
    delete_pods(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_pod_network_waits_for_another_one() {
    load_busybox();
    let _bridge = Bridge::new();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let list = use_list(&cluster, json!([{"type": "kontiki"}])).await;
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": {"disable": "pod-network"},
        "metadata": {"name": "kontiki-settings", "namespace": "kube-system"},
    });
    kubectl.apply(&settings.to_string()).await.unwrap();
    eventually("the node reports the missing plugin", || async {
        let node = kubectl.json(&["get", "node", "node-1"]).await.ok()?;
        let conditions = node["status"]["conditions"].as_array()?;
        let ready = conditions.iter().find(|it| it["type"] == "Ready")?;
        ready["message"].as_str()?.contains("cni plugin not initialized").then_some(())
    })
    .await;
    let installer = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "installer"},
        "spec": {
            "hostNetwork": true, "nodeName": "node-1", "terminationGracePeriodSeconds": 0,
            "containers": [
                {"name": "main", "image": IMAGE, "command": ["/bin/busybox", "sleep", "3600"]},
            ],
        },
    });
    kubectl.apply(&installer.to_string()).await.unwrap();
    let is_running = "--for=jsonpath={.status.phase}=Running";
    kubectl.run(&["wait", is_running, "pod/installer", "--timeout=60s"]).await.unwrap();

    write_list(&list, bridge_plugins(&cluster).await);
    let pod_ip = run_pods(&kubectl).await;
    assert!(leftovers(&cluster).contains(&pod_ip));
    delete_pods(&cluster).await;
}
