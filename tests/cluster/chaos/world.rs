//! Everything that faults happen to, and what must hold of its pods after each.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::gateway::Gateway;
use super::hollow::Hollow;
use super::node::{self, Node};
use super::pods::{self, Pods};
use super::probes::{self, Gaps};
use super::replicas::Replicas;

/// Processes of hollow nodes: one can die while the other goes on.
const HOLLOW: usize = 2;

/// All of it; what needs the replicas ends before them.
pub struct World {
    pub hollow: Vec<Hollow>,
    pub gateway: Gateway,
    pub node: Node,
    pub replicas: Replicas,
    /// What runs, and is to run on.
    pub pods: Pods,
    /// How the first build wrote to its disk.
    pub first_format: String,
    /// What the probes have measured, by kind of outage.
    pub gaps: BTreeMap<String, Gaps>,
}

impl World {
    /// Builds the cluster of a build one machine after the other. Nodes and gateway join while there is only one replica, so they
    /// have to learn of the others.
    pub async fn start(n_replicas: usize, program: PathBuf) -> Self {
        let mut replicas = Replicas::found(program.clone()).await;
        let hollow = (0..HOLLOW).map(|idx| {
            let (kubeconfig, logs) = (replicas.kubeconfig(), replicas.logs.clone());
            Hollow::start(format!("hollow-{idx}"), &program, &kubeconfig, logs)
        });
        let hollow = hollow.collect();
        let gateway = Gateway::start(&replicas, &program).await;
        let node = Node::start(&replicas, &program).await;
        node.opens_a_session().await;
        while replicas.all.len() < n_replicas {
            replicas.join().await;
        }
        let mut world = Self {
            hollow,
            gateway,
            node,
            first_format: replicas.format(),
            replicas,
            pods: Pods::new(),
            gaps: BTreeMap::new(),
        };
        pods::create(&world.replicas.known).await;
        probes::prepare(&world.replicas.known).await;
        world.at_rest().await;
        world
    }

    /// Nodes by name.
    pub fn nodes(&self) -> Vec<String> {
        let hollow = self.hollow.iter().flat_map(Hollow::nodes);
        hollow.chain([node::NAME.to_owned()]).collect()
    }

    /// Deletes some pods.
    pub async fn stir(&mut self) {
        pods::stir(&self.replicas.known, &mut self.pods).await;
    }

    /// Waits until all pods run again. Those that nobody deleted are where they were, in the same containers.
    pub async fn at_rest(&mut self) {
        let now = pods::at_rest(&self.replicas.known, &self.nodes()).await;
        for (uid, before) in &self.pods {
            let after = now.get(uid);
            let after = after.unwrap_or_else(|| panic!("nobody deleted {before:?}"));
            assert_eq!(after.node, before.node, "a pod is bound once");
            // Containers of hollow nodes die with their agent.
            if before.node == node::NAME {
                assert_eq!(after, before, "nobody touched its container");
            }
        }
        self.pods = now;
    }

    /// Kills all agents and the gateway and starts others, of a build.
    pub async fn replace_agents(&mut self, program: &Path) {
        // An earlier release only knows the address that it is given, and the one of the join may be gone.
        for join in [&mut self.node.join, &mut self.gateway.join] {
            let flag = join.iter().position(|word| word == "--join").unwrap();
            join[flag + 1] = self.replicas.all[0].endpoint();
        }
        for hollow in &mut self.hollow {
            hollow.replace(program, &self.replicas.kubeconfig());
        }
        self.gateway.replace(program);
        self.node.replace_agent(program);
        // They have to find the replicas before anything else happens to these.
        self.at_rest().await;
    }
}
