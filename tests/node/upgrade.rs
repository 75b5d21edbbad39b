//! `kontiki upgrade` of three replicas and three nodes, first with a binary that does not start,
//! while pods are in use.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::{NewBinary, eventually};

use crate::busybox::{IMAGE, load_busybox};
use crate::load::Load;
use crate::workload::{containers, get_within, manifest, node_port, wait_ready};

const NODE_PORT: u16 = 31095;
const HOST_PORT: u16 = 18095;
const PACE: Duration = Duration::from_millis(25);
/// Requests wait while an agent restarts, which takes long on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const PROCESSES: [&str; 6] = ["server-1", "server-2", "server-3", "node-1", "node-2", "node-3"];

/// An Ingress, a pod with a host port, and on each node a client that resolves the Service's name
/// and calls its address.
fn others(service_ip: &str) -> String {
    let client = format!(
        "b=/bin/busybox; while true; do \
         $b nslookup -type=a -retry=1 -timeout=60 web.default.svc.cluster.local | $b grep -q {service_ip} || echo failed: DNS; \
         $b wget -q -O /dev/null http://{service_ip}/ || echo failed: Service; echo sent; $b usleep 50000; done"
    );
    format!(
        "apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: web}}
spec: {{defaultBackend: {{service: {{name: web, port: {{number: 80}}}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: on-port}}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers: [{{name: web, image: 'kontiki-sample:v1', ports: [{{containerPort: 8080, hostPort: {HOST_PORT}}}]}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: client}}
spec:
  selector: {{matchLabels: {{app: client}}}}
  template:
    metadata: {{labels: {{app: client}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{{name: main, image: {IMAGE}, command: [/bin/busybox, sh, -c, '{client}']}}]
"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_fails_no_request_and_restarts_no_pod() {
    load_busybox();
    let new = NewBinary::create();
    let cluster = new.cluster(3, 3);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest("web", 3, NODE_PORT)).await.unwrap();
    wait_ready(&kubectl, "web", 3).await;
    let service = kubectl.json(&["get", "service", "web"]).await.unwrap();
    kubectl.apply(&others(service["spec"]["clusterIP"].as_str().unwrap())).await.unwrap();
    let addresses = [
        node_port(NODE_PORT),
        node_port(HOST_PORT),
        format!("127.0.0.1:{NODE_PORT}"),
        format!("127.0.0.1:{}", cluster.settings().ingress_ports.0),
    ];
    for address in &addresses {
        eventually(address, || get_within(REQUEST_TIMEOUT, address)).await;
    }
    kubectl.run(&["rollout", "status", "daemonset/client", "--timeout=120s"]).await.unwrap();
    // The number of the clients' rounds, and their failures.
    let clients = async || {
        let logs =
            kubectl.run(&["logs", "-l", "app=client", "--tail=-1", "--prefix"]).await.ok()?;
        let failures: Vec<String> =
            logs.lines().filter(|it| it.contains("failed")).map(Into::into).collect();
        Some((logs.matches("sent").count(), failures))
    };
    let (n_rounds, early_failures) = eventually("the clients' logs can be read", clients).await;
    let before = containers(&cluster).await;

    let loads = addresses.map(|address| {
        let load = Arc::new(Load::default());
        let counters = Arc::clone(&load);
        let client = spawn(TaskKind::Command, async move {
            let mut tick = tokio::time::interval(PACE);
            while counters.next_tick(&mut tick).await {
                counters.count(get_within(REQUEST_TIMEOUT, &address).await.is_some());
            }
            address
        });
        (load, client)
    });

    new.sabotage("agent trial crash");
    let leader = cluster.leader().await;
    let output = new.fail_to_upgrade(&cluster, &["--no-rollback", "--timeout", "120"]);
    assert!(output.contains("node/node-1 is back on its previous binary"), "{output}");
    assert_eq!(
        PROCESSES.map(|name| new.runs_as(&cluster, name)),
        [true, true, true, false, false, false]
    );
    let first = output.lines().find(|line| line.contains("1 of 6")).unwrap();
    assert!(!first.contains(&format!("server-{leader}")), "{output}");

    new.sabotage("");
    let output = new.upgrade(&cluster, &["--timeout", "120"]);
    assert!(output.contains("3 of 3"), "{output}");
    assert!(PROCESSES.iter().all(|name| new.runs_as(&cluster, name)));

    for (load, client) in loads {
        load.wait_for_requests().await;
        load.stop();
        load.assert_no_failures(&client.await.unwrap());
    }
    let failures = eventually("the client pods have sent more requests", || async {
        let (n_rounds_after, failures) = clients().await?;
        (n_rounds_after > n_rounds + 10).then_some(failures)
    })
    .await;
    assert_eq!(failures, early_failures);
    assert_eq!(containers(&cluster).await, before);
}
