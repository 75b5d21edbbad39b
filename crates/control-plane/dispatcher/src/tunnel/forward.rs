//! Forwards a tunnel request to the replica that has the node's session. The agent then connects to
//! the requesting replica.

use std::sync::Arc;

use kontiki_proto::node::OpenTunnel;
use kontiki_replication::{CallError, Codec, PeerMethod};
use prost::Message as _;

use crate::replica::ReplicaState;
use crate::tunnel;

/// The name of a node, and the message for its agent.
type Request = (String, OpenTunnel);

/// The node's name, a NUL byte, and the message in protobuf.
const REQUEST: Codec<Request> = Codec {
    encode: |(node, message)| [node.as_bytes(), &[0], &message.encode_to_vec()].concat().into(),
    decode: |bytes| {
        let end = bytes
            .iter()
            .position(|byte| *byte == 0)
            .ok_or("the node name in the request is not terminated by a NUL byte")?;
        let node = String::from_utf8_lossy(&bytes[..end]).into_owned();
        Ok((node, OpenTunnel::decode(&bytes[end + 1..])?))
    },
};
/// Asks another replica to send a tunnel request to a node. The method has no response. A replica
/// without the node's session refuses the call.
const OPEN_TUNNEL: PeerMethod<Request, ()> = PeerMethod::new("open-tunnel", REQUEST, Codec::EMPTY);

pub(crate) enum Outcome {
    Delivered,
    /// Every replica has refused, so the agent certainly did not get the request.
    Refused,
    /// A replica did not answer.
    Unknown,
}

/// Offers the request to the other replicas in turn, to find the replica that has the node's
/// session.
pub(crate) async fn forward_request(
    replica: &ReplicaState,
    node: &str,
    message: &OpenTunnel,
) -> Outcome {
    let request = (node.to_owned(), message.clone());
    let peers = &replica.peers;
    let mut outcome = Outcome::Refused;
    for member in peers.members().into_iter().filter(|m| m.id != peers.id()) {
        match OPEN_TUNNEL.call_streaming(&**peers, member.id, &request).await {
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
    OPEN_TUNNEL.serve_streaming(&*replica.peers, Arc::downgrade(replica), deliver);
}

async fn deliver(
    replica: Arc<ReplicaState>,
    (node, message): Request,
) -> Result<Vec<()>, CallError> {
    match tunnel::send_request(&replica, &node, message) {
        Some(Ok(_)) => Ok(Vec::new()),
        Some(Err(status)) => Err(CallError::Refused(status.message)),
        None => Err(CallError::Refused("the node has no session on this replica".to_owned())),
    }
}
