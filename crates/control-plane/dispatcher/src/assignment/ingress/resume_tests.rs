//! Tests of what agents that read buckets receive, in rounds and when they reconnect.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_feed::{FeedCache, ProgressTracker};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_internal_proto::node::{Assignment, Change, Hello};
use kontiki_registry::AdmitAll;
use kontiki_routes::{CERTIFICATES, ROUTES};
use prost::Message as _;
use serde_json::json;

use super::reader::RouteReader;
use super::tests::{challenge, cluster_with_ingress, ingress};
use super::*;
use crate::Dispatcher;
use crate::assignment::{MAX_CHANGE_BYTES, removal};
use crate::testing::{Agent, TestCluster, hello, names};

/// The JSON of routes and certificates, by resource and name.
type Objects = BTreeMap<(String, String), Bytes>;

/// An agent's cache, and the routes and certificates that the cache has passed on.
#[derive(Default)]
struct Node {
    cache: FeedCache,
    tracker: ProgressTracker,
    objects: Objects,
}

impl Node {
    fn hello(&self) -> Hello {
        let feed = Some(self.cache.request());
        Hello { feed, digests: Some(self.cache.digests()), ..hello("n1", "") }
    }

    fn apply(&mut self, complete: bool, changes: Vec<Change>) {
        let assignment = Assignment { complete, changes, ..Assignment::default() };
        self.tracker.observe(&assignment).unwrap();
        if complete {
            self.objects.clear();
        }
        let changed = self.cache.apply(complete, assignment.changes).unwrap();
        self.objects.extend(by_name(&changed.objects));
        self.objects.retain(|_, json| !json.is_empty());
        assert_eq!(self.tracker.digests().route_buckets, self.cache.digests().route_buckets);
    }

    /// Opens a session, and applies its complete assignment, which it returns.
    async fn connect(&mut self, dispatcher: &Dispatcher) -> (Agent, Assignment) {
        let mut agent = Agent::open(dispatcher, "n1", self.hello(), Arc::new(AdmitAll)).await;
        assert!(matches!(agent.next().await, Ok(ToAgent::Welcome(_))));
        let complete = agent.complete_assignment().await;
        self.apply(true, complete.changes.clone());
        (agent, complete)
    }
}

fn by_name<'a>(changes: impl IntoIterator<Item = &'a AssignmentChange>) -> Objects {
    changes
        .into_iter()
        .filter(|it| it.resource == ROUTES.as_str() || it.resource == CERTIFICATES.as_str())
        .map(|it| ((it.resource.clone(), it.name.clone()), it.object_json.clone()))
        .collect()
}

/// What a new replica computes.
fn expected(cluster: &TestCluster) -> Objects {
    by_name(Desired::collect(&cluster.store.snapshot(), &GatewayIndex::default()).objects.values())
}

fn put_ingress(cluster: &TestCluster, name: &str, secret: &str, port: u64) {
    let mut object = ingress("kontiki");
    object["spec"]["tls"] = json!([{"secretName": secret, "hosts": [format!("{name}.io")]}]);
    object["spec"]["defaultBackend"]["service"]["port"]["number"] = port.into();
    cluster.put(INGRESSES, "default", name, object);
}

/// Stores a Secret of 3 kB whose content follows from `seed`.
fn put_secret(cluster: &TestCluster, name: &str, seed: u64) {
    let random = SeededRandom::new(seed);
    let words = ["YWJj", "ZGVm", "Z2hp", "amts", "bW5v", "cHFy", "c3R1", "dnd4"];
    let chain: String = (0..1000).map(|_| words[random.below(8) as usize]).collect();
    cluster.put(SECRETS, "default", name, json!({"data": {"tls.crt": chain, "tls.key": "a2V5"}}));
}

fn cluster_with_sites(n_sites: u64) -> Arc<TestCluster> {
    let cluster = cluster_with_ingress();
    for idx in 0..n_sites {
        let name = format!("s{idx}");
        put_secret(&cluster, &name, idx);
        put_ingress(&cluster, &name, &name, 80);
    }
    cluster
}

fn end_round(routes: &IngressRoutes) {
    routes.refresh();
    if let Some(batch) = routes.take_batch() {
        routes.publish(batch);
    }
}

/// The addresses of the compressed objects in some changes.
fn addresses(changes: &[Change]) -> Vec<*const u8> {
    let updates = changes.iter().filter_map(|change| match &change.content {
        Some(Content::RouteUpdate(update)) => Some(update.objects.as_ptr()),
        _ => None,
    });
    updates.collect()
}

#[tokio::test]
async fn node_that_moves_to_a_new_replica_gets_only_the_changed_buckets() {
    let cluster = cluster_with_sites(100);
    let mut node = Node::default();
    let (_, first) = node.connect(&cluster.replica(1)).await;
    let (_, unchanged) = node.connect(&cluster.replica(2)).await;
    assert!(!names(&unchanged).contains(&"routes".to_owned()));
    assert_eq!(node.objects, expected(&cluster));

    put_secret(&cluster, "s1", 1000);
    cluster.delete(INGRESSES, "default", "s2");
    let dispatcher = cluster.replica(3);
    let (mut agent, changed) = node.connect(&dispatcher).await;
    assert!(10 * changed.encoded_len() < first.encoded_len());
    assert_eq!(node.objects, expected(&cluster));

    put_ingress(&cluster, "s3", "s3", 81);
    let round = agent.assignment().await;
    assert_eq!(names(&round), ["routes"]);
    node.apply(false, round.changes);
    assert_eq!(node.objects, expected(&cluster));
}

#[tokio::test]
async fn node_that_may_no_longer_serve_ingresses_drops_their_keys() {
    let cluster = cluster_with_sites(1);
    let dispatcher = cluster.replica(1);
    let mut node = Node::default();
    node.connect(&dispatcher).await;
    assert_eq!(node.objects.len(), 3);
    cluster.put(NODES, "", "n1", json!({"metadata": {"labels": {NODE_LABEL: "false"}}}));
    node.connect(&dispatcher).await;
    assert!(node.objects.is_empty() && node.cache.digests().route_buckets.is_empty());
}

#[tokio::test]
async fn route_follows_the_endpoints_of_its_backend() {
    let cluster = cluster_with_ingress();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Node::default().connect(&dispatcher).await;
    // The feed has no chance to notice the Service before the round of the route ends.
    put_ingress(&cluster, "new", "tls", 80);
    dispatcher.replica.routes.refresh();
    cluster.put(SERVICES, "default", "web", json!({"spec": {}}));
    assert_eq!(names(&agent.assignment().await), ["feed"]);
    assert_eq!(names(&agent.assignment().await), ["routes"]);
}

#[tokio::test]
async fn node_ends_with_the_current_routes_after_any_changes_and_moves() {
    let cluster = cluster_with_ingress();
    let random = SeededRandom::new(1);
    let start = || IngressRoutes::start(cluster.store.clone());
    let mut replicas = [start(), start()];
    let mut node = Node::default();
    let mut session: Option<(usize, RouteReader)> = None;
    for step in 0..1000 {
        // Objects have few states, so they often return to one that a replica has seen last.
        let name = format!("s{}", random.below(6));
        let resource = [INGRESSES, SECRETS][random.below(2) as usize];
        if random.below(4) == 0 && cluster.get(resource, "default", &name).is_some() {
            cluster.delete(resource, "default", &name);
        } else if resource == SECRETS {
            put_secret(&cluster, &name, random.below(2));
        } else {
            put_ingress(&cluster, &name, &format!("s{}", random.below(6)), 80 + random.below(2));
        }
        let idx = random.below(2) as usize;
        match random.below(12) {
            0 => {
                session = None;
                replicas[idx] = start();
            }
            1 | 2 => {
                // Sometimes the replica acts like one of an earlier release.
                let mut hello = node.hello();
                hello.digests.take_if(|_| random.below(4) == 0);
                let mut reader = RouteReader::new(&replicas[idx], &hello);
                let known = hello.digests.unwrap_or_default().route_buckets;
                node.apply(true, reader.read_all(&known).changes);
                assert_eq!(node.objects, expected(&cluster), "step {step}");
                session = Some((idx, reader));
            }
            3..=6 => replicas[idx].refresh(),
            _ => {
                end_round(&replicas[idx]);
                let Some((_, reader)) = session.as_mut().filter(|it| it.0 == idx) else {
                    continue;
                };
                let mut changes = reader.read_rounds().unwrap().changes;
                let is_broken = random.below(4) == 0;
                if is_broken {
                    changes.pop();
                    session = None;
                }
                node.apply(false, changes);
                assert!(is_broken || node.objects == expected(&cluster), "step {step}");
            }
        }
    }
}

#[tokio::test]
async fn buckets_and_rounds_are_encoded_once() {
    let cluster = cluster_with_sites(10);
    let routes = IngressRoutes::start(cluster.store.clone());
    let mut readers = [(); 2].map(|()| RouteReader::new(&routes, &Node::default().hello()));
    let before = readers.each_mut().map(|reader| reader.read_all(&[]).changes);
    assert_eq!(addresses(&before[0]), addresses(&before[1]));
    end_round(&routes);

    put_secret(&cluster, "s1", 1000);
    end_round(&routes);
    let rounds = readers.each_mut().map(|reader| reader.read_rounds().unwrap().changes);
    assert_eq!(addresses(&rounds[0]).len(), 1);
    assert_eq!(addresses(&rounds[0]), addresses(&rounds[1]));
    let after = readers[0].read_all(&[]).changes;
    let reused = addresses(&before[0]);
    assert_eq!(addresses(&after).iter().filter(|it| !reused.contains(it)).count(), 1);
}

/// A rebuild encodes each certificate again, which gives its JSON another address.
#[test]
fn changed_ingress_secret_or_challenge_recomputes_no_other_certificate() {
    let cluster = cluster_with_sites(5);
    for name in ["a", "b"] {
        put_ingress(&cluster, name, "s0", 80);
    }
    let mut state = RouteState::default();
    state.update(&cluster.store.snapshot());
    let key = Key::new(CERTIFICATES, "default", "s0");
    let shared = state.desired.objects[&key].object_json.clone();

    put_ingress(&cluster, "a", "s0", 81);
    put_secret(&cluster, "s1", 1000);
    let challenges = challenges_key();
    let data = json!({"data": challenge(1)});
    cluster.put(CONFIG_MAPS, &challenges.namespace, &challenges.name, data);
    for idx in 0..=kontiki_base::limits::WATCH_BATCH {
        cluster.put(SECRETS, "default", "unused", json!({"data": {idx.to_string(): ""}}));
    }
    assert_eq!(state.update(&cluster.store.snapshot()).len(), 3);
    assert_eq!(state.desired.objects[&key].object_json.as_ptr(), shared.as_ptr());
}

#[tokio::test]
async fn session_that_misses_too_many_rounds_starts_over() {
    let cluster = cluster_with_ingress();
    let routes = IngressRoutes::start(cluster.store.clone());
    let mut reader = RouteReader::new(&routes, &Node::default().hello());
    for port in 1..=MAX_LAG_BATCHES as u64 + 1 {
        put_ingress(&cluster, "web", "tls", port);
        end_round(&routes);
    }
    assert!(reader.read_rounds().is_err());
    let mut node = Node::default();
    node.apply(true, reader.read_all(&[]).changes);
    assert_eq!(node.objects, expected(&cluster));
    assert!(reader.read_rounds().unwrap().changes.is_empty());
}

#[test]
fn oversized_route_is_removed_and_reported() {
    let route = |n_bytes: usize| AssignmentChange {
        object_json: vec![b' '; n_bytes].into(),
        ..removal(&Key::new(ROUTES, "default", "web"), "", 1)
    };
    let mut buckets = Buckets::default();
    let mut node = Node::default();
    for (n_bytes, n_oversized) in [(10, 0), (MAX_CHANGE_BYTES, 1), (10, 0)] {
        buckets.apply(vec![route(n_bytes)]);
        let batch = buckets.take_batch().unwrap();
        assert_eq!([batch.oversized.len(), buckets.oversized().count()], [n_oversized; 2]);
        node.apply(false, batch.updates);
        assert_eq!(node.objects.len(), 1 - n_oversized);
    }
}

#[test]
fn buckets_of_another_layout_are_not_kept() {
    assert!(Buckets::default().updates_since(&[1; 4096]).is_empty());
}
