//! Internal records: JSON values in the replicated store that the API does not expose.
//!
//! Every write is a compare-and-swap. Writes use the high-priority queue [`Lane::System`], so they
//! are accepted even if the store has reached its quota or a disk is nearly full.
//!
//! A record that cannot be decoded, for example because a later release wrote it, is never simply
//! overwritten. [`IfUndecodable`] says what a write does instead.

use std::borrow::Cow;
use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::retry::Policy;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{
    Header, Key, Object, Op, OpResult, Precondition, Proposal, Revision, Snapshot,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Lane, ProposeError, ReplicatedStore};

/// The attempts of [`Record::update`] take about 30 seconds together, which outlasts an election.
const UPDATE_POLICY: Policy = Policy::attempts(23)
    .with_backoff(Backoff::new(Duration::from_millis(10), Duration::from_secs(2)));
/// The prefix of the name under which a copy of an undecodable record is kept.
const SET_ASIDE_PREFIX: &str = "undecodable.";

/// What a write does if the stored record cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfUndecodable {
    /// The write fails. Choose this if acting without the record's contents could do harm.
    Refuse,
    /// The write succeeds, and the same transaction saves the old bytes as the record
    /// `undecodable.NAME`, replacing any earlier copy. Choose this if the cluster must go on and
    /// can rebuild the contents.
    SetAside,
}

/// The name and type of an internal record.
pub struct Record<T> {
    name: Cow<'static, str>,
    if_undecodable: IfUndecodable,
    value: PhantomData<fn() -> T>,
}

/// A stored record does not have the form that this release expects.
#[derive(Debug, thiserror::Error)]
#[error("the internal record {name:?} is damaged, or was written by a later release")]
pub struct Undecodable {
    name: String,
    #[source]
    source: serde_json::Error,
}

/// Why a record was not written.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(transparent)]
    Undecodable(#[from] Undecodable),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("other writers keep changing the internal record {0:?}")]
    Contended(String),
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Record<T> {
    pub const fn new(name: &'static str, if_undecodable: IfUndecodable) -> Self {
        Self { name: Cow::Borrowed(name), if_undecodable, value: PhantomData }
    }

    /// A record whose name is only known at run time, such as the record of one volume.
    pub fn named(name: impl Into<String>, if_undecodable: IfUndecodable) -> Self {
        Self { name: Cow::Owned(name.into()), if_undecodable, value: PhantomData }
    }

    pub fn key(&self) -> Key {
        Key::new(CONFIGURATION, "", &*self.name)
    }

    /// The revision at which the record was last written, or `None` if it does not exist.
    pub fn revision(&self, snapshot: &Snapshot) -> Option<Revision> {
        self.find(snapshot).map(|stored| stored.revision)
    }

    /// The record's value, or `None` if it does not exist. Each revision is decoded only once.
    pub fn read(&self, snapshot: &Snapshot) -> Result<Option<Arc<T>>, Undecodable> {
        self.find(snapshot).map(|stored| stored.project(Self::decode)).transpose()
    }

    /// Like `read`, for a caller that has to go on in any case. If the record cannot be decoded,
    /// this logs the error and returns `None`.
    pub fn read_or_log(&self, snapshot: &Snapshot) -> Option<Arc<T>> {
        /// Marks a revision of the record whose error is already in the log.
        struct Logged;

        let stored = self.find(snapshot)?;
        let log_once = |error: &Undecodable| {
            let Ok(_) = stored.project(|_| {
                tracing::error!(cause = %error.source, "{error}");
                Ok::<_, Infallible>(Logged)
            });
        };
        stored.project(Self::decode).inspect_err(log_once).ok()
    }

    /// Decodes an object that a listing of the records has returned.
    pub fn decode(stored: &Object) -> Result<T, Undecodable> {
        serde_json::from_slice(&stored.bytes())
            .map_err(|source| Undecodable { name: stored.key.name.to_string(), source })
    }

    /// Stores `value` if the record is still at the revision `read_at`, where `None` means that it
    /// did not exist. Returns false if the record has changed, or if `store` only accepts writes in
    /// a Raft term that has ended.
    pub async fn write(
        &self,
        store: &dyn ReplicatedStore,
        read_at: Option<Revision>,
        value: &T,
    ) -> Result<bool, RecordError> {
        let snapshot = store.store().snapshot();
        if self.revision(&snapshot) != read_at {
            return Ok(false);
        }
        let ops = self.write_ops(&snapshot, value)?;
        drop(snapshot);
        Ok(commit(store, ops).await?)
    }

    /// The operations that replace the record as it is in `snapshot`. They must be committed in one
    /// transaction.
    pub fn write_ops(&self, snapshot: &Snapshot, value: &T) -> Result<Vec<Op>, Undecodable> {
        let stored = self.find(snapshot);
        let mut ops = vec![put(self.key(), stored.as_deref(), encode(value))];
        if let Some(stored) = stored
            && let Err(error) = Self::decode(&stored)
        {
            if self.if_undecodable == IfUndecodable::Refuse {
                return Err(error);
            }
            let copy = Key::new(CONFIGURATION, "", format!("{SET_ASIDE_PREFIX}{}", self.name));
            tracing::warn!(cause = %error.source, "{error}. Keeping a copy as {:?}.", copy.name);
            let earlier_copy = snapshot.get(&copy);
            ops.push(put(copy, earlier_copy.as_deref(), Bytes::copy_from_slice(&stored.bytes())));
        }
        Ok(ops)
    }

    /// Deletes the record if it is still at the revision `read_at`. Returns whether it did.
    pub async fn remove(
        &self,
        store: &dyn ReplicatedStore,
        read_at: Revision,
    ) -> Result<bool, ProposeError> {
        let delete = Op::Delete { key: self.key(), pre: Precondition::revision(read_at) };
        commit(store, vec![delete]).await
    }

    /// Creates, changes or deletes the record, and tries again after a conflict or an election.
    ///
    /// `change` gets the current value and returns the next one, where `None` stands for no record.
    /// Nothing is written if the value stays the same.
    ///
    /// `change` must be idempotent. It is called again for each attempt, and an attempt that seemed
    /// to fail may in fact have been committed.
    pub async fn update(
        &self,
        store: &dyn ReplicatedStore,
        mut change: impl FnMut(&Snapshot, Option<T>) -> Option<T>,
    ) -> Result<(), RecordError> {
        let contended = || RecordError::Contended(self.name.to_string());
        let mut failure = contended();
        let mut attempts = UPDATE_POLICY.start();
        while attempts.next().await {
            let Some(ops) = self.plan(&store.store().snapshot(), &mut change)? else {
                return Ok(());
            };
            failure = match commit(store, ops).await {
                Ok(true) => return Ok(()),
                Ok(false) => contended(),
                Err(error @ (ProposeError::TooLarge | ProposeError::Stopping)) => {
                    return Err(error.into());
                }
                Err(error) => error.into(),
            };
        }
        Err(failure)
    }

    /// The operations of one attempt of `update`, or `None` if nothing changes.
    fn plan(
        &self,
        snapshot: &Snapshot,
        change: impl FnOnce(&Snapshot, Option<T>) -> Option<T>,
    ) -> Result<Option<Vec<Op>>, Undecodable> {
        let stored = self.find(snapshot);
        let before = match stored.as_deref().map(Self::decode).transpose() {
            Err(_) if self.if_undecodable == IfUndecodable::SetAside => None,
            decoded => decoded?,
        };
        let encoded_before = before.as_ref().map(encode);
        let after = change(snapshot, before);
        if after.as_ref().map(encode) == encoded_before {
            return Ok(None);
        }
        match after {
            Some(after) => self.write_ops(snapshot, &after).map(Some),
            None => Ok(stored.map(|stored| {
                vec![Op::Delete { key: self.key(), pre: Precondition::revision(stored.revision) }]
            })),
        }
    }

    fn find(&self, snapshot: &Snapshot) -> Option<Arc<Object>> {
        snapshot.find(CONFIGURATION, "", &self.name)
    }
}

fn encode<T: Serialize>(value: &T) -> Bytes {
    serde_json::to_vec(value).expect("a record serializes to JSON").into()
}

/// The operation that creates a record, or replaces the given revision of it.
fn put(key: Key, stored: Option<&Object>, bytes: Bytes) -> Op {
    match stored {
        Some(stored) => {
            let header = Header { uid: stored.header.uid.clone(), ..Header::default() };
            Op::Update { key, pre: Precondition::revision(stored.revision), header, bytes }
        }
        None => {
            // The store treats a second creation with the same UID as a retry, and reports success.
            // With a random UID, the loser of a race fails instead.
            let uid = format!("{:016x}{:016x}", SystemRandom.bits(), SystemRandom.bits());
            Op::Create { key, header: Header { uid: uid.into(), ..Header::default() }, bytes }
        }
    }
}

/// Returns whether all operations have taken effect.
async fn commit(store: &dyn ReplicatedStore, ops: Vec<Op>) -> Result<bool, ProposeError> {
    let proposal = if ops.len() == 1 { Proposal::batch(ops) } else { Proposal::transaction(ops) };
    Ok(store.propose(proposal, Lane::System).await?.iter().all(OpResult::is_done))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SoleReplica;

    const NUMBER: Record<u32> = Record::new("n", IfUndecodable::Refuse);
    /// The same record, as a later release with another format would write it.
    const TEXT: Record<String> = Record::new("n", IfUndecodable::Refuse);

    fn read<T>(record: &Record<T>, replica: &SoleReplica) -> Option<T>
    where
        T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        record.read(&replica.store().snapshot()).unwrap().map(Arc::unwrap_or_clone)
    }

    #[tokio::test]
    async fn only_one_of_two_concurrent_creations_succeeds() {
        let replica = SoleReplica::new("c");
        let empty = replica.store().snapshot();
        assert!(commit(&*replica, NUMBER.write_ops(&empty, &1).unwrap()).await.unwrap());
        assert!(!commit(&*replica, NUMBER.write_ops(&empty, &2).unwrap()).await.unwrap());
        assert!(!NUMBER.write(&*replica, None, &3).await.unwrap());
        assert_eq!(read(&NUMBER, &replica), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn update_outlasts_an_election_and_skips_a_write_that_changes_nothing() {
        let replica = SoleReplica::new("c");
        replica.fail_next(5, ProposeError::NoLeader);
        NUMBER.update(&*replica, |_, number| Some(number.unwrap_or(0) + 1)).await.unwrap();
        assert_eq!(read(&NUMBER, &replica), Some(1));

        replica.fail_next(usize::MAX, ProposeError::NoLeader);
        NUMBER.update(&*replica, |_, number| number).await.unwrap();
        let error = NUMBER.update(&*replica, |_, _| None).await.unwrap_err();
        assert!(matches!(error, RecordError::Propose(ProposeError::NoLeader)), "{error}");

        replica.fail_next(0, ProposeError::NoLeader);
        NUMBER.update(&*replica, |_, _| None).await.unwrap();
        assert_eq!(read(&NUMBER, &replica), None);
    }

    #[tokio::test]
    async fn undecodable_record_is_refused_or_kept_as_a_copy() {
        let replica = SoleReplica::new("c");
        TEXT.write(&*replica, None, &"later".to_owned()).await.unwrap();
        let snapshot = replica.store().snapshot();
        assert!(NUMBER.read(&snapshot).is_err());
        assert!(NUMBER.write(&*replica, NUMBER.revision(&snapshot), &1).await.is_err());
        assert!(NUMBER.update(&*replica, |_, _| Some(1)).await.is_err());
        assert!(NUMBER.update(&*replica, |_, _| None).await.is_err());
        assert_eq!(read(&TEXT, &replica).unwrap(), "later");

        let rebuilt = Record::<u32>::new("n", IfUndecodable::SetAside);
        rebuilt.update(&*replica, |_, _| Some(1)).await.unwrap();
        assert_eq!(read(&NUMBER, &replica), Some(1));
        let copy = Record::<String>::new("undecodable.n", IfUndecodable::Refuse);
        assert_eq!(read(&copy, &replica).unwrap(), "later");
    }
}
