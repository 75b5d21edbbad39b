//! One-way partitions: a leader that can send but not receive is replaced, although its heartbeats
//! still arrive. Delayed responses must not make it believe that it is still the leader.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use kontiki_consensus::transport::{
    Inbound, Messages, OutgoingSnapshot, Peer, Request, RequestKind, Transport, TransportError,
};
use kontiki_consensus::{Consensus, Timing};
use kontiki_replication::{CallError, CallStream, Member, ReplicaId};
use parking_lot::RwLock;
use tokio::time::timeout;

use crate::common::{Cluster, POLL_INTERVAL, TIMEOUT, key, until};

/// An in-memory network. Like TCP, a cut link delays messages instead of dropping them.
#[derive(Default)]
struct Network {
    replicas: RwLock<HashMap<ReplicaId, Arc<dyn Inbound>>>,
    cut: RwLock<HashSet<(ReplicaId, ReplicaId)>>,
    /// Cut links that still deliver responses to appended entries.
    responding: RwLock<HashSet<(ReplicaId, ReplicaId)>>,
}

impl Network {
    async fn pass(&self, from: ReplicaId, to: ReplicaId) {
        while self.is_cut(from, to) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn pass_response(&self, from: ReplicaId, to: ReplicaId) {
        while self.is_cut(from, to) && !self.responding.read().contains(&(from, to)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_cut(&self, from: ReplicaId, to: ReplicaId) -> bool {
        self.cut.read().contains(&(from, to))
    }
}

/// One replica's transport.
struct Sender {
    network: Arc<Network>,
    me: ReplicaId,
}

impl Transport for Sender {
    fn request(
        &self,
        to: &Peer,
        request: Request,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let network = Arc::clone(&self.network);
        let me = self.me;
        let to = to.id;
        let responding = async move {
            network.pass(me, to).await;
            let receiver = network.replicas.read().get(&to).cloned();
            let Some(receiver) = receiver else {
                return Err(TransportError::NotSent("not there".to_owned()));
            };
            let response = receiver.request(me, request).await;
            network.pass(to, me).await;
            response
        };
        async move {
            let response = timeout(limit, responding).await;
            response.unwrap_or_else(|_| Err(TransportError::Lost("no answer in time".to_owned())))
        }
        .boxed()
    }

    fn append_stream(
        &self,
        to: &Peer,
        requests: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Messages, TransportError>> {
        let network = Arc::clone(&self.network);
        let me = self.me;
        let to = to.id;
        async move {
            let receiver = network.replicas.read().get(&to).cloned();
            let receiver =
                receiver.ok_or_else(|| TransportError::NotSent("not there".to_owned()))?;
            let there = Arc::clone(&network);
            let requests = requests.then(move |request| {
                let network = Arc::clone(&there);
                async move {
                    network.pass(me, to).await;
                    Ok(request)
                }
            });
            let responses = receiver.append_stream(me, requests.boxed()).then(move |response| {
                let network = Arc::clone(&network);
                async move {
                    network.pass_response(to, me).await;
                    response
                }
            });
            Ok(responses.boxed())
        }
        .boxed()
    }

    fn install_snapshot(
        &self,
        _: &Peer,
        _: Bytes,
        _: Bytes,
        _: OutgoingSnapshot,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        panic!("no replica lags enough to need a snapshot")
    }

    fn has_exited(&self, _: &Peer) -> BoxFuture<'static, bool> {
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

/// Starts three replicas. Returns the cluster, its network, the leader and the followers.
async fn start() -> (Cluster, Arc<Network>, ReplicaId, Vec<ReplicaId>) {
    let mut cluster = Cluster::empty(Timing::default());
    let network = Arc::new(Network::default());
    let ids = [1, 2, 3];
    for id in ids {
        let sender = Sender { network: Arc::clone(&network), me: id };
        let replica = Consensus::start_with(cluster.config(id), Arc::new(sender)).await.unwrap();
        network.replicas.write().insert(id, replica.inbound());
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
    // A new leader waits for each response of a follower before it sends more. It only streams once
    // the follower has caught up, which the write proves.
    let all_acknowledged = || {
        let status = cluster.get(leader).status();
        let has_acknowledged =
            |member: &Member| member.matched_index == Some(status.last_log_index);
        status.members.iter().all(has_acknowledged)
    };
    until("the followers to catch up", all_acknowledged).await;
    cluster.write(leader, "first").await.unwrap();
    let written = cluster.get(leader).store().snapshot().index();
    until("the followers to take the write", || {
        cluster.get(leader).status().last_log_index >= written && all_acknowledged()
    })
    .await;
    let others = ids.into_iter().filter(|id| *id != leader).collect();
    (cluster, network, leader, others)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_cannot_receive_is_replaced() {
    let (cluster, network, isolated, others) = start().await;
    let term = cluster.get(isolated).leadership().borrow().term;

    network.cut.write().extend(others.iter().map(|id| (*id, isolated)));
    // The isolated leader accepts the write but cannot commit it, so the write is retried with the
    // next leader.
    let written = timeout(TIMEOUT, cluster.write(others[0], "after")).await;
    assert!(written.unwrap().unwrap()[0].is_done());
    let now = *cluster.get(others[0]).leadership().borrow();
    assert!(now.term > term && now.leader != Some(isolated), "{now:?}");

    network.cut.write().clear();
    cluster.read(isolated).await;
    let snapshot = cluster.get(isolated).store().snapshot();
    assert!(snapshot.get(&key("after")).is_some(), "the old leader must catch up");
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_for_a_read_index_confirms_the_leader_only_in_its_term_and_from_a_voter() {
    let (cluster, network, leader, others) = start().await;
    // No heartbeat is answered from now on, and the leader hears of no later term.
    network.cut.write().extend(others.iter().flat_map(|id| [(*id, leader), (leader, *id)]));
    let term = cluster.get(leader).leadership().borrow().term;
    let written = cluster.get(leader).store().snapshot().index();
    let ask = async |from: ReplicaId, term: u64| {
        let request = Request {
            kind: RequestKind::ReadIndex,
            payload: postcard::to_vec(&term).unwrap().into(),
        };
        let response = cluster.get(leader).inbound().request(from, request).await;
        postcard::from_bytes::<Option<u64>>(&response.unwrap()).unwrap()
    };
    assert!(ask(others[0], term).await > Some(written));
    assert_eq!(ask(others[0], term + 1).await, None);
    assert_eq!(ask(9, term).await, None);
    network.cut.write().clear();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_answers_a_request_for_a_read_index_with_its_term() {
    let (cluster, _network, leader, others) = start().await;
    let term = cluster.get(leader).leadership().borrow().term;
    let request =
        Request { kind: RequestKind::ReadIndex, payload: postcard::to_vec(&term).unwrap().into() };
    let follower = cluster.get(others[0]).inbound();
    let response = follower.request(leader, request).await.unwrap();
    let answer: (Option<u64>, u64) = postcard::from_bytes(&response).unwrap();
    assert_eq!(answer, (None, term));
    let for_older_versions: Option<u64> = postcard::from_bytes(&response).unwrap();
    assert_eq!(for_older_versions, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_serves_reads_whichever_follower_is_silent() {
    let (cluster, network, leader, others) = start().await;
    for silent in others {
        *network.cut.write() = HashSet::from([(silent, leader)]);
        for _ in 0..3 {
            cluster.get(leader).read_barrier().await.unwrap();
        }
    }
    network.cut.write().clear();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_responses_do_not_let_a_deposed_leader_serve_stale_reads() {
    let (cluster, network, isolated, others) = start().await;
    let last = |id| cluster.get(id).status().last_log_index;
    let before = last(isolated);
    network.cut.write().extend(others.iter().map(|id| (*id, isolated)));

    // Both followers receive this entry from the isolated leader, and then elect a leader and write
    // without it.
    let old = cluster.write(isolated, "old");
    let fail_over = async {
        until("the entry", || others.iter().all(|id| last(*id) > before)).await;
        let mut leadership = cluster.get(others[0]).leadership();
        let another = leadership.wait_for(|now| now.leader.is_some_and(|id| id != isolated));
        timeout(TIMEOUT, another).await.unwrap().unwrap();
        cluster.write(others[0], "new").await.unwrap();

        network.cut.write().extend(others.iter().map(|id| (isolated, *id)));
        let reading = async {
            let read = cluster.get(isolated).read_barrier().await;
            let snapshot = cluster.get(isolated).store().snapshot();
            read.is_err() || snapshot.get(&key("new")).is_some()
        };
        // Without a term in the request, the old leader has to ask the followers.
        let written = cluster.get(others[0]).store().snapshot().index();
        let asking = async {
            let request = Request { kind: RequestKind::ReadIndex, payload: Bytes::new() };
            let inbound = cluster.get(isolated).inbound();
            let response = inbound.request(others[0], request).await.unwrap();
            postcard::from_bytes::<Option<u64>>(&response).unwrap()
        };
        // The first response commits the entry. The old leader would announce that to the other
        // follower before its response.
        let delayed_responses = async {
            network.responding.write().insert((others[0], isolated));
            until("a commit", || cluster.get(isolated).status().committed_index > before).await;
            network.responding.write().insert((others[1], isolated));
            until("all answers", || {
                let members = cluster.get(isolated).members();
                let other = members.iter().find(|member| member.id == others[1]);
                other.is_some_and(|other| other.matched_index > Some(before))
            })
            .await;
            network.cut.write().clear();
        };
        let (is_fresh, next, ()) = tokio::join!(reading, asking, delayed_responses);
        assert!(next.is_none_or(|next| next > written), "{next:?}");
        assert!(is_fresh, "a read missed a write that was acknowledged before it");
    };
    let _ = tokio::join!(old, fail_over);
    cluster.assert_equal().await;
}
