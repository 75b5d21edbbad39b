//! Agents of an earlier release next to upgraded replicas, as in the middle of a rolling upgrade.

use kontiki_tests::{LocalCluster, eventually, kontiki_binary, previous_binary};

use crate::dns::check_names_and_policies;
use crate::workload::{containers, get, manifest, node_port, pods, wait_ready};

const NODE_PORT: u16 = 31096;
const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: sample}
spec: {defaultBackend: {service: {name: sample, port: {number: 80}}}}
";

/// Waits until each of the sample's pods has answered at an address.
async fn wait_for_all_pods(cluster: &LocalCluster, address: &str) {
    for pod in pods(&cluster.kubectl(), "sample").await {
        let name = pod["metadata"]["name"].as_str().unwrap();
        eventually(&format!("{name} answers at {address}"), || async {
            get(address).await?.contains(name).then_some(())
        })
        .await;
    }
}

/// The agents are those of `KONTIKI_PREVIOUS`. If that is unset, the build under test plays both
/// parts.
#[tokio::test(flavor = "multi_thread")]
async fn previous_agents_follow_upgraded_replicas() {
    let old = previous_binary().unwrap_or_else(kontiki_binary);
    let mut cluster = LocalCluster::up_with_binary(old, 3, 2);
    let kubectl = cluster.kubectl();
    let scale = async |replicas| {
        let sample = manifest("sample", replicas, NODE_PORT);
        kubectl.apply(&sample).await.unwrap();
        wait_ready(&kubectl, "sample", replicas.into()).await;
    };
    scale(1).await;
    let before = containers(&cluster).await;

    cluster.binary = kontiki_binary();
    for id in 1..=3 {
        cluster.restart_server(id).await;
    }

    scale(3).await;
    kubectl.apply(INGRESS).await.unwrap();
    let ingress = format!("127.0.0.1:{}", cluster.settings().ingress_ports.0);
    for address in [node_port(NODE_PORT), ingress] {
        wait_for_all_pods(&cluster, &address).await;
    }
    check_names_and_policies(&cluster).await;
    let after = containers(&cluster).await;
    for (id, started) in &before {
        assert_eq!(after.get(id), Some(started), "container {id} restarted");
    }
}
