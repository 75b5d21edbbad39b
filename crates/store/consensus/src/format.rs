//! How replicas agree on a newer data format.
//!
//! 1. The leader asks all members, learners included, for the newest format that they offer.
//! 2. If all offer a newer one, each records it in its data directory, which no older version opens
//!    from then on.
//! 3. Once all have done so, the leader commits the format to the state. Only then may proposals
//!    use the new format.
//!
//! The members cannot change meanwhile. Raft's messages name the sender's format (`grpc`), so a
//! replica that joins later records it on the first message, or else refuses all messages. So no
//! replica is ever handed an entry or a snapshot that it cannot read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use kontiki_replication::{Lane, Member, PeerMethod, ReplicaId};
use kontiki_state::format::{self, FIRST, Format, NEWEST};
use serde::{Deserialize, Serialize};

use crate::membership::{self, probe};
use crate::replica::Replica;
use crate::transport::Peer;
use crate::{Consensus, FormatError, MembershipError};

/// The peer method of the agreement. It takes the format that the callee should record, and returns
/// its `Formats`. Versions that only know format 1 lack the method.
const METHOD: PeerMethod<Format, Response> = probe::method("format");
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sent between replicas, so only append fields.
#[derive(Serialize, Deserialize)]
struct Formats {
    /// The newest format that the replica's version reads.
    readable: Format,
    /// The newest format that the replica agrees to.
    offered: Format,
}

/// The response of `METHOD`. An error is sent as text.
#[derive(Serialize, Deserialize)]
enum Response {
    Formats(Formats),
    Failed(String),
}

impl Consensus {
    /// Lets the cluster move to the newest format of this version. Until this is called, this
    /// replica keeps the cluster at its current format.
    pub fn offer_newest_format(&self) {
        self.replica.offered_format.store(NEWEST, Ordering::Release);
    }

    /// The newest format that this replica's data directory may contain.
    pub fn disk_format(&self) -> Format {
        disk_format(&self.replica)
    }

    /// On the leader, moves the cluster to the newest format that all members offer, and returns
    /// it. Fails unless that is newer than the current one.
    pub async fn raise_format(&self) -> Result<Format, FormatError> {
        let replica = &*self.replica;
        // Ask once without the lock, so that waiting for a member that is down does not block
        // membership changes.
        common_offer(replica).await?;
        let _lock = membership::begin_change(replica).await?;
        let leadership = *replica.leadership.borrow();
        if !leadership.is_leader {
            return Err(MembershipError::NoLeader.into());
        }
        let agreed = common_offer(replica).await?;
        for (id, offered) in ask_all(replica, agreed).await? {
            if offered < agreed {
                return Err(FormatError::NotOffered(id));
            }
        }
        let proposal = format::agreement(&self.store().snapshot(), agreed);
        // Fenced, because a later leader may have added a member that was not asked.
        let proposal = proposal.fenced(leadership.term);
        replica.propose(proposal, Lane::System).await?;
        if self.store().snapshot().format() < agreed {
            return Err(MembershipError::NoLeader.into());
        }
        Ok(agreed)
    }
}

pub(crate) fn serve(replica: &Arc<Replica>) {
    probe::handle(replica, &METHOD, |replica, to: Format| async move { respond(&replica, to) });
}

/// Records a format if this replica offers it.
fn respond(replica: &Replica, to: Format) -> Response {
    let offered = replica.offered_format.load(Ordering::Acquire).max(disk_format(replica));
    if to <= offered
        && let Some(files) = &replica.files
        && let Err(error) = files.dir.raise_format(to)
    {
        return Response::Failed(error.to_string());
    }
    Response::Formats(Formats { readable: NEWEST, offered })
}

fn disk_format(replica: &Replica) -> Format {
    replica.files.as_ref().map_or(FIRST, |it| it.dir.format())
}

/// The newest format that all members offer, if that is newer than the cluster's.
async fn common_offer(replica: &Replica) -> Result<Format, FormatError> {
    let offers = ask_all(replica, FIRST).await?.into_iter();
    let lowest = offers.min_by_key(|(id, offered)| (*offered, *id));
    let (id, offered) = lowest.ok_or(MembershipError::NoLeader)?;
    if offered <= replica.machine.store.snapshot().format() {
        return Err(FormatError::NotOffered(id));
    }
    Ok(offered)
}

/// Tells all members to record a format, and returns what each offers.
async fn ask_all(replica: &Replica, to: Format) -> Result<Vec<(ReplicaId, Format)>, FormatError> {
    let members = membership::members(replica);
    let offers = members.iter().map(|member| async move {
        let formats = ask(replica, member, to).await?;
        Ok((member.id, formats.offered))
    });
    join_all(offers).await.into_iter().collect()
}

async fn ask(replica: &Replica, member: &Member, to: Format) -> Result<Formats, FormatError> {
    let id = member.id;
    let endpoint = member.peer_endpoint.clone();
    let response = if id == replica.config.replica_id {
        Some(respond(replica, to))
    } else {
        let peer = Peer { id, endpoint };
        let called = probe::call(&*replica.transport, &peer, &METHOD, &to, CALL_TIMEOUT).await;
        called.map_err(|error| FormatError::Unreachable(id, error.to_string()))?
    };
    match response {
        Some(Response::Formats(formats)) => Ok(formats),
        Some(Response::Failed(reason)) => Err(FormatError::Storage(id, reason)),
        None => Ok(Formats { readable: FIRST, offered: FIRST }),
    }
}

/// Refuses a new member that cannot read the cluster's data. A member that is not running yet is
/// accepted; if it is too old, it will refuse Raft's messages.
pub(crate) async fn check_joiner(
    replica: &Replica,
    member: &Member,
) -> Result<(), MembershipError> {
    let needed = disk_format(replica);
    if needed > FIRST
        && let Ok(Formats { readable, .. }) = ask(replica, member, FIRST).await
        && readable < needed
    {
        return Err(MembershipError::Refused(format!(
            "the cluster's data is of format {needed}, but replica {} only reads up to format \
             {readable}. Install the cluster's version of Kontiki on that replica.",
            member.id
        )));
    }
    Ok(())
}
