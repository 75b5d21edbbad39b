//! Tests of the queue of sessions as agents and the leader see it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_apiserver::NodeLiveness as _;
use kontiki_internal_proto::node::Hello;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_registry::AdmitAll;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::queue::{MAX_CONCURRENT_OPENS, SYNC_TIMEOUT};
use crate::Dispatcher;
use crate::testing::{Agent, TestCluster, hello};

/// Opens as many sessions as the queue admits. Their agents only read the Welcome.
async fn fill_queue(dispatcher: &Dispatcher) -> Vec<Agent> {
    let mut agents = Vec::new();
    for idx in 0..MAX_CONCURRENT_OPENS {
        let name = format!("n{idx}");
        let hello = Hello { without_network: true, ..hello(&name, "") };
        let mut agent = Agent::open(dispatcher, &name, hello, Arc::new(AdmitAll)).await;
        assert!(matches!(agent.next().await, Ok(ToAgent::Welcome(_))));
        agents.push(agent);
    }
    agents
}

#[tokio::test(start_paused = true)]
async fn session_keeps_its_permit_until_it_has_all_data_or_is_too_slow() {
    let dispatcher = TestCluster::new().replica(1);
    let start = Instant::now();
    let mut admitted = fill_queue(&dispatcher).await;
    let mut first = Agent::hello(&dispatcher, "first", "first").await;
    let mut second = Agent::hello(&dispatcher, "second", "second").await;
    sleep(SYNC_TIMEOUT / 2).await;
    assert!(first.next().now_or_never().is_none());
    assert!(dispatcher.last_heartbeat_unix_ms("first").is_some(), "a queued node is alive");

    admitted[0].complete_assignment().await;
    assert!(matches!(first.next().await, Ok(ToAgent::Welcome(_))));
    assert_eq!(start.elapsed(), SYNC_TIMEOUT / 2);
    assert!(matches!(second.next().await, Ok(ToAgent::Welcome(_))));
    assert_eq!(start.elapsed(), SYNC_TIMEOUT);
    admitted[1].complete_assignment().await;
}

#[tokio::test(start_paused = true)]
async fn leader_learns_that_the_queue_of_a_follower_stays_full() {
    let cluster = TestCluster::new();
    let leader = cluster.replica(1);
    let follower = cluster.replica(2);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(leader.last_overload_unix_ms(), None);
    let _admitted = fill_queue(&follower).await;
    sleep(SYNC_TIMEOUT).await;
    assert!(leader.last_overload_unix_ms().is_some());
}

#[tokio::test]
async fn node_counts_as_alive_if_the_replica_cannot_serve_it_but_not_if_it_is_refused() {
    let dispatcher = TestCluster::new().replica(1);
    let invalid = Hello { node_json: "[]".into(), ..hello("n1", "") };
    let mut refused = Agent::open(&dispatcher, "n1", invalid, Arc::new(AdmitAll)).await;
    assert_eq!(refused.next().await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(dispatcher.last_heartbeat_unix_ms("n1"), None);

    dispatcher.shutdown();
    let mut turned_away = Agent::hello(&dispatcher, "n1", "n1").await;
    assert_eq!(turned_away.next().await.unwrap_err().code(), Code::Unavailable);
    assert!(dispatcher.last_heartbeat_unix_ms("n1").is_some());
}
