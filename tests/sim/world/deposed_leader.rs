//! A leader is replaced while its lease still runs, and then receives responses that its followers
//! sent before the election.

use std::time::Duration;

use tokio::time::sleep;

use super::isolated_leader::write;
use super::{World, spawn};
use crate::bug::Bug;
use crate::client::read_linearizably;
use crate::invariants::convergence;

/// The longest time for a sync and a message, after which all responses are being held.
const RESPONSE_TIME: Duration = Duration::from_millis(12);
/// How long the read waits for the first delayed response.
const READ_HEAD_START: Duration = Duration::from_millis(25);
/// The time between two delayed responses, in which the leader announces a commit.
const RESPONSE_GAP: Duration = Duration::from_millis(3);

/// Polls often, because the whole scenario has to fit into one lease.
async fn until<T>(name: &str, find: impl Fn() -> Option<T>) -> T {
    let polling = async {
        loop {
            match find() {
                Some(found) => return found,
                None => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    convergence::end(name, polling).await
}

impl World {
    /// Panics if a read at the old leader misses a write that its successor has acknowledged.
    pub async fn depose_leader(seed: u64, bug: Option<Bug>) {
        let world = Self::bootstrap(seed, bug).await;
        *world.omits_terms.lock() = seed % 2 == 1;
        let old = world.leader().unwrap();
        // The leader only streams to followers that have caught up.
        assert!(write(world.clone(), old, "first".to_owned()).await);
        world.await_agreement().await;

        let mut followers = world.replicas();
        followers.retain(|id| *id != old);
        let last_index = |id| world.running(id).unwrap().consensus.status().last_log_index;
        let before = last_index(old);
        *world.held_responses.lock() = followers.iter().map(|id| (*id, old)).collect();
        let writing = write(world.clone(), old, "old".to_owned());
        spawn(async move {
            writing.await;
        });
        let is_replicated = || followers.iter().all(|id| last_index(*id) > before);
        until("replication", || is_replicated().then_some(())).await;
        sleep(RESPONSE_TIME).await;

        assert!(read_linearizably(&world, old).await.is_some());
        world.reject_connections(old);
        let new = until("the election", || world.another_leader(old)).await;
        assert!(write(world.clone(), new, "new".to_owned()).await);
        let revision = world.store(new).unwrap().revision();
        let release = async {
            sleep(READ_HEAD_START).await;
            for follower in &followers {
                sleep(RESPONSE_GAP).await;
                world.held_responses.lock().remove(&(*follower, old));
            }
        };
        let (read, ()) = tokio::join!(read_linearizably(&world, old), release);
        let read = read.map(|snapshot| snapshot.revision());
        assert!(
            read.is_none_or(|read| read >= revision),
            "seed {seed}: a read of {read:?} misses revision {revision}"
        );
    }
}
