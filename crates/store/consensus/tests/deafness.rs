//! A leader that reaches the others and hears nobody is succeeded, though its connections stand and its heartbeats arrive. What it
//! hears later, of before, does not put it back into office.

#![allow(clippy::unwrap_used)]

#[path = "common/cluster.rs"]
mod common;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::{Cluster, PATIENCE, key};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use kontiki_consensus::disk::Snapshot;
use kontiki_consensus::transport::{Inbound, Messages, Peer, Request, Transport, TransportError};
use kontiki_consensus::{Consensus, Timing};
use kontiki_replication::{CallError, CallStream, Member, ReplicaId};
use parking_lot::RwLock;
use tokio::time::timeout;

/// Ways in memory that hold messages back while they are cut, as connections do.
#[derive(Default)]
struct Ways {
    replicas: RwLock<HashMap<ReplicaId, Arc<dyn Inbound>>>,
    cut: RwLock<HashSet<(ReplicaId, ReplicaId)>>,
    /// Cut ways that let answers to entries through.
    answering: RwLock<HashSet<(ReplicaId, ReplicaId)>>,
}

const LOOK: Duration = Duration::from_millis(5);

impl Ways {
    async fn pass(&self, from: ReplicaId, to: ReplicaId) {
        while self.is_cut(from, to) {
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn pass_answer(&self, from: ReplicaId, to: ReplicaId) {
        while self.is_cut(from, to) && !self.answering.read().contains(&(from, to)) {
            tokio::time::sleep(LOOK).await;
        }
    }

    fn is_cut(&self, from: ReplicaId, to: ReplicaId) -> bool {
        self.cut.read().contains(&(from, to))
    }
}

/// The ways from one replica.
struct Sender {
    ways: Arc<Ways>,
    me: ReplicaId,
}

impl Transport for Sender {
    fn request(
        &self,
        to: &Peer,
        request: Request,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (ways, me, to) = (Arc::clone(&self.ways), self.me, to.id);
        let answering = async move {
            ways.pass(me, to).await;
            let receiver = ways.replicas.read().get(&to).cloned();
            let Some(receiver) = receiver else {
                return Err(TransportError::NotSent("not there".to_owned()));
            };
            let answer = receiver.request(me, request).await;
            ways.pass(to, me).await;
            answer
        };
        async move {
            let answer = timeout(limit, answering).await;
            answer.unwrap_or_else(|_| Err(TransportError::Lost("no answer in time".to_owned())))
        }
        .boxed()
    }

    fn append_stream(
        &self,
        to: &Peer,
        requests: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Messages, TransportError>> {
        let (ways, me, to) = (Arc::clone(&self.ways), self.me, to.id);
        async move {
            let receiver = ways.replicas.read().get(&to).cloned();
            let receiver =
                receiver.ok_or_else(|| TransportError::NotSent("not there".to_owned()))?;
            let there = Arc::clone(&ways);
            let requests = requests.then(move |request| {
                let ways = Arc::clone(&there);
                async move {
                    ways.pass(me, to).await;
                    Ok(request)
                }
            });
            let answers = receiver.append_stream(me, requests.boxed());
            let answers = answers.then(move |answer| {
                let ways = Arc::clone(&ways);
                async move {
                    ways.pass_answer(to, me).await;
                    answer
                }
            });
            Ok(answers.boxed())
        }
        .boxed()
    }

    fn install_snapshot(
        &self,
        _: &Peer,
        _: Bytes,
        _: Bytes,
        _: Snapshot,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        panic!("nobody falls that far behind")
    }

    fn has_ended(&self, _: &Peer) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }

    fn call(
        &self,
        _: &Peer,
        method: &'static str,
        _: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        std::future::ready(Err(CallError::UnknownMethod(method.to_owned()))).boxed()
    }
}

/// Three replicas, the one that leads, and the others.
async fn start() -> (Cluster, Arc<Ways>, ReplicaId, Vec<ReplicaId>) {
    let mut cluster = Cluster::empty(Timing::default());
    let ways = Arc::new(Ways::default());
    let ids = [1, 2, 3];
    for id in ids {
        let sender = Sender {
            ways: Arc::clone(&ways),
            me: id,
        };
        let replica = Consensus::start_with(cluster.config(id), Arc::new(sender)).await;
        let replica = replica.unwrap();
        ways.replicas.write().insert(id, replica.inbound());
        cluster.join(id, replica);
    }
    let member = |id| Member {
        id,
        name: format!("r{id}"),
        peer_endpoint: format!("peer-{id}"),
        api_endpoint: format!("api-{id}"),
        voter: true,
        leader: false,
        matched_index: None,
    };
    let members = ids.map(member).to_vec();
    cluster.get(1).bootstrap(members).await.unwrap();
    let leader = cluster.leader().await;
    for id in ids {
        cluster.read(id).await;
    }
    // A new leader waits for each answer of a follower before it sends more. It only streams once the follower has caught up,
    // which the write proves.
    let all_have_answered = || {
        let status = cluster.get(leader).status();
        let has_answered = |it: &Member| it.matched_index == Some(status.last_log_index);
        status.members.iter().all(has_answered)
    };
    until("the followers to catch up", all_have_answered).await;
    cluster.write(leader, "first").await.unwrap();
    let written = cluster.get(leader).store().snapshot().index();
    until("the followers to take the write", || {
        cluster.get(leader).status().last_log_index >= written && all_have_answered()
    })
    .await;
    let others = ids.into_iter().filter(|id| *id != leader).collect();
    (cluster, ways, leader, others)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_hears_nobody_is_succeeded() {
    let (cluster, ways, deaf, others) = start().await;
    let term = cluster.get(deaf).leadership().borrow().term;

    ways.cut.write().extend(others.iter().map(|id| (*id, deaf)));
    // The deaf leader takes it, cannot commit it, and is in nobody's way for long.
    let written = timeout(PATIENCE, cluster.write(others[0], "after")).await;
    assert!(written.unwrap().unwrap()[0].is_done());
    let now = *cluster.get(others[0]).leadership().borrow();
    assert!(now.term > term && now.leader != Some(deaf), "{now:?}");

    ways.cut.write().clear();
    cluster.read(deaf).await;
    let snapshot = cluster.get(deaf).store().snapshot();
    assert!(snapshot.get(&key("after")).is_some(), "it follows again");
    cluster.assert_equal().await;
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let looking = async {
        while !is_so() {
            tokio::time::sleep(LOOK).await;
        }
    };
    timeout(PATIENCE, looking).await.expect(what);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_of_long_ago_let_no_deposed_leader_serve_reads() {
    let (cluster, ways, deaf, others) = start().await;
    let last = |id| cluster.get(id).status().last_log_index;
    let before = last(deaf);
    ways.cut.write().extend(others.iter().map(|id| (*id, deaf)));

    // Both others take it from the deaf leader, and then lead and write without it.
    let old = cluster.write(deaf, "old");
    let going_on = async {
        until("the entry", || others.iter().all(|id| last(*id) > before)).await;
        let mut leadership = cluster.get(others[0]).leadership();
        let another = leadership.wait_for(|now| now.leader.is_some_and(|id| id != deaf));
        timeout(PATIENCE, another).await.unwrap().unwrap();
        cluster.write(others[0], "new").await.unwrap();

        ways.cut.write().extend(others.iter().map(|id| (deaf, *id)));
        let reading = async {
            let read = cluster.get(deaf).read_barrier().await;
            let snapshot = cluster.get(deaf).store().snapshot();
            read.is_err() || snapshot.get(&key("new")).is_some()
        };
        // The first answer commits the entry, which the deaf leader would tell the other before that one's answer comes.
        let late_answers = async {
            ways.answering.write().insert((others[0], deaf));
            until("a commit", || {
                cluster.get(deaf).status().committed_index > before
            })
            .await;
            ways.answering.write().insert((others[1], deaf));
            until("all answers", || {
                let members = cluster.get(deaf).members();
                let other = members.iter().find(|member| member.id == others[1]);
                other.is_some_and(|other| other.matched_index > Some(before))
            })
            .await;
            ways.cut.write().clear();
        };
        let (is_fresh, ()) = tokio::join!(reading, late_answers);
        assert!(is_fresh, "a read missed what was acknowledged before it");
    };
    let _ = tokio::join!(old, going_on);
    cluster.assert_equal().await;
}
