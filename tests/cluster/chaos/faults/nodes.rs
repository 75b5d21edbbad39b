//! Faults on nodes: killed agents, a killed Docker Engine, partitions and power loss.

use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_tests::eventually;

use super::{FaultResult, Testbed};
use crate::chaos::{node, pods};

/// Longer than an agent's heartbeat timeout.
const CUT_OFF: Duration = Duration::from_secs(15);
/// Longest random delay before a fault, so that it hits a different stage of the pod replacements
/// each time.
const MAX_DELAY_MS: u64 = 800;

async fn random_delay() {
    tokio::time::sleep(Duration::from_millis(SystemRandom.below(MAX_DELAY_MS))).await;
}

/// Kills the agent of some hollow nodes, which loses all their containers.
pub async fn kill_hollow_agents(testbed: &mut Testbed) -> FaultResult {
    let idx = SystemRandom.below(testbed.hollow.len() as u64) as usize;
    let nodes: Vec<String> = testbed.hollow[idx].nodes().collect();
    random_delay().await;
    testbed.hollow[idx].replace(&testbed.replicas.program, &testbed.replicas.kubeconfig());
    let mut pods = testbed.pods.values();
    if pods.any(|pod| nodes.contains(&pod.node)) { Ok(()) } else { Err("the node had no pods") }
}

/// The containers must keep running, which `Testbed::settle` checks.
pub async fn kill_agent(testbed: &mut Testbed) -> FaultResult {
    random_delay().await;
    testbed.node.replace_agent(&testbed.replicas.program);
    Ok(())
}

/// Partitions the node from all replicas. Its containers keep running, and its agent reconnects by
/// itself.
pub async fn cut_off(testbed: &mut Testbed) -> FaultResult {
    let node = testbed.node.ip();
    let replicas = &testbed.replicas;
    let ips = replicas.all.iter().map(|replica| replica.machine.ip.into());
    let ips = ips.chain([replicas.virtual_ip()]);
    let links = ips.flat_map(|ip| [(node, ip), (ip, node)]).collect();
    replicas.partition(links, async || tokio::time::sleep(CUT_OFF).await).await
}

/// The containers die with their engine, and must be restarted.
pub async fn kill_engine(testbed: &mut Testbed) -> FaultResult {
    random_delay().await;
    testbed.node.crash_engine().await;
    wait_for_new_containers(testbed).await
}

/// Kills everything on the node's machine. The containers must be restarted.
pub async fn power_loss(testbed: &mut Testbed) -> FaultResult {
    random_delay().await;
    testbed.node.lose_power(&testbed.replicas.program).await;
    wait_for_new_containers(testbed).await
}

/// Waits until all pods of the node run in new containers.
async fn wait_for_new_containers(testbed: &mut Testbed) -> FaultResult {
    let clients = &testbed.replicas.shared_clients;
    let nodes = testbed.nodes();
    let before = testbed.pods.iter().filter(|(_, pod)| pod.node == node::NAME);
    let before: Vec<_> = before.collect();
    if before.is_empty() {
        return Err("the node had no pods");
    }
    let mut now = eventually("the pods have new containers", || async {
        let now = pods::settle(clients, &nodes).await;
        let is_replaced = |(uid, before): &(&String, &pods::Pod)| {
            let after = now.get(*uid);
            after.is_some_and(|after| after.container != before.container)
        };
        before.iter().all(is_replaced).then_some(now)
    })
    .await;
    pods::recreate(clients, &mut now, node::NAME).await;
    testbed.pods = now;
    Ok(())
}
