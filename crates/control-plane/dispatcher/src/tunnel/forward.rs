//! Forwards a tunnel request to the replica that has the node's session. The agent then connects to
//! the requesting replica.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use kontiki_proto::node::OpenTunnel;
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use prost::Message as _;

use crate::replica::ReplicaState;
use crate::tunnel;

const METHOD: &str = "open-tunnel";

pub(crate) enum Outcome {
    Delivered,
    /// Every replica has refused, so the agent certainly did not get the request.
    Refused,
    /// A replica did not answer.
    Unknown,
}

/// Tries the other replicas in turn. The payload is the node's name, a NUL byte and the encoded
/// message.
pub(crate) async fn forward_request(
    replica: &ReplicaState,
    node: &str,
    message: &OpenTunnel,
) -> Outcome {
    let payload = Bytes::from([node.as_bytes(), &[0], &message.encode_to_vec()].concat());
    let peers = &replica.peers;
    let mut outcome = Outcome::Refused;
    for member in peers.members().into_iter().filter(|m| m.id != peers.id()) {
        match peers.call(member.id, METHOD, payload.clone()).await {
            Ok(_) => return Outcome::Delivered,
            Err(error) => {
                tracing::debug!(node, peer = member.id, %error, "session not found");
                if !matches!(error, CallError::Refused(_)) {
                    outcome = Outcome::Unknown;
                }
            }
        }
    }
    outcome
}

/// Starts to handle the requests of other replicas.
pub(crate) fn serve(replica: &Arc<ReplicaState>) {
    let handler = Handler(Arc::downgrade(replica));
    replica.peers.handle_calls(METHOD, Arc::new(handler));
}

struct Handler(Weak<ReplicaState>);

impl CallHandler for Handler {
    fn call(
        &self,
        _: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let replica = self.0.upgrade();
        Box::pin(async move {
            let refused = |reason: &str| CallError::Refused(reason.to_owned());
            let replica = replica.ok_or_else(|| refused("stopping"))?;
            let end = payload
                .iter()
                .position(|byte| *byte == 0)
                .ok_or_else(|| refused("malformed request"))?;
            let node = String::from_utf8_lossy(&payload[..end]);
            let message = OpenTunnel::decode(&payload[end + 1..])
                .map_err(|_| refused("malformed request"))?;
            tunnel::send_request(&replica, &node, message)
                .ok_or_else(|| refused("the node has no session on this replica"))?
                .map_err(|status| refused(&status.message))?;
            Ok(futures::stream::empty().boxed())
        })
    }
}
