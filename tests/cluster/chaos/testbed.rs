//! The whole cluster under test, and the check of its pods after each fault.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::gateway::Gateway;
use super::hollow::HollowAgent;
use super::node::{self, Node};
use super::pods::{self, Pods};
use super::probes::{self, Gaps};
use super::replicas::Replicas;

/// Agent processes with hollow nodes: one can be killed while the other keeps running.
const HOLLOW: usize = 2;

/// Fields are dropped in order, so the clients of the replicas stop before the replicas.
pub struct Testbed {
    pub hollow: Vec<HollowAgent>,
    pub gateway: Gateway,
    pub node: Node,
    pub replicas: Replicas,
    /// The pods that must keep running.
    pub pods: Pods,
    /// The on-disk format of the first build.
    pub first_format: String,
    /// The probes' measurements, by kind of outage.
    pub gaps: BTreeMap<String, Gaps>,
}

impl Testbed {
    /// Builds the cluster one machine at a time. The nodes and the gateway join while there is only
    /// one replica, so they have to discover the others.
    pub async fn start(replica_count: usize, program: PathBuf) -> Self {
        let mut replicas = Replicas::bootstrap(program.clone()).await;
        let hollow = (0..HOLLOW).map(|idx| {
            let kubeconfig = replicas.kubeconfig();
            let logs = replicas.logs.clone();
            HollowAgent::start(format!("hollow-{idx}"), &program, &kubeconfig, logs)
        });
        let hollow = hollow.collect();
        let gateway = Gateway::start(&replicas, &program).await;
        let node = Node::start(&replicas, &program).await;
        node.wait_for_session().await;
        while replicas.all.len() < replica_count {
            replicas.join().await;
        }
        let mut testbed = Self {
            hollow,
            gateway,
            node,
            first_format: replicas.format(),
            replicas,
            pods: Pods::new(),
            gaps: BTreeMap::new(),
        };
        pods::create(&testbed.replicas.shared_clients).await;
        probes::prepare(&testbed.replicas.shared_clients).await;
        testbed.settle().await;
        testbed
    }

    pub fn nodes(&self) -> Vec<String> {
        let hollow = self.hollow.iter().flat_map(HollowAgent::nodes);
        hollow.chain([node::NAME.to_owned()]).collect()
    }

    pub async fn churn(&mut self) {
        pods::churn(&self.replicas.shared_clients, &mut self.pods).await;
    }

    /// Waits until the pods have settled, and checks that those that were not deleted kept their
    /// node and container.
    pub async fn settle(&mut self) {
        let now = pods::settle(&self.replicas.shared_clients, &self.nodes()).await;
        for (uid, before) in &self.pods {
            let after = now.get(uid);
            let after = after.unwrap_or_else(|| panic!("{before:?} vanished"));
            assert_eq!(after.node, before.node, "the pod moved to another node");
            // Containers of hollow nodes die with their agent.
            if before.node == node::NAME {
                assert_eq!(after, before, "the container was replaced");
            }
        }
        self.pods = now;
    }

    /// Kills all agents and the gateway, and restarts them with `program`.
    pub async fn replace_agents(&mut self, program: &Path) {
        // An earlier release only knows the `--join` address, and the original one may be gone.
        for join in [&mut self.node.join, &mut self.gateway.join] {
            let flag = join.iter().position(|word| word == "--join").unwrap();
            join[flag + 1] = self.replicas.all[0].endpoint();
        }
        for hollow in &mut self.hollow {
            hollow.replace(program, &self.replicas.kubeconfig());
        }
        self.gateway.replace(program);
        self.node.replace_agent(program);
        // They must find the replicas before the next fault.
        self.settle().await;
    }
}
