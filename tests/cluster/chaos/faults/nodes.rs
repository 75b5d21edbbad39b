//! What dies on nodes: agents, engines, and whole machines.

use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_tests::eventually;

use super::{Happened, World};
use crate::chaos::{node, pods};

/// Longer than an agent waits for an answer to its heartbeats.
const CUT_OFF: Duration = Duration::from_secs(15);
/// A fault comes at any moment of what is under way.
const LATEST_MS: u64 = 800;

async fn some_moment() {
    tokio::time::sleep(Duration::from_millis(SystemRandom.below(LATEST_MS))).await;
}

/// Some hollow nodes lose their agent and with it all containers.
pub async fn kill_hollow_agents(world: &mut World) -> Happened {
    let idx = SystemRandom.below(world.hollow.len() as u64) as usize;
    let nodes: Vec<String> = world.hollow[idx].nodes().collect();
    some_moment().await;
    world.hollow[idx].replace(&world.replicas.program, &world.replicas.kubeconfig());
    let mut pods = world.pods.values();
    if pods.any(|pod| nodes.contains(&pod.node)) {
        Ok(())
    } else {
        Err("no pod was there")
    }
}

/// The containers do not notice: see `World::at_rest`.
pub async fn kill_the_agent(world: &mut World) -> Happened {
    some_moment().await;
    world.node.replace_agent(&world.replicas.program);
    Ok(())
}

/// Nothing passes between the node and any replica. Its containers run on; its agent comes back by itself.
pub async fn cut_off(world: &mut World) -> Happened {
    let node = world.node.ip();
    let replicas = &world.replicas;
    let ips = replicas.all.iter().map(|replica| replica.machine.ip.into());
    let ips = ips.chain([replicas.virtual_ip()]);
    let ways = ips.flat_map(|ip| [(node, ip), (ip, node)]).collect();
    replicas
        .cut(ways, async || tokio::time::sleep(CUT_OFF).await)
        .await
}

/// Containers die with their engine, and are started again.
pub async fn kill_the_engine(world: &mut World) -> Happened {
    some_moment().await;
    world.node.crash_engine().await;
    all_again(world).await
}

/// The same for everything on the machine.
pub async fn pull_the_plug(world: &mut World) -> Happened {
    some_moment().await;
    world.node.lose_power(&world.replicas.program).await;
    all_again(world).await
}

/// Waits until the node's pods are what they were, in other containers.
async fn all_again(world: &mut World) -> Happened {
    let (known, nodes) = (&world.replicas.known, world.nodes());
    let before = world.pods.iter().filter(|(_, pod)| pod.node == node::NAME);
    let before: Vec<_> = before.collect();
    if before.is_empty() {
        return Err("no pod was there");
    }
    let mut now = eventually("pods have other containers", || async {
        let now = pods::at_rest(known, &nodes).await;
        let is_other = |(uid, before): &(&String, &pods::Pod)| {
            let after = now.get(*uid);
            after.is_some_and(|after| after.container != before.container)
        };
        before.iter().all(is_other).then_some(now)
    })
    .await;
    pods::renew(known, &mut now, node::NAME).await;
    world.pods = now;
    Ok(())
}
