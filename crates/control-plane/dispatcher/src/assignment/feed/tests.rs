//! Tests of the feed: through sessions, and with readers that are driven step by step.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use futures::FutureExt as _;
use kontiki_base::random::{Random, SeededRandom};
use kontiki_base::resources::NETWORK_POLICIES;
use kontiki_feed::{CompactSlice, FeedCache, ProgressTracker};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_internal_proto::node::{Assignment, Change};
use kontiki_proto::node::{FeedEndpoint, FeedPort, FeedPosition, FeedSliceHeader};
use kontiki_registry::AdmitAll;
use prost::Message as _;
use serde_json::{Value, json};

use super::table::MAX_TOMBSTONES;
use super::*;
use crate::Dispatcher;
use crate::assignment::PART_BYTES;
use crate::testing::{Agent, TestCluster, hello, names};

/// A simulated node: the state that results from the changes that it receives.
#[derive(Default)]
struct Node {
    feed: FeedCache,
    objects: Objects,
    /// The parts of a complete assignment that have arrived so far.
    parts: Option<Vec<Change>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Objects {
    /// By resource and name.
    json: BTreeMap<(String, String), Bytes>,
    slices: BTreeMap<String, Arc<CompactSlice>>,
}

impl Node {
    fn receive(&mut self, message: Assignment) {
        if message.complete {
            self.parts = Some(Vec::new());
        }
        let complete = self.parts.is_some();
        let mut changes = self.parts.take().unwrap_or_default();
        changes.extend(message.changes);
        if message.more {
            self.parts = Some(changes);
            return;
        }
        if complete {
            self.objects = Objects::default();
        }
        let changed = self.feed.apply(complete, changes).unwrap();
        for change in changed.objects {
            let key = (change.resource, change.name);
            if change.object_json.is_empty() {
                self.objects.json.remove(&key);
            } else {
                self.objects.json.insert(key, change.object_json);
            }
        }
        for ((_, name), slice) in changed.slices {
            match slice {
                Some(slice) => self.objects.slices.insert(name, slice),
                None => self.objects.slices.remove(&name),
            };
        }
    }

    fn get(&self, resource: &ResourceId, name: &str) -> Option<Value> {
        let json = self.objects.json.get(&(resource.to_string(), name.to_owned()))?;
        Some(serde_json::from_slice(json).unwrap())
    }

    /// Opens a session, and returns the messages of its complete assignment too.
    async fn connect(&mut self, dispatcher: &Dispatcher, form: Form) -> (Agent, Vec<Assignment>) {
        let mut hello = hello("n1", "");
        if form == Form::Compact {
            hello.feed = Some(self.feed.request());
        }
        let mut agent = Agent::open(dispatcher, "n1", hello, Arc::new(AdmitAll)).await;
        assert!(matches!(agent.next().await, Ok(ToAgent::Welcome(_))));
        let mut messages: Vec<Assignment> = Vec::new();
        while messages.last().is_none_or(|last| last.more) {
            let message = agent.assignment().await;
            assert_eq!(message.sequence, messages.len() as u64 + 1);
            self.receive(message.clone());
            messages.push(message);
        }
        (agent, messages)
    }
}

fn request(position: Option<FeedPosition>, accepts_compression: bool) -> FeedRequest {
    FeedRequest { position, accepts_compression }
}

/// A node that reads a table directly.
struct Receiver {
    node: Node,
    reader: Reader,
    is_in_complete: bool,
}

impl Receiver {
    /// An agent that does not read compressed updates.
    fn new(table: &Arc<Table>, node: Node) -> Self {
        Self::with_compression(table, node, false)
    }

    fn with_compression(table: &Arc<Table>, mut node: Node, accepts: bool) -> Self {
        let request = request(node.feed.request().position, accepts && table.form == Form::Compact);
        node.parts = Some(Vec::new());
        Self { reader: Reader::new(Arc::clone(table), 1, request), node, is_in_complete: true }
    }

    /// Reads one part. Returns whether it was the last one.
    fn step(&mut self) -> bool {
        let Ok(part) = self.reader.read() else {
            self.reader.rewind();
            (self.node.parts, self.is_in_complete) = (Some(Vec::new()), true);
            return false;
        };
        self.is_in_complete &= !part.is_last;
        self.node.receive(Assignment {
            changes: part.changes,
            more: self.is_in_complete,
            ..Assignment::default()
        });
        part.is_last
    }

    fn finish(&mut self) -> &Node {
        self.reader.catch_up();
        while !self.step() {}
        &self.node
    }
}

fn slice(endpoints: Vec<Value>) -> Value {
    json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints,
    })
}

fn endpoint(number: u64, ready: bool) -> Value {
    json!({"addresses": [format!("10.0.0.{number}")], "conditions": {"ready": ready}})
}

/// A slice of a hundred endpoints, of which the first ones are ready.
fn rollout(n_ready: u64) -> Value {
    slice((0..100).map(|n| endpoint(n, n < n_ready)).collect())
}

fn change_something(cluster: &TestCluster, random: &SeededRandom) {
    let resource = RESOURCES[[0, 1, 1, 1, 2][random.below(5) as usize]];
    let namespace = if resource == NODES { "" } else { "default" };
    let name = format!("o{}", random.below(8));
    let old = cluster.get(resource, namespace, &name);
    if old.is_some() && random.below(6) == 0 {
        return cluster.delete(resource, namespace, &name);
    }
    let mut fields = match resource {
        SERVICES => json!({"spec": {"externalName": "x".repeat(700 * random.below(3) as usize)}}),
        NODES => json!({"spec": {"podCIDR": format!("10.244.{}.0/24", random.below(2))}}),
        _ => {
            let old = old.and_then(|old| old.value()["endpoints"].as_array().cloned());
            let mut endpoints = old.unwrap_or_default();
            endpoints.retain(|_| random.below(4) > 0);
            for _ in 0..random.below(5) {
                let mut new = endpoint(random.below(30), random.below(2) == 0);
                new["nodeName"] = "n".repeat(200).into();
                endpoints.push(new);
            }
            let mut slice = slice(endpoints);
            if random.below(20) == 0 {
                slice["ports"][0]["port"] = 9090.into();
            }
            slice
        }
    };
    fields["metadata"]["annotations"] = json!({"unused": random.bits().to_string()});
    cluster.put(resource, namespace, &name, fields);
}

#[test]
fn node_ends_with_what_a_fresh_one_gets_after_any_changes_and_resumes() {
    for (seed, form) in (0..8).zip([Form::Compact, Form::Compact, Form::Whole].iter().cycle()) {
        let cluster = TestCluster::new();
        let random = SeededRandom::new(seed);
        let new_table = || Arc::new(Table::new(cluster.store.clone(), *form));
        let mut tables = [new_table(), new_table(), new_table()];
        let mut receiver = Receiver::new(&tables[0], Node::default());
        for step in 0..300 {
            let replica = random.below(3) as usize;
            match random.below(28) {
                0 => tables[replica] = new_table(),
                1 | 2 => {
                    let accepts = random.below(2) == 0;
                    receiver = Receiver::with_compression(&tables[replica], receiver.node, accepts);
                }
                20..=23 if *form == Form::Compact => {
                    for table in &tables {
                        table.catch_up();
                        table.end_round(1);
                    }
                    receiver.step();
                }
                24..=27 => {
                    receiver.step();
                }
                3..=5 => tables[replica].catch_up(),
                6..=10 => {
                    receiver.reader.catch_up();
                    receiver.step();
                }
                11 => {
                    let mut fresh = Receiver::new(&new_table(), Node::default());
                    let found = receiver.finish();
                    let expected = fresh.finish();
                    assert_eq!(found.objects, expected.objects, "seed {seed}, step {step}");
                }
                _ => (0..random.below(6)).for_each(|_| change_something(&cluster, &random)),
            }
        }
        let mut fresh = Receiver::new(&new_table(), Node::default());
        assert_eq!(receiver.finish().objects, fresh.finish().objects);
    }
}

fn put_large_services(cluster: &TestCluster, version: &str) {
    let service = json!({"spec": {"externalName": version.repeat(PART_BYTES / 3)}});
    for name in ["a", "b", "c"] {
        cluster.put(SERVICES, "default", name, service.clone());
    }
}

/// Asserts that the readers' next parts share their memory, and returns the last change in them.
fn read_shared(readers: &mut [Reader; 2]) -> Content {
    let next = |reader: &mut Reader| reader.read().unwrap().changes.pop().unwrap().content.unwrap();
    let [first, second] = readers.each_mut().map(next);
    let address = |content: &Content| match content {
        Content::FeedUpdate(update) | Content::CompressedFeedUpdate(update) => update.as_ptr(),
        other => panic!("not an update: {other:?}"),
    };
    assert_eq!(address(&first), address(&second));
    first
}

#[test]
fn first_pass_and_rounds_are_encoded_once() {
    let cluster = TestCluster::new();
    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(0));
    let table = Arc::new(Table::new(cluster.store.clone(), Form::Compact));
    let new_reader = |()| Reader::new(Arc::clone(&table), 1, request(None, true));
    let mut readers = [(); 2].map(new_reader);
    table.end_round(1);
    assert!(matches!(read_shared(&mut readers), Content::CompressedFeedUpdate(_)));
    assert!(readers[0].read().unwrap().is_last);
    // The second reader is ahead of the round's start.
    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(1));
    readers[1].catch_up();
    assert!(readers[1].read().unwrap().is_last);
    for n_ready in 2..5 {
        cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(n_ready));
        table.catch_up();
        table.end_round(1);
        assert!(matches!(read_shared(&mut readers), Content::FeedUpdate(it) if it.len() < 100));
    }
    table.end_round(1);
    assert!(readers[0].read().unwrap().changes.is_empty());
}

#[test]
fn node_catches_up_with_what_changes_while_it_reads_a_shared_pass() {
    let cluster = TestCluster::new();
    let table = Arc::new(Table::new(cluster.store.clone(), Form::Compact));
    let round = |version: &str| {
        put_large_services(&cluster, version);
        table.catch_up();
        table.end_round(1);
    };
    let expected = || {
        let mut fresh = Receiver::new(&table, Node::default());
        fresh.finish().objects.clone()
    };
    round("1");
    let _keeps_the_full_pass = Receiver::with_compression(&table, Node::default(), true);
    cluster.delete(SERVICES, "default", "a");
    let mut receiver = Receiver::with_compression(&table, Node::default(), true);
    while !receiver.step() {}
    assert_eq!(receiver.node.objects, expected());

    round("2");
    assert!(!receiver.step());
    round("3");
    while !receiver.step() {}
    assert_eq!(receiver.node.objects, expected());
}

#[test]
fn slice_with_many_addresses_per_endpoint_stays_within_the_message_limit() {
    let cluster = TestCluster::new();
    let endpoint = |number: u8| {
        let addresses = Vec::from_iter((0..100).map(|idx| format!("10.0.{number}.{idx}")));
        let nodes = vec![json!({"name": "n".repeat(250)}); 8];
        json!({"addresses": addresses, "hints": {"forNodes": nodes}})
    };
    let huge = slice((0..50).map(endpoint).collect());
    cluster.put(ENDPOINT_SLICES, "default", "web-1", huge);
    let table = Arc::new(Table::new(cluster.store.clone(), Form::Compact));
    let mut receiver = Receiver::with_compression(&table, Node::default(), true);
    let received = &receiver.finish().objects.slices["web-1"];
    assert_eq!(received.endpoints.keys().next_back(), Some(&(IpAddr::from([10, 0, 49, 0]), 0)));
}

#[test]
fn position_of_another_history_or_out_of_reach_is_not_resumed() {
    let cluster = TestCluster::new();
    let table = Arc::new(Table::new(cluster.store.clone(), Form::Compact));
    let resumes = |epoch, revision| {
        let request = request(Some(FeedPosition { epoch, revision }), true);
        let part = Reader::new(Arc::clone(&table), 1, request).read().unwrap();
        let mut tracker = ProgressTracker::default();
        let message = Assignment { changes: part.changes, ..Assignment::default() };
        tracker.observe(&message).unwrap();
        tracker.n_resets() == 0
    };
    let start = cluster.store.revision();
    assert!(resumes(1, start));
    assert!(!resumes(2, start) && !resumes(1, start - 1) && !resumes(1, start + 1));
    for idx in 0..=MAX_TOMBSTONES {
        assert!(resumes(1, start));
        cluster.put(NODES, "", &format!("n{idx}"), json!({}));
        cluster.delete(NODES, "", &format!("n{idx}"));
    }
    assert!(!resumes(1, start));
}

#[tokio::test]
async fn compact_form_has_what_nodes_use() {
    let cluster = TestCluster::new();
    let annotations = json!({"kontiki.io/authorities": "a", "kontiki.io/compose-networks": "{}"});
    let mut service = json!({
        "metadata": {"namespace": "default", "name": "web", "annotations": annotations},
        "spec": {
            "type": "LoadBalancer", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7", "fd00::7"],
            "externalIPs": ["1.2.3.4"], "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local",
            "healthCheckNodePort": 30001, "loadBalancerSourceRanges": ["1.0.0.0/8"],
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 5}},
            "ports": [{"name": "dns", "port": 53, "nodePort": 30053, "protocol": "UDP", "appProtocol": "x"}],
        },
        "status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.5", "ipMode": "VIP"}]}},
    });
    service["metadata"]["labels"] = json!({"service.kubernetes.io/service-proxy-name": "other"});
    let used = service.clone();
    service["metadata"]["labels"]["app"] = "unused".into();
    service["metadata"]["annotations"]["note"] = "unused".into();
    service["spec"]["selector"] = json!({"app": "web"});
    service["spec"]["ports"][0]["targetPort"] = 5353.into();
    cluster.put(SERVICES, "default", "web", service);
    let draining = json!({
        "addresses": ["10.0.0.1"], "nodeName": "n2", "hostname": "web-0",
        "conditions": {"ready": false, "serving": true, "terminating": true},
        "hints": {"forNodes": [{"name": "n2"}], "forZones": [{"name": "a"}]},
    });
    let stored = slice(vec![draining, json!({"addresses": ["10.0.0.1"]})]);
    cluster.put(ENDPOINT_SLICES, "default", "web-1", stored);

    let mut node = Node::default();
    node.connect(&cluster.replica(1), Form::Compact).await;
    assert_eq!(node.get(SERVICES, "web"), Some(used));
    let address = Bytes::from_static(&[10, 0, 0, 1]);
    let serving = FeedEndpoint { address, serving: true, ..FeedEndpoint::default() };
    let ready = FeedEndpoint { occurrence: 1, ready: true, ..serving.clone() };
    let draining = FeedEndpoint {
        terminating: true,
        node_name: "n2".into(),
        hostname: "web-0".into(),
        for_nodes: vec!["n2".into()],
        for_zones: vec!["a".into()],
        ..serving
    };
    let received = &node.objects.slices["web-1"];
    assert_eq!(Vec::from_iter(received.endpoints.values().cloned()), [draining, ready]);
    let http = FeedPort { name: "http".into(), protocol: String::new(), port: Some(8080) };
    assert_eq!(received.header, FeedSliceHeader { service: "web".into(), ports: vec![http] });
}

#[tokio::test]
async fn change_and_resume_at_another_replica_cost_single_endpoints() {
    let cluster = TestCluster::new();
    let first = cluster.replica(1);
    let second = cluster.replica(2);
    second.replica.feed.tables.follow();
    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(0));
    let mut node = Node::default();
    let (mut agent, _) = node.connect(&first, Form::Compact).await;
    // Otherwise the next round could repeat the node's registration.
    let feed = &first.replica.feed;
    feed.tables.compact.end_round(feed.epoch);

    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(1));
    let message = agent.assignment().await;
    assert!(message.encoded_len() < 100);
    node.receive(message);
    drop(agent);

    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(2));
    let (_agent, messages) = node.connect(&second, Form::Compact).await;
    assert!(messages.iter().map(|it| it.encoded_len()).sum::<usize>() < 400);
    let endpoints = Vec::from_iter(node.objects.slices["web-1"].endpoints.values());
    assert_eq!([0, 1, 2, 99].map(|idx| endpoints[idx].ready), [true, true, false, false]);
}

#[tokio::test]
async fn complete_assignment_comes_in_small_parts_in_both_forms() {
    let cluster = TestCluster::new();
    let service = json!({"spec": {"externalName": "x".repeat(250)}});
    for idx in 0..200 {
        cluster.put(SERVICES, "default", &format!("s{idx}"), service.clone());
    }
    for form in [Form::Compact, Form::Whole] {
        let mut node = Node::default();
        let (_agent, messages) = node.connect(&cluster.replica(1), form).await;
        assert!(messages.iter().all(|it| it.encoded_len() < 2 * PART_BYTES));
        assert_eq!(messages.iter().filter(|it| it.complete).count(), 1);
        assert!((0..200).all(|idx| node.get(SERVICES, &format!("s{idx}")).is_some()));
    }
}

#[tokio::test]
async fn session_that_misses_too_many_deletions_starts_over() {
    let cluster = TestCluster::new();
    let all = (0..=MAX_TOMBSTONES).map(|idx| format!("s{idx}"));
    for name in all.clone() {
        cluster.put(SERVICES, "default", &name, json!({"spec": {}}));
    }
    let mut node = Node::default();
    let (mut agent, _) = node.connect(&cluster.replica(1), Form::Compact).await;
    all.for_each(|name| cluster.delete(SERVICES, "default", &name));
    let message = agent.assignment().await;
    assert!(message.complete && !message.more);
    node.receive(message);
    assert!(node.get(SERVICES, "s0").is_none() && node.get(NODES, "n1").is_some());
}

#[tokio::test(start_paused = true)]
async fn changes_during_a_pause_are_merged_but_precede_a_new_pod() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let mut rounds: Vec<_> = (0..2000).map(|_| dispatcher.replica.feed.rounds()).collect();
    let put = |version: u32| {
        let service = json!({"spec": {"externalName": version.to_string()}});
        cluster.put(SERVICES, "default", "web", service);
    };
    put(0);
    assert_eq!(names(&agent.assignment().await), ["services/web"]);
    rounds[0].mark_unchanged();
    for version in 1..=5 {
        put(version);
        tokio::time::sleep(MAX_PAUSE / 10).await;
    }
    assert!(agent.next().now_or_never().is_none());
    let merged = agent.assignment().await;
    assert_eq!(names(&merged), ["services/web"]);
    let service: Value =
        serde_json::from_slice(&merged.changes[0].object().unwrap().object_json).unwrap();
    assert_eq!(service["spec"]["externalName"], "5");

    rounds[0].mark_unchanged();
    put(6);
    let pod = json!({"spec": {"nodeName": "n1", "containers": [{"name": "c"}]}});
    cluster.put("pods", "default", "client", pod);
    assert_eq!(names(&agent.assignment().await), ["services/web"]);
    agent.expect(&["pods/client"]).await;
    assert!(!rounds[0].has_changed().unwrap(), "no round was needed");
}

#[tokio::test(start_paused = true)]
async fn pod_takes_no_endpoints_ahead_of_their_round() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let _rounds: Vec<_> = (0..2000).map(|_| dispatcher.replica.feed.rounds()).collect();
    cluster.put(SERVICES, "default", "web", json!({"spec": {}}));
    agent.expect(&["services/web"]).await;

    cluster.put(ENDPOINT_SLICES, "default", "web-1", rollout(1));
    let pod = json!({"spec": {"nodeName": "n1", "containers": [{"name": "c"}]}});
    cluster.put("pods", "default", "client", pod);
    assert_eq!(names(&agent.assignment().await), ["namespaces/default", "pods/client"]);
    agent.expect(&["endpointslices.discovery.k8s.io/web-1"]).await;
}

#[tokio::test(start_paused = true)]
async fn policy_that_was_created_just_before_a_pod_waits_for_no_round() {
    let cluster = TestCluster::new();
    let dispatcher = cluster.replica(1);
    let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
    let mut rounds: Vec<_> = (0..2000).map(|_| dispatcher.replica.feed.rounds()).collect();
    let policy = json!({"spec": {"podSelector": {}}});
    cluster.put(NETWORK_POLICIES, "default", "first", policy.clone());
    rounds[0].changed().await.unwrap();

    cluster.put(NETWORK_POLICIES, "default", "second", policy);
    let pod = json!({"spec": {"nodeName": "n1", "containers": [{"name": "c"}]}});
    cluster.put("pods", "default", "client", pod);
    let expected = ["networkpolicies.networking.k8s.io/second", "pods/client"];
    agent.expect(&expected).await;
    assert!(!rounds[0].has_changed().unwrap());
}

#[tokio::test]
async fn new_peer_of_a_policy_travels_as_a_patch() {
    let cluster = TestCluster::new();
    let put_pod = |node: &str, number: u32| {
        let pod = json!({
            "spec": {"nodeName": node, "containers": [{"name": "c"}]},
            "status": {"phase": "Running", "podIP": format!("10.244.0.{number}")},
        });
        cluster.put("pods", "default", &format!("p{number}"), pod);
    };
    put_pod("n1", 1);
    (2..100).for_each(|number| put_pod("n2", number));
    let mut node = Node::default();
    let (mut agent, _) = node.connect(&cluster.replica(1), Form::Compact).await;
    let spec = json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]});
    cluster.put(NETWORK_POLICIES, "default", "all", json!({"spec": spec}));
    node.receive(agent.assignment().await);

    put_pod("n2", 100);
    let message = agent.assignment().await;
    assert_eq!(names(&message), ["patch/all"]);
    assert!(message.encoded_len() < 200);
    node.receive(message);
    let policy = node.get(NETWORK_POLICIES, "all").unwrap();
    let peers = policy["ingress"][0]["peers"]["pods"].as_array().unwrap();
    assert_eq!((peers.len(), &peers[99]), (100, &json!("10.244.0.100")));
}

#[test]
fn pause_grows_with_the_sessions_up_to_its_limit() {
    let expected = [Duration::ZERO, 10 * PAUSE_PER_SESSION, MAX_PAUSE];
    assert_eq!([0, 10, usize::MAX].map(pause), expected);
}
