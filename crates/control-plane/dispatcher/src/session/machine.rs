//! Keeps two machines with the same node certificate, such as clones of a disk, from taking the
//! session from each other.
//!
//! The Node object names the machine that opened the last session. Another machine is refused as
//! long as that one answers, whichever replica it is connected to. A machine that rebooted or got a
//! new address is admitted, because its previous agent no longer answers.

use std::convert::Infallible;
use std::time::Duration;

use kontiki_apimachinery::json::lenient::items;
use kontiki_base::resources::NODES;
use kontiki_internal_proto::node::Hello;
use kontiki_proto::node::NodeHttpRequest;
use kontiki_proto::node::open_tunnel::Request as Open;
use kontiki_state::Snapshot;
use serde_json::Value;
use tokio::time::timeout;
use tonic::Status;

use crate::replica::ReplicaState;
use crate::tunnel;

/// The annotation of a Node that names its machine.
pub(crate) const ANNOTATION: &str = "kontiki.io/machine";
/// How long the machine that holds a name has to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of an address or a boot id in the annotation.
const PART_CHARS: usize = 64;

/// Describes the machine of an agent; `None` if the agent reports no boot id.
pub(crate) fn describe(hello: &Hello) -> Option<String> {
    if hello.boot_id.is_empty() {
        return None;
    }
    let node: Value = serde_json::from_slice(&hello.node_json).ok()?;
    let address = items(&node["status"]["addresses"])
        .iter()
        .find(|entry| entry["type"] == "InternalIP")
        .and_then(|entry| entry["address"].as_str());
    let printable = |text: &str| -> String {
        text.chars().filter(char::is_ascii_graphic).take(PART_CHARS).collect()
    };
    Some(format!(
        "{} (boot {})",
        printable(address.unwrap_or("unknown")),
        printable(&hello.boot_id)
    ))
}

/// Refuses `machine` if another one holds the node's name and answers.
pub(crate) async fn admit(replica: &ReplicaState, node: &str, machine: &str) -> Result<(), Status> {
    let Err(refusal) = check(&replica.snapshot(), node, machine) else {
        return Ok(());
    };
    let Ok(permit) = replica.tunnels.limiter.try_acquire(None) else {
        return Err(Status::resource_exhausted(
            "this replica has reached its tunnel limit. Try another replica.",
        ));
    };
    let probe =
        tunnel::open(replica, node, permit, Open::NodeHttp(NodeHttpRequest {}), Duration::ZERO);
    match timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok(_)) => Err(refusal),
        _ => Ok(()),
    }
}

/// Fails if the Node names another machine than `machine`.
pub(crate) fn check(snapshot: &Snapshot, node: &str, machine: &str) -> Result<(), Status> {
    let Some(object) = snapshot.find(NODES, "", node) else {
        return Ok(());
    };
    let Ok(holder) = object.project(|node| {
        let machine = node.value()["metadata"]["annotations"][ANNOTATION].take();
        Ok::<_, Infallible>(Holder(machine.as_str().map(str::to_owned)))
    });
    match &holder.0 {
        Some(holder) if holder != machine => Err(Status::already_exists(format!(
            "the node name {node:?} is in use by another machine, {holder}. To keep this machine \
             in the cluster, give it another --node-name and a new join token."
        ))),
        _ => Ok(()),
    }
}

/// The annotation of a stored Node, decoded once for each revision.
struct Holder(Option<String>);

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use kontiki_internal_proto::node::session_request::Message as ToServer;
    use kontiki_internal_proto::node::session_response::Message as ToAgent;
    use kontiki_proto::node::tunnel_request::Message as ToTunnel;
    use kontiki_proto::node::{Heartbeat, TunnelHello, TunnelRequest};
    use tonic::Code;

    use crate::testing::{Agent, TestCluster};

    async fn boot(dispatcher: &crate::Dispatcher, boot_id: &str) -> Agent {
        let admission = std::sync::Arc::new(kontiki_registry::AdmitAll);
        Agent::connect(dispatcher, "n1", "n1", boot_id, admission).await
    }

    #[tokio::test(start_paused = true)]
    async fn cloned_machine_is_rejected_while_the_original_responds() {
        let cluster = TestCluster::new();
        let local = cluster.replica(1);
        let remote = cluster.replica(2);
        let mut first = boot(&remote, "boot-1").await;
        assert!(matches!(first.next().await, Ok(ToAgent::Welcome(_))));
        first.assignment().await;

        let mut clone = boot(&local, "boot-2").await;
        let ToAgent::OpenTunnel(probe) = first.next().await.unwrap() else {
            panic!("the holder was not probed")
        };
        let hello = TunnelHello { tunnel_id: probe.tunnel_id, node_name: "n1".into() };
        let ready = TunnelRequest { message: Some(ToTunnel::Ready(Default::default())) };
        let answer = stream::iter([Ok(ready)]).boxed();
        let _tunnel = local.replica.tunnels.accept(&hello, answer).unwrap();
        let refusal = clone.next().await.unwrap_err();
        assert_eq!(refusal.code(), Code::AlreadyExists);
        assert!(refusal.message().contains("10.0.0.7 (boot boot-1)"));

        // Once the holder stays silent, the other machine takes over, and the holder's session ends
        // with its next message.
        let mut second = boot(&local, "boot-2").await;
        assert!(matches!(second.next().await, Ok(ToAgent::Welcome(_))));
        first.send(ToServer::Heartbeat(Heartbeat::default())).await;
        let refusal = loop {
            if let Err(refusal) = first.next().await {
                break refusal;
            }
        };
        assert!(refusal.message().contains("(boot boot-2)"), "{refusal}");
    }
}
