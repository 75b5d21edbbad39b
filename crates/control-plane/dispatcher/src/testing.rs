//! Test doubles: replicas that share one in-memory store, and an agent that the test drives.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use kontiki_base::resources::ResourceId;
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::session_request::Message as ToServer;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_internal_proto::node::{Assignment, Change, Hello, SessionRequest};
use kontiki_proto::node::StatusBatch;
use kontiki_registry::testing::{create_op, update_op};
use kontiki_registry::{Admission, AdmitAll};
use kontiki_replication::{
    CallError, CallHandler, CallStream, Lane, Leadership, Member, Peers, ProposeError, ReadError,
    ReplicaId, ReplicatedStore,
};
use kontiki_state::{Command, Key, Object, Op, OpResult, Precondition, Proposal, Revision, Store};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::dispatcher::SessionResponses;
use crate::identity::Caller;
use crate::status::writer::kind;
use crate::{Dispatcher, Options};

type Handlers = Mutex<HashMap<(ReplicaId, &'static str), Arc<dyn CallHandler>>>;

pub(crate) struct TestCluster {
    pub(crate) store: Store,
    handlers: Handlers,
    /// The next proposals fail with these errors.
    pub(crate) errors: Mutex<VecDeque<ProposeError>>,
    /// Applied just before the next proposal, to cause a conflict.
    pub(crate) conflicting_op: Mutex<Option<Op>>,
    leadership: watch::Sender<Leadership>,
}

impl TestCluster {
    pub(crate) fn new() -> Arc<Self> {
        let leadership = Leadership { term: 1, leader: Some(1), is_leader: false };
        let cluster = Arc::new(Self {
            store: Store::default(),
            handlers: Mutex::default(),
            errors: Mutex::default(),
            conflicting_op: Mutex::default(),
            leadership: watch::Sender::new(leadership),
        });
        cluster.put("namespaces", "", "default", json!({}));
        cluster
    }

    pub(crate) fn replica(self: &Arc<Self>, id: ReplicaId) -> Arc<Dispatcher> {
        let cluster = Arc::clone(self);
        Dispatcher::new(Replica { id, cluster }, Options::default())
    }

    fn apply(&self, proposal: Proposal) -> Vec<OpResult> {
        let index = self.store.snapshot().index() + 1;
        let proposals = vec![proposal];
        let applied = self.store.apply(index, 1, &Command::Batch { proposals });
        self.store.validate().unwrap();
        applied.results.into_iter().next().unwrap()
    }

    fn op(&self, op: Op) {
        assert!(self.apply(Proposal::batch(vec![op]))[0].is_done());
    }

    pub(crate) fn delete(&self, resource: &str, namespace: &str, name: &str) {
        let key = Key::new(ResourceId::new(resource), namespace, name);
        let pre = Precondition::NONE;
        self.op(Op::Delete { key, pre });
    }

    pub(crate) fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.store.snapshot().find(&ResourceId::new(resource), namespace, name)
    }

    pub(crate) fn pod(&self, name: &str) -> Arc<Object> {
        self.get("pods", "default", name).unwrap()
    }

    /// Creates an object, or merges `fields` into its top level and its metadata.
    pub(crate) fn put(&self, resource: &str, namespace: &str, name: &str, fields: Value) {
        let kind = kind(&ResourceId::new(resource));
        let old = self.get(resource, namespace, name);
        let mut metadata = json!({"name": name, "uid": format!("uid-of-{name}")});
        if !namespace.is_empty() {
            metadata["namespace"] = namespace.into();
        }
        let new =
            json!({"apiVersion": kind.api_version(), "kind": kind.kind(), "metadata": metadata});
        let mut value = old.as_ref().map_or(new, |old| old.value());
        for (field, content) in fields.as_object().unwrap() {
            match (field.as_str(), content) {
                ("metadata", Value::Object(content)) => {
                    content.iter().for_each(|(k, v)| value["metadata"][k] = v.clone());
                }
                _ => value[field] = content.clone(),
            }
        }
        self.op(match old {
            Some(old) => update_op(kind, old.revision, value),
            None => create_op(kind, value),
        });
    }
}

struct Replica {
    id: ReplicaId,
    cluster: Arc<TestCluster>,
}

impl ReplicatedStore for Replica {
    fn store(&self) -> &Store {
        &self.cluster.store
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        async { Ok(()) }.boxed()
    }

    fn propose(
        &self,
        proposal: Proposal,
        _: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        async move {
            proposal.check_limits().map_err(|_| ProposeError::TooLarge)?;
            if let Some(error) = self.cluster.errors.lock().pop_front() {
                return Err(error);
            }
            if let Some(op) = self.cluster.conflicting_op.lock().take() {
                self.cluster.op(op);
            }
            Ok(self.cluster.apply(proposal))
        }
        .boxed()
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }
}

impl Peers for Replica {
    fn id(&self) -> ReplicaId {
        self.id
    }

    fn lineage(&self) -> String {
        "test".to_owned()
    }

    fn members(&self) -> Vec<Member> {
        let member = |id: ReplicaId| Member {
            id,
            name: format!("s{id}"),
            peer_endpoint: String::new(),
            api_endpoint: format!("s{id}:6443"),
            voter: true,
            leader: id == 1,
            matched_index: None,
        };
        vec![member(1), member(2)]
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.cluster.leadership.subscribe()
    }

    fn call(
        &self,
        to: ReplicaId,
        method: &'static str,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<CallStream, CallError>> {
        let handler = self.cluster.handlers.lock().get(&(to, method)).cloned();
        match handler {
            Some(handler) => handler.call(self.id, payload),
            None => async move { Err(CallError::UnknownReplica(to)) }.boxed(),
        }
    }

    fn handle_calls(&self, method: &'static str, handler: Arc<dyn CallHandler>) {
        let mut handlers = self.cluster.handlers.lock();
        handlers.insert((self.id, method), handler);
    }
}

/// An agent's end of a session.
pub(crate) struct Agent {
    to_server: mpsc::Sender<Result<SessionRequest, tonic::Status>>,
    responses: SessionResponses,
}

impl Agent {
    /// Opens a session with the certificate of node `certified`, and sends a Hello that names
    /// `claimed`.
    pub(crate) async fn hello(dispatcher: &Dispatcher, certified: &str, claimed: &str) -> Self {
        Self::connect(dispatcher, certified, claimed, "", Arc::new(AdmitAll)).await
    }

    /// Like `hello`, with the boot id of the agent's machine and with admission plugins.
    pub(crate) async fn connect(
        dispatcher: &Dispatcher,
        certified: &str,
        claimed: &str,
        boot_id: &str,
        admission: Arc<dyn Admission>,
    ) -> Self {
        Self::open(dispatcher, certified, hello(claimed, boot_id), admission).await
    }

    pub(crate) async fn open(
        dispatcher: &Dispatcher,
        certified: &str,
        hello: Hello,
        admission: Arc<dyn Admission>,
    ) -> Self {
        let (to_server, requests) = mpsc::channel(16);
        let caller = Caller::Node(certified.to_owned());
        let requests = ReceiverStream::new(requests).boxed();
        let mut agent =
            Self { to_server, responses: dispatcher.open_session(caller, requests, admission) };
        agent.send(ToServer::Hello(hello)).await;
        agent
    }

    /// Opens a session and reads up to the complete assignment, which it returns.
    pub(crate) async fn start(dispatcher: &Dispatcher, node: &str) -> (Self, Assignment) {
        let mut agent = Self::hello(dispatcher, node, node).await;
        assert!(matches!(agent.next().await, Ok(ToAgent::Welcome(_))));
        let complete = agent.complete_assignment().await;
        (agent, complete)
    }

    /// Reads a complete assignment, and joins its parts.
    pub(crate) async fn complete_assignment(&mut self) -> Assignment {
        let mut complete = self.assignment().await;
        assert!(complete.complete);
        while complete.more {
            let part = self.assignment().await;
            complete.changes.extend(part.changes);
            complete.more = part.more;
        }
        complete
    }

    pub(crate) async fn send(&mut self, message: ToServer) {
        let message = Some(message);
        let request = SessionRequest { message };
        self.to_server.send(Ok(request)).await.unwrap();
    }

    pub(crate) async fn report(&mut self, batch: StatusBatch) {
        self.send(ToServer::Statuses(batch)).await;
    }

    pub(crate) async fn next(&mut self) -> Result<ToAgent, tonic::Status> {
        let response = self.responses.next().await;
        response
            .unwrap_or_else(|| Err(tonic::Status::cancelled("closed")))?
            .message
            .ok_or_else(|| tonic::Status::internal("a response without a message"))
    }

    pub(crate) async fn assignment(&mut self) -> Assignment {
        match self.next().await {
            Ok(ToAgent::Assignment(assignment)) => assignment,
            other => panic!("{other:?}"),
        }
    }

    /// Reads assignments until all of `expected` have arrived, in any order. A leading `-` marks a
    /// removal.
    pub(crate) async fn expect(&mut self, expected: &[&str]) {
        let mut missing = expected.to_vec();
        while !missing.is_empty() {
            for name in names(&self.assignment().await) {
                missing.retain(|entry| *entry != name);
            }
        }
    }
}

/// The Hello of an agent that does not know the compact feed.
pub(crate) fn hello(node_name: &str, boot_id: &str) -> Hello {
    let node = json!({
        "metadata": {"labels": {"zone": "a", "node-role.kubernetes.io/master": ""}},
        "spec": {"podCIDR": "1.2.3.0/24"},
        "status": node_status("True"),
    });
    Hello {
        node_name: node_name.to_owned(),
        boot_id: boot_id.to_owned(),
        node_json: Bytes::from(node.to_string()),
        serves_ingress: true,
        ..Hello::default()
    }
}

/// `resource/name` of each object, with `-` before removals; `patch/name`, `kept/name`, `routes` or
/// `feed` for the rest.
pub(crate) fn names(assignment: &Assignment) -> Vec<String> {
    let name = |change: &Change| match change.content.as_ref().unwrap() {
        Content::Object(object) => {
            let mark = if object.object_json.is_empty() { "-" } else { "" };
            format!("{mark}{}/{}", object.resource, object.name)
        }
        Content::PolicyPatch(policy) => format!("patch/{}", policy.name),
        Content::FeedUpdate(_) | Content::CompressedFeedUpdate(_) => "feed".to_owned(),
        Content::KeptObject(object) => format!("kept/{}", object.name),
        Content::KeptRoutes(_) => "kept/routes".to_owned(),
        Content::RouteUpdate(_) => "routes".to_owned(),
    };
    assignment.changes.iter().map(name).collect()
}

pub(crate) fn node_status(ready: &str) -> Value {
    json!({
        "capacity": {"cpu": "2"},
        "addresses": [{"type": "InternalIP", "address": "10.0.0.7"},
            {"type": "InternalIP", "address": "127.0.0.1"}],
        "conditions": [{"type": "Ready", "status": ready}],
    })
}
