//! Decides what one session's agent is sent next. Messages are made only when the session has room
//! for them, so changes that happen meanwhile are merged, and a slow agent causes less work than a
//! fast one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;

use kontiki_base::metrics::METRICS;
use kontiki_base::resources::{NETWORK_POLICIES, PERSISTENT_VOLUMES, PODS, ResourceId};
use kontiki_internal_proto::node::{Assignment, CachedDigests, Change, Hello};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Interest, Key, Snapshot, Subscription};
use prost::Message as _;
use tokio::sync::{Notify, watch};

use crate::assignment::feed::reader::{Outdated, Reader};
use crate::assignment::ingress::reader::{Lagged, RouteChanges, RouteReader};
use crate::assignment::network_policies::{Policies, SentPolicies};
use crate::assignment::node_settings::{self, SentSettings};
use crate::assignment::patches::Patcher;
use crate::assignment::{
    self, PART_BYTES, PodChanges, SentObjects, ingress, is_pod_update, kept, old_agents, waker,
};
use crate::replica::ReplicaState;
use crate::session::oversized;
use crate::status::writer::NodeWriter;

/// How many parts of the feed may be sent before the node's own queued changes.
const MAX_PARTS_AHEAD: usize = 8;

pub(super) struct Assigner {
    replica: Arc<ReplicaState>,
    node: Arc<str>,
    /// Writes the events about changes that cannot be sent.
    writer: NodeWriter,
    is_old_agent: bool,
    pods_changed: Arc<Notify>,
    /// Notified for the node's volumes, the objects that its pods refer to, and the settings.
    others_changed: Arc<Notify>,
    /// Subscriptions to the pods and volumes of the node.
    _subscriptions: [Subscription; 2],
    /// Subscriptions to the settings and to the objects that the node's pods refer to, including
    /// missing ones.
    watches: BTreeMap<Key, Subscription>,
    sent: SentObjects,
    sent_settings: SentSettings,
    policies: watch::Receiver<Arc<Policies>>,
    sent_policies: SentPolicies,
    /// Whether a pod was sent while a new policy had yet to be resolved. The policy may isolate
    /// that pod, so it is sent without waiting for a round.
    awaits_policies: bool,
    /// `None` if the agent does not know patches.
    patcher: Option<Patcher>,
    /// `reader` and `rounds` are `None` for a node without a pod network.
    reader: Option<Reader>,
    rounds: Option<watch::Receiver<()>>,
    /// Whether the feed may have changes that `reader` has not read.
    has_unread: bool,
    /// `None` if the node serves no Ingresses.
    routes: Option<RouteReader>,
    /// Changes that are recorded as sent, but are not in a message yet.
    queued: VecDeque<Change>,
    n_parts_ahead: usize,
    complete: Option<Complete>,
    sequence: u64,
}

/// A complete assignment that is being sent: the node's own objects, a pass of the feed, and the
/// routes.
struct Complete {
    is_first_part: bool,
    /// The Ingress routes, which are queued when the pass of the feed has ended.
    routes: Option<Vec<Change>>,
}

/// A reason to look for changes.
pub(super) enum Trigger {
    Pods,
    OtherObjects,
    Round,
}

impl Assigner {
    /// Begins with a complete assignment.
    pub(super) fn new(writer: NodeWriter, hello: &Hello) -> Self {
        let replica = Arc::clone(&writer.replica);
        let node = Arc::clone(&writer.node);
        let pods_changed = Arc::default();
        let others_changed = Arc::default();
        let subscribe = |resource: &ResourceId, changed: &Arc<Notify>| {
            let interest = Interest {
                field: Some((Arc::from("spec.nodeName"), Arc::clone(&node))),
                ..Interest::resource(resource)
            };
            replica.backend.store().subscribe(&interest, waker(changed))
        };
        let subscriptions =
            [subscribe(PODS, &pods_changed), subscribe(PERSISTENT_VOLUMES, &others_changed)];
        let has_network = !hello.without_network;
        let serves_ingress = hello.serves_ingress && ingress::may_serve(&replica.snapshot(), &node);
        let rounds = has_network.then(|| replica.feed.rounds());
        let mut assigner = Self {
            is_old_agent: old_agents::is_old(hello),
            pods_changed,
            others_changed,
            _subscriptions: subscriptions,
            watches: BTreeMap::new(),
            sent: SentObjects::default(),
            sent_settings: SentSettings::default(),
            policies: replica.policies.clone(),
            sent_policies: SentPolicies::default(),
            awaits_policies: false,
            patcher: hello.feed.map(|_| Patcher::default()),
            reader: has_network.then(|| replica.feed.reader(hello.feed)),
            rounds,
            has_unread: false,
            routes: serves_ingress.then(|| RouteReader::new(&replica.routes, hello)),
            queued: VecDeque::new(),
            n_parts_ahead: 0,
            complete: None,
            sequence: 0,
            replica,
            node,
            writer,
        };
        assigner.begin_complete(hello.digests.as_ref());
        assigner
    }

    /// Whether [`Self::next_message`] has more to do.
    pub(super) fn has_more(&self) -> bool {
        self.is_busy() || self.has_unread
    }

    /// Whether parts of a complete assignment have yet to be sent.
    pub(super) fn is_in_complete(&self) -> bool {
        self.complete.is_some()
    }

    fn is_busy(&self) -> bool {
        self.complete.is_some() || !self.queued.is_empty()
    }

    /// Waits for a change. Does not return while earlier changes are still unsent. Cancel safe.
    pub(super) async fn triggered(&mut self) -> Trigger {
        if self.is_busy() {
            return pending().await;
        }
        tokio::select! {
            biased;
            () = self.others_changed.notified() => Trigger::OtherObjects,
            Ok(()) = self.policies.changed(), if self.awaits_policies => Trigger::OtherObjects,
            () = self.pods_changed.notified() => Trigger::Pods,
            Some(()) = next_round(&mut self.rounds) => Trigger::Round,
        }
    }

    pub(super) fn handle(&mut self, trigger: Trigger) {
        let mut routes = Vec::new();
        let changes = match trigger {
            Trigger::Pods => self.diff_pods(),
            Trigger::OtherObjects => self.diff_everything(),
            Trigger::Round => {
                self.has_unread = true;
                match self.routes.as_mut().map(RouteReader::read_rounds) {
                    Some(Ok(read)) => routes = self.report_oversized(read),
                    Some(Err(Lagged)) => return self.begin_complete(None),
                    None => {}
                }
                self.diff_policies()
            }
        };
        // A pod's environment names the Services that were created before it.
        if changes.iter().any(is_pod_update)
            && self.reader.as_ref().is_some_and(Reader::lacks_services)
        {
            self.send_feed_first();
        }
        self.queue(changes);
        self.queued.extend(routes);
    }

    pub(super) fn next_message(&mut self) -> Option<Assignment> {
        let mut message = loop {
            let next = if self.complete.is_some() {
                self.next_part().map(Some)
            } else {
                self.next_difference()
            };
            match next {
                Ok(message) => break message?,
                Err(Outdated) => {
                    self.reader.iter_mut().for_each(Reader::rewind);
                    self.begin_complete(None);
                }
            }
        };
        if self.queued.is_empty() {
            // Most sessions are idle, so free the memory.
            self.queued = VecDeque::new();
        }
        self.sequence += 1;
        message.sequence = self.sequence;
        METRICS.assignments_total.add(message.changes.len() as u64);
        Some(message)
    }

    fn next_difference(&mut self) -> Result<Option<Assignment>, Outdated> {
        let mut changes = Vec::new();
        if self.has_unread && (self.queued.is_empty() || self.n_parts_ahead > 0) {
            self.n_parts_ahead = self.n_parts_ahead.saturating_sub(1);
            changes = self.read_feed()?;
        }
        if changes.is_empty() {
            changes = assignment::take_message(&mut self.queued);
        }
        Ok((!changes.is_empty()).then(|| Assignment { changes, ..Assignment::default() }))
    }

    fn next_part(&mut self) -> Result<Assignment, Outdated> {
        let mut message = Assignment::default();
        let mut n_bytes = 0;
        while let Some(change) = self.next_of_complete()? {
            n_bytes += change.encoded_len();
            if n_bytes > PART_BYTES && !message.changes.is_empty() {
                self.queued.push_front(change);
                message.more = true;
                break;
            }
            message.changes.push(change);
        }
        if let Some(complete) = &mut self.complete {
            message.complete = std::mem::take(&mut complete.is_first_part);
        }
        if !message.more {
            self.complete = None;
        }
        Ok(message)
    }

    fn next_of_complete(&mut self) -> Result<Option<Change>, Outdated> {
        while self.queued.is_empty() && self.has_unread {
            self.queued = self.read_feed()?.into();
        }
        if self.queued.is_empty()
            && let Some(routes) = self.complete.as_mut().and_then(|it| it.routes.take())
        {
            self.queued = routes.into();
        }
        Ok(self.queued.pop_front())
    }

    fn read_feed(&mut self) -> Result<Vec<Change>, Outdated> {
        let part = self.reader.as_mut().map(Reader::read).transpose()?;
        self.has_unread = part.as_ref().is_some_and(|part| !part.is_last);
        Ok(part.map(|part| part.changes).unwrap_or_default())
    }

    /// Sends the feed's unread changes before the changes that are queued next, without waiting for
    /// a round.
    fn send_feed_first(&mut self) {
        if let Some(reader) = &mut self.reader {
            reader.catch_up();
            self.has_unread = true;
        }
    }

    fn queue(&mut self, mut changes: Vec<AssignmentChange>) {
        if self.is_old_agent {
            old_agents::hold_back(&mut changes);
        }
        // Oversized changes must be removed before the patcher records them as sent.
        oversized::set_aside(&self.writer, &mut changes);
        let changes = changes.into_iter();
        self.queued = match &mut self.patcher {
            Some(patcher) => changes.map(|it| patcher.shrink(it, &self.replica.patches)).collect(),
            None => changes.map(Change::from).collect(),
        };
        self.n_parts_ahead = MAX_PARTS_AHEAD;
    }

    /// Begins a complete assignment. Drops all unsent changes, including the rest of an earlier
    /// complete assignment. `cached` describes what the node has, which is only known at the start
    /// of the session.
    fn begin_complete(&mut self, cached: Option<&CachedDigests>) {
        self.sent = SentObjects::default();
        self.sent_settings = SentSettings::default();
        self.sent_policies = SentPolicies::default();
        self.patcher = self.patcher.take().map(|_| Patcher::default());
        let changes = self.diff_everything();
        self.queue(changes);
        if let Some(cached) = cached {
            kept::omit_json(self.queued.iter_mut(), &cached.objects);
        }
        let buckets = cached.map_or(&[][..], |cached| &cached.route_buckets);
        let routes = self.routes.as_mut().map(|reader| reader.read_all(buckets));
        let routes = routes.map(|routes| self.report_oversized(routes));
        self.reader.iter_mut().for_each(Reader::prepare_complete);
        self.has_unread = true;
        self.complete = Some(Complete { is_first_part: true, routes });
    }

    /// Reports the routes and certificates that cannot be sent, and returns the others.
    fn report_oversized(&self, routes: RouteChanges) -> Vec<Change> {
        for change in &routes.oversized {
            oversized::report(&self.writer, change);
        }
        routes.changes
    }

    fn diff_policies(&mut self) -> Vec<AssignmentChange> {
        if !self.policies.has_changed().unwrap_or(false) {
            return Vec::new();
        }
        let resolved = Arc::clone(&self.policies.borrow_and_update());
        self.sent_policies.diff_peers(&resolved).unwrap_or_else(|| self.diff_everything())
    }

    fn diff_pods(&mut self) -> Vec<AssignmentChange> {
        let snapshot = self.replica.snapshot();
        let pods = self.sent.diff_pods(&snapshot, &self.node);
        if pods.affect_others {
            return self.with_others(pods, &snapshot);
        }
        let node = self.sent.diff_node(&snapshot, &self.node);
        node.into_iter().chain(pods.updates).collect()
    }

    fn diff_everything(&mut self) -> Vec<AssignmentChange> {
        let snapshot = self.replica.snapshot();
        let pods = self.sent.diff_pods(&snapshot, &self.node);
        self.with_others(pods, &snapshot)
    }

    /// Adds the changes of the node's other objects to those of its pods. A pod comes after
    /// everything that affects it.
    fn with_others(&mut self, pods: PodChanges, snapshot: &Snapshot) -> Vec<AssignmentChange> {
        let policies = Arc::clone(&self.policies.borrow_and_update());
        self.awaits_policies = snapshot.count(NETWORK_POLICIES) > policies.count()
            && (self.awaits_policies || !pods.updates.is_empty());
        let mut changes = self.sent_policies.diff(&policies, self.sent.pods(), snapshot.revision());
        changes.extend(self.sent.diff_node(snapshot, &self.node));
        let (others, mut referenced) = self.sent.diff_others(snapshot, &self.node);
        // A node without a pod network has no DNS and no proxy either.
        if self.reader.is_some() {
            changes.extend(self.sent_settings.diff(snapshot));
            referenced.extend(node_settings::keys());
        }
        changes.extend(pods.removals.into_iter().chain(others).chain(pods.updates));
        self.subscribe_to(referenced, snapshot);
        changes
    }

    /// Subscribes to exactly these objects, and to their changes since `snapshot`.
    fn subscribe_to(&mut self, mut keys: BTreeSet<Key>, snapshot: &Snapshot) {
        let store = self.replica.backend.store();
        self.watches.retain(|key, _| keys.remove(key));
        for key in keys {
            let interest = Interest {
                namespace: Some(Arc::clone(&key.namespace)),
                name: Some(Arc::clone(&key.name)),
                ..Interest::resource(key.resource.clone())
            };
            let subscription = store.subscribe(&interest, waker(&self.others_changed));
            let revision = |snapshot: &Snapshot| snapshot.get(&key).map(|it| it.revision);
            if revision(snapshot) != revision(&store.snapshot()) {
                self.others_changed.notify_one();
            }
            self.watches.insert(key, subscription);
        }
    }
}

async fn next_round(rounds: &mut Option<watch::Receiver<()>>) -> Option<()> {
    rounds.as_mut()?.changed().await.ok()
}
