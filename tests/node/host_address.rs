//! A local cluster on a machine whose address changes.

use std::process::Command;

use kontiki_tests::{Kubectl, LocalCluster, eventually, run_checked};
use serde_json::Value;

use crate::busybox::{IMAGE, load_busybox};

/// From the range for benchmarks (RFC 2544), which no real network uses.
const ADDRESSES: [&str; 2] = ["198.19.71.2", "198.19.72.2"];

/// An interface of this machine that leads nowhere. It is removed on drop.
struct Interface(&'static str);

impl Interface {
    fn new() -> Self {
        let name = "test-roaming";
        // A test that was killed has left it behind.
        drop(Self(name));
        ip(&format!("link add {name} up type bridge"));
        Self(name)
    }

    fn set_address(&self, address: &str) {
        ip(&format!("-4 address flush dev {}", self.0));
        ip(&format!("address add {address}/24 dev {}", self.0));
    }
}

impl Drop for Interface {
    fn drop(&mut self) {
        drop(Command::new("ip").args(["link", "del", self.0]).output());
    }
}

fn ip(arguments: &str) {
    run_checked(Command::new("ip").args(arguments.split(' ')));
}

fn manifest() -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{app: web}}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {{name: main, image: '{IMAGE}', command: [/bin/busybox, httpd, -f, -p, '8080']}}
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec: {{type: LoadBalancer, externalTrafficPolicy: Local, selector: {{app: web}}, ports: [{{port: 18080, targetPort: 8080}}]}}
"
    )
}

async fn wait_for_field(kubectl: &Kubectl, object: &str, pointer: &str, expected: &str) -> Value {
    eventually(&format!("{object} has {expected}"), || async {
        let object = kubectl.json(&["get", object]).await.ok()?;
        (object.pointer(pointer)? == expected).then_some(object)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_pods_and_load_balancers_follow_the_machines_address() {
    load_busybox();
    let interface = Interface::new();
    interface.set_address(ADDRESSES[0]);
    let cluster = LocalCluster::up_with(1, 1, Vec::new(), &["--node-interface", interface.0]);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest()).await.unwrap();
    for address in ADDRESSES {
        interface.set_address(address);
        let wait = |object, pointer| wait_for_field(&kubectl, object, pointer, address);
        wait("node/node-1", "/status/addresses/0/address").await;
        wait("pod/web", "/status/hostIP").await;
        let service = wait("service/web", "/status/loadBalancer/ingress/0/ip").await;
        let health_port = service["spec"]["healthCheckNodePort"].as_u64().unwrap();
        for port in [18080, u16::try_from(health_port).unwrap()] {
            eventually(&format!("{address}:{port} is open"), || async {
                tokio::net::TcpStream::connect((address, port)).await.ok()
            })
            .await;
        }
    }
}
