//! The feed has the objects that every node needs: Services, EndpointSlices, and the fields of
//! Nodes from which routes are made. They are read and encoded once for all sessions. Each session
//! only holds its position in a table.
//!
//! Sessions are woken in rounds. The first change starts a round at once; the next round follows
//! after a pause that grows with the number of sessions. So the number of messages depends on time,
//! and not on the rate of changes. The changes of a round are encoded once, too. Only a session
//! that resumes or has missed a round encodes a pass of its own.

mod form;
mod pass;
pub(crate) mod reader;
mod slice;
mod table;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::resources::{ENDPOINT_SLICES, NODES, ResourceId, SERVICES};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_internal_proto::node::FeedRequest;
use kontiki_state::{Store, Subscription};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use self::form::Form;
use self::reader::Reader;
use self::table::Table;
use crate::assignment::ingress::IngressRoutes;
use crate::assignment::network_policies::Policies;
use crate::assignment::subscribe_all;

const RESOURCES: [&ResourceId; 3] = [SERVICES, ENDPOINT_SLICES, NODES];
/// The pause after a round, for each session that the round has woken. It is several times as long
/// as sending one message takes.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(600);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Up to this number of nodes, the compact table is built before a session needs it, so that nodes
/// of other replicas can resume. Larger clusters may consist of hollow nodes, which never need it.
const MAX_EAGER_NODES: usize = 20_000;

pub(crate) struct Feed {
    tables: Arc<Tables>,
    rounds: watch::Sender<()>,
    epoch: u64,
    /// Dropping it ends the follower.
    _running: oneshot::Sender<()>,
}

struct Tables {
    store: Store,
    compact: Arc<Table>,
    /// The table in the whole form, which exists only while older agents read it.
    whole: Mutex<Weak<Table>>,
}

impl Feed {
    /// Follows a store until the feed is dropped. Changes of `policies` and `routes` start rounds
    /// too.
    pub(crate) fn start(
        store: Store,
        history_id: &str,
        policies: watch::Receiver<Arc<Policies>>,
        routes: Arc<IngressRoutes>,
    ) -> Self {
        let (changed, subscriptions) = subscribe_all(&store, RESOURCES);
        changed.notify_one();
        let tables = Arc::new(Tables {
            compact: Arc::new(Table::new(store.clone(), Form::Compact)),
            whole: Mutex::default(),
            store,
        });
        let rounds = watch::Sender::new(());
        let (running, stopped) = oneshot::channel();
        let epoch = epoch(history_id);
        let follower = Follower {
            epoch,
            tables: Arc::clone(&tables),
            rounds: rounds.clone(),
            policies,
            routes,
            changed,
            _subscriptions: subscriptions,
        };
        spawn(TaskKind::Session, follower.run(stopped));
        Self { tables, rounds, epoch, _running: running }
    }

    /// A receiver that is notified of each round. Subscribe before reading, so that no change is
    /// missed.
    pub(crate) fn rounds(&self) -> watch::Receiver<()> {
        self.rounds.subscribe()
    }

    /// A reader of the form that the agent knows, which resumes at the agent's position if it can.
    pub(crate) fn reader(&self, request: Option<FeedRequest>) -> Reader {
        let table = match request {
            Some(_) => Arc::clone(&self.tables.compact),
            None => self.tables.whole(),
        };
        Reader::new(table, self.epoch, request.unwrap_or_default())
    }
}

impl Tables {
    fn whole(&self) -> Arc<Table> {
        let mut shared = self.whole.lock();
        shared.upgrade().unwrap_or_else(|| {
            let table = Arc::new(Table::new(self.store.clone(), Form::Whole));
            *shared = Arc::downgrade(&table);
            table
        })
    }

    /// Brings the tables up to date. Returns whether one has changed since the last call.
    fn follow(&self) -> bool {
        if self.compact.is_built() || self.store.snapshot().count(NODES) <= MAX_EAGER_NODES {
            self.compact.catch_up();
        }
        let whole = self.whole.lock().upgrade();
        let has_whole_changed = whole.is_some_and(|table| {
            table.catch_up();
            table.take_changed()
        });
        self.compact.take_changed() || has_whole_changed
    }
}

struct Follower {
    epoch: u64,
    tables: Arc<Tables>,
    rounds: watch::Sender<()>,
    policies: watch::Receiver<Arc<Policies>>,
    routes: Arc<IngressRoutes>,
    changed: Arc<Notify>,
    _subscriptions: [Subscription; RESOURCES.len()],
}

impl Follower {
    /// The tables follow the store between rounds too, so that they never fall behind the store's
    /// history of events.
    async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        let mut is_due = false;
        let mut pause_end = Instant::now();
        loop {
            tokio::select! {
                biased;
                _ = &mut stopped => return,
                () = sleep_until(pause_end), if is_due => {}
                Ok(()) = self.policies.changed() => is_due = true,
                () = self.routes.changed() => is_due = true,
                () = self.changed.notified() => is_due |= self.tables.follow(),
            }
            if is_due && Instant::now() >= pause_end {
                self.end_round();
                is_due = false;
                pause_end = Instant::now() + pause(self.rounds.receiver_count());
            }
        }
    }

    /// Encodes the changes of a round, and wakes the sessions.
    fn end_round(&self) {
        // A new route must not come before the endpoints of its backend. So the round gets all
        // changes that the store had when the routes were computed, and is published first.
        let routes = self.routes.take_batch();
        if routes.is_some() {
            self.tables.follow();
        }
        self.tables.compact.end_round(self.epoch);
        if let Some(batch) = routes {
            self.routes.publish(batch);
        }
        self.rounds.send_replace(());
    }
}

fn pause(n_sessions: usize) -> Duration {
    let n_sessions = u32::try_from(n_sessions).unwrap_or(u32::MAX);
    PAUSE_PER_SESSION.saturating_mul(n_sessions).min(MAX_PAUSE)
}

/// FNV-1a, which unlike the standard library's hash is the same in every build.
///
/// A release that changes what the feed contains of an object must also change the epoch, or agents
/// would resume with objects of two forms.
fn epoch(history_id: &str) -> u64 {
    history_id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
