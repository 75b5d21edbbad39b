//! The real kube-proxy in place of the built-in Services.

use std::path::PathBuf;
use std::process::Command;

use kontiki_tests::{KillOnDrop, Kubectl, LocalCluster, eventually, run_checked};

use crate::workload::{get, node_port, wait_ready};

const NODE_PORT: u16 = 31090;
const HEALTH_CHECK_PORT: u16 = 31091;

const OBJECTS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, image: 'kontiki-sample:v1'}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  loadBalancerClass: example.com/other
  externalTrafficPolicy: Local
  healthCheckNodePort: 31091
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 31090}]
";

const SETTINGS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: kontiki-settings, namespace: kube-system}
data: {disable: services}
";

fn start_kube_proxy(cluster: &LocalCluster) -> KillOnDrop {
    assert!(std::env::var_os("KONTIKI_ISOLATED").is_some(), "run this through scripts/isolate");
    let dir = std::env::var_os("KONTIKI_KUBERNETES")
        .expect("KONTIKI_KUBERNETES names the directory of kube-proxy; scripts/test sets it");
    let child = Command::new(PathBuf::from(dir).join("kube-proxy"))
        .arg("--kubeconfig")
        .arg(cluster.kubeconfig())
        .args(["--hostname-override=node-1", "--proxy-mode=iptables"])
        // The limits of connection tracking belong to the whole machine.
        .args(["--conntrack-max-per-core=0", "--oom-score-adj=0"])
        .spawn();
    KillOnDrop(child.unwrap())
}

/// Resolves the Service's name at the cluster's DNS address, as a `hostNetwork` pod does, and
/// fetches its page from within a pod.
async fn page_by_name(kubectl: &Kubectl) -> Option<String> {
    let dns = kubectl.json(&["get", "service", "-n", "kube-system", "kube-dns"]).await.ok()?;
    let lookup = ["nslookup", "-type=a", "web.default.svc.cluster.local"];
    let server = dns["spec"]["clusterIP"].as_str()?;
    let found = Command::new("/bin/busybox").args(lookup).arg(server).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let (_, answer) = found.split_once("Name:")?;
    let address = format!("{}:80", answer.lines().find_map(|it| it.strip_prefix("Address: "))?);
    kubectl.run(&["exec", "deployment/web", "--", "/kontiki-sample", "--get", &address]).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn kube_proxy_serves_services_while_dns_still_works() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(OBJECTS).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    let service = node_port(NODE_PORT);
    let health_check = node_port(HEALTH_CHECK_PORT);
    eventually("the built-in rules serve the Service", || get(&service)).await;

    kubectl.apply(SETTINGS).await.unwrap();
    for address in [&service, &health_check] {
        let is_closed = || async { get(address).await.is_none().then_some(()) };
        eventually("the built-in implementation lets go of the port", is_closed).await;
    }
    let _proxy = start_kube_proxy(&cluster);
    eventually("kube-proxy serves the NodePort", || get(&service)).await;
    eventually("kube-proxy serves the health check", || get(&health_check)).await;
    let page = eventually("a pod reaches the Service by name", || page_by_name(&kubectl)).await;
    assert!(page.contains("web-"), "{page}");
    eventually("kube-proxy leaves the DNS address alone", || async {
        let rules = run_checked(&mut Command::new("iptables-save"));
        (rules.contains("default/web") && !rules.contains("kube-dns")).then_some(())
    })
    .await;
}
