//! Finds the Node and the control-plane replicas of a machine, and checks that none of them is
//! still running.

use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc;
use kontiki_client::health::Quorum;
use kontiki_client::typed::{name_of, node_condition, unix_ms};
use kontiki_proto::cluster::Member;

/// The reason in a Node's `Ready` condition when its agent sends no heartbeats, but the machine
/// still answers other nodes.
const DISCONNECTED: &str = "NodeDisconnected";

pub(super) struct Machine {
    pub(super) node: Option<Node>,
    pub(super) replicas: Vec<Member>,
}

impl Machine {
    /// Finds the node and the replicas of the machine `name`. Fails if any of them is alive, or if
    /// the cluster has no quorum. Removing the replicas is then safe, because a replica that is
    /// down does not contribute to the quorum.
    pub(super) async fn find_dead(
        config: &ClientConfig,
        client: &ApiClient,
        name: &str,
    ) -> Result<Self> {
        let (status, ..) = grpc::status(config).await?;
        let quorum = Quorum::of(&status.members);
        ensure!(
            quorum.n_may_fail().is_some(),
            "cannot retire a machine without a quorum ({quorum}). Start the replicas that are \
             down. If they are lost, see `kontiki help operate/lost-quorum`."
        );
        let mut nodes = Vec::new();
        client.list_as("/api/v1/nodes", |node: Node| nodes.push(node)).await?;
        let machine = Self::select(name, nodes, status.members)?;
        machine.check_dead()?;
        Ok(machine)
    }

    fn select(name: &str, mut nodes: Vec<Node>, mut replicas: Vec<Member>) -> Result<Self> {
        let node =
            nodes.iter().position(|it| name_of(it) == name).map(|idx| nodes.swap_remove(idx));
        replicas
            .retain(|it| it.name == name || node.as_ref().is_some_and(|node| runs_on(it, node)));
        let host = nodes.iter().find(|node| replicas.iter().any(|it| runs_on(it, node)));
        if node.is_none()
            && let Some(host) = host.map(name_of)
        {
            bail!(
                "the replica {name} runs on the machine of the node {host}. To retire both, run \
                 `kontiki retire {host}`."
            );
        }
        Ok(Self { node, replicas })
    }

    fn check_dead(&self) -> Result<()> {
        const ADVICE: &str =
            "To take a working machine out of the cluster, run `kontiki uninstall` on it.";
        if let Some(replica) = self.replicas.iter().find(|it| !it.away) {
            bail!("the replica {} is alive. {ADVICE}", replica.name);
        }
        let Some((node, ready)) =
            self.node.as_ref().and_then(|it| Some((name_of(it), node_condition(it, "Ready")?)))
        else {
            return Ok(());
        };
        ensure!(
            ready.status == "Unknown",
            "the node {node} is alive, or its grace period has not passed. {ADVICE}"
        );
        ensure!(
            ready.reason.as_deref() != Some(DISCONNECTED),
            "the machine of {node} is alive: it answers other nodes, so its pods may still be \
             writing. Start the agent on that machine, or switch the machine off."
        );
        Ok(())
    }

    /// Returns when the cluster marked the node as down. The amount of lost data is counted up to
    /// this time, and not up to the last heartbeat, because pods may have written after that
    /// heartbeat.
    pub(super) fn down_since_ms(&self) -> Option<u64> {
        unix_ms(node_condition(self.node.as_ref()?, "Ready")?.last_transition_time.as_ref())
    }
}

/// Whether a replica has one of a node's addresses.
fn runs_on(replica: &Member, node: &Node) -> bool {
    let endpoint = &replica.peer_endpoint;
    let host = match endpoint.parse::<SocketAddr>() {
        Ok(address) => (!address.ip().is_loopback()).then(|| address.ip().to_string()),
        Err(_) => endpoint.rsplit_once(':').map(|(host, _)| host.to_owned()),
    };
    let mut addresses = node.status.iter().flat_map(|it| it.addresses.iter().flatten());
    host.is_some_and(|host| addresses.any(|it| it.address == host))
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::time::rfc3339;
    use serde_json::{Value, json};

    use super::*;

    /// Looks up `name` in a cluster where the node `m2` and the replica `cp2` have the same
    /// address.
    fn find(name: &str, mut ready: Value, is_replica_away: bool) -> Result<Machine> {
        ready["type"] = "Ready".into();
        let status = json!({"addresses": [{"address": "10.0.0.2"}], "conditions": [ready]});
        let node = serde_json::from_value(json!({"metadata": {"name": "m2"}, "status": status}));
        let member = |id: u64, away| {
            let name = format!("cp{id}");
            let peer_endpoint = format!("10.0.0.{id}:6444");
            Member { id, name, peer_endpoint, away, ..Member::default() }
        };
        let members = vec![member(1, false), member(2, is_replica_away)];
        let machine = Machine::select(name, vec![node.unwrap()], members)?;
        machine.check_dead().map(|()| machine)
    }

    #[test]
    fn machine_is_dead_only_if_no_part_of_it_answers() {
        let unknown = json!({"status": "Unknown"});
        let replicas = find("m2", unknown.clone(), true).unwrap().replicas;
        assert_eq!(Vec::from_iter(replicas.iter().map(|it| it.id)), [2]);
        for (name, ready, is_replica_away, expected) in [
            ("m2", unknown.clone(), false, "the replica cp2 is alive"),
            ("m2", json!({"status": "False"}), true, "the node m2 is alive"),
            (
                "m2",
                json!({"status": "Unknown", "reason": DISCONNECTED}),
                true,
                "answers other nodes",
            ),
            ("cp2", unknown, true, "kontiki retire m2"),
        ] {
            let error = find(name, ready, is_replica_away).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn loss_counts_beyond_the_last_heartbeat() {
        let ready = json!({"status": "Unknown", "lastHeartbeatTime": rfc3339(960_000),
            "lastTransitionTime": rfc3339(1_000_000)});
        assert_eq!(find("m2", ready, true).unwrap().down_since_ms(), Some(1_000_000));
    }
}
