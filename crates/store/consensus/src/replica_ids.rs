//! The register of replica ids: every id that was ever assigned, kept in the replicated state even after its replica is gone.
//!
//! A replica that has lost its disk does not remember its votes and the entries that it acknowledged. Under its old id it could
//! vote twice in one term, or help to elect a leader that lacks acknowledged writes. Therefore ids are never reused, and a
//! founder with an empty disk does not take part until it is certain that it never did before. That is the case if the disks of
//! all other founders are empty too, or if a quorum confirms that the register does not contain its id. If the register does
//! contain its id, it refuses to start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _, stream};
use kontiki_base::limits;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_replication::{
    CallError, CallHandler, CallStream, Lane, Member, ProposeError, ReplicaId,
};
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, Key, Op, OpResult, Proposal, Snapshot};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::replica::Replica;
use crate::transport::Peer;
use crate::{Consensus, StartError, types};

/// The register consists of the settings with this prefix, one for each id.
const PREFIX: &str = "replica-";
/// The method by which a founder asks another one what it knows about the caller.
const STANDING: &str = "standing";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two rounds of questions.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// How often a waiting founder logs which others it is waiting for.
const SAY_AGAIN: Duration = Duration::from_secs(10);

/// What another founder knows about the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Standing {
    /// Its own disk is empty too.
    New,
    /// The register does not contain the caller, confirmed by a quorum.
    Unknown,
    /// The register contains the caller.
    Named,
}

struct Answers(Consensus);

impl CallHandler for Answers {
    fn call(&self, from: ReplicaId, _: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let consensus = self.0.clone();
        async move {
            let standing = standing(&consensus, from).await?;
            Ok(stream::iter([Ok(Bytes::from(types::encode(&standing)))]).boxed())
        }
        .boxed()
    }
}

/// Answers the questions of other founders.
pub(crate) fn serve(consensus: &Consensus) {
    consensus.handle_calls(STANDING, Arc::new(Answers(consensus.clone())));
}

async fn standing(consensus: &Consensus, id: ReplicaId) -> Result<Standing, CallError> {
    let named = || consensus.store().snapshot().get(&key(id)).is_some();
    if consensus.replica.is_new() {
        return Ok(Standing::New);
    }
    if named() {
        return Ok(Standing::Named);
    }
    let barrier = consensus.read_barrier().await;
    barrier.map_err(|error| CallError::Refused(error.to_string()))?;
    Ok(if named() {
        Standing::Named
    } else {
        Standing::Unknown
    })
}

/// Waits until this replica may take part.
pub(crate) async fn admission(replica: &Replica) -> Result<(), StartError> {
    let id = replica.config.replica_id;
    let mut said = Instant::now();
    while !replica.admitted.load(Ordering::Acquire) {
        let founders = replica.config.founders.iter();
        let others = founders.filter(|founder| founder.id != id);
        let answers = join_all(others.map(|other| ask(replica, other))).await;
        if answers.contains(&Ok(Standing::Named)) {
            return Err(StartError::Forgotten(id));
        }
        if answers.contains(&Ok(Standing::Unknown))
            || answers.iter().all(|it| *it == Ok(Standing::New))
        {
            replica.admitted.store(true, Ordering::Release);
            return Ok(());
        }
        if said.elapsed() >= SAY_AGAIN {
            said = Instant::now();
            let why: Vec<String> = answers.into_iter().filter_map(Result::err).collect();
            tracing::warn!(why = why.join("; "), "waiting for all initial members");
        }
        sleep(ASK_AGAIN).await;
    }
    Ok(())
}

async fn ask(replica: &Replica, other: &Member) -> Result<Standing, String> {
    let peer = Peer {
        id: other.id,
        endpoint: other.peer_endpoint.clone(),
    };
    let asked = async {
        let mut answer = replica
            .transport
            .call(&peer, STANDING, Bytes::new())
            .await?;
        let none = || CallError::Unreachable("an empty answer".to_owned());
        answer.next().await.ok_or_else(none)?
    };
    let told = |why: String| format!("replica {} at {}: {why}", other.id, peer.endpoint);
    let answer = timeout(ANSWER_TIMEOUT, asked).await;
    let answer = answer.map_err(|_| told("no answer".to_owned()))?;
    let bytes = answer.map_err(|error| told(error.to_string()))?;
    types::decode(&bytes).map_err(|error| told(error.to_string()))
}

/// Registers a founder as soon as it has data, however long that takes.
pub(crate) async fn enter_founder(replica: Arc<Replica>) {
    while replica.is_new() || enter(&replica, replica.config.replica_id).await.is_err() {
        sleep(ASK_AGAIN).await;
    }
}

/// Registers and returns an id that no replica has ever had.
pub(crate) async fn next_id(replica: &Replica) -> Result<ReplicaId, ProposeError> {
    for _ in 0..limits::UPDATE_RETRIES {
        let snapshot = replica.machine.store.snapshot();
        let given = given(&snapshot);
        let highest = replica.nodes().into_keys().chain(given).max();
        let id = highest.unwrap_or(0) + 1;
        if enter(replica, id).await? {
            return Ok(id);
        }
    }
    Err(ProposeError::Unknown)
}

/// Registers an id. Returns false if it was registered already.
async fn enter(replica: &Replica, id: ReplicaId) -> Result<bool, ProposeError> {
    let key = key(id);
    if replica.machine.store.snapshot().get(&key).is_some() {
        return Ok(false);
    }
    // Distinguishes this from simultaneous attempts to register the same id.
    let uid = format!("{:016x}", SystemRandom.bits()).into();
    let header = Header {
        uid,
        ..Header::default()
    };
    let bytes = Bytes::new();
    let proposal = Proposal::batch(vec![Op::Create { key, header, bytes }]);
    let results = replica.propose(proposal, Lane::System).await?;
    Ok(results.iter().all(OpResult::is_done))
}

fn key(id: ReplicaId) -> Key {
    Key::new(CONFIGURATION, "", format!("{PREFIX}{id}"))
}

fn given(snapshot: &Snapshot) -> impl Iterator<Item = ReplicaId> {
    let settings = snapshot.list(CONFIGURATION, None, None);
    settings.filter_map(|setting| setting.key.name.strip_prefix(PREFIX)?.parse().ok())
}
