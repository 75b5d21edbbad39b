//! A store with the write path, a clock that can be set forward, and a running issuer.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_base::clock::{Clock, SystemClock};
use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, NAMESPACES, ResourceId, SECRETS};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_kinds::core::secret;
use kontiki_outbound::Proxies;
use kontiki_queries::certificates;
use kontiki_registry::{Actor, header_of, testing};
use kontiki_replication::{Lane, ProposeError, ReadError, ReplicatedStore};
use kontiki_routes::certificate::TlsCertificate;
use kontiki_state::{Command, Key, Object, Op, OpResult, Precondition, Proposal, Revision, Store};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::acme::Network;
use crate::{Cluster, Context, Event, scheduler};

const TERM: u64 = 1;
const TIMEOUT: Duration = Duration::from_secs(60);
pub const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Default)]
pub struct Fixture {
    pub store: Store,
    /// Whether the issuer's writes in the namespace `a` fail.
    pub refuses_writes: AtomicBool,
    /// The hosts that do not lead to the cluster, besides those that begin with `bad`.
    pub moved: Mutex<BTreeSet<String>>,
    ahead_ms: AtomicU64,
    /// The recorded Events, each as `NAME REASON MESSAGE`.
    events: Mutex<Vec<String>>,
}

impl Fixture {
    pub fn new(settings: Value) -> Arc<Self> {
        let fixture = Arc::new(Self::default());
        for name in ["kube-system", "a", "b"] {
            fixture.put(NAMESPACES, "", name, json!({}));
        }
        fixture.configure(settings);
        fixture
    }

    pub fn configure(&self, settings: Value) {
        self.put(CONFIG_MAPS, "kube-system", "kontiki-settings", json!({"data": settings}));
    }

    /// Starts an issuer, as a new leader does.
    pub fn start(self: &Arc<Self>, http_port: u16, is_local: bool) -> JoinHandle<Infallible> {
        spawn(TaskKind::Controller, scheduler::run(Arc::new(self.context(http_port)), is_local))
    }

    /// The issuer resolves all hosts to 127.0.0.1, except those that begin with `split`.
    pub fn context(self: &Arc<Self>, http_port: u16) -> Context {
        let for_writes = Arc::clone(self);
        let for_events = Arc::clone(self);
        let actor = Actor::Controller { name: "issuer", field_manager: "issuer" };
        let cluster = Cluster {
            backend: self.clone(),
            clock: self.clone(),
            writer: Box::new(move |snapshot| {
                testing::component(snapshot, for_writes.unix_ms(), snapshot.index(), actor.clone())
            }),
            record: Box::new(move |Event { involved, reason, message, .. }| {
                for_events.events.lock().push(format!("{} {reason} {message}", involved.key.name));
            }),
        };
        let network = Network {
            proxies: Proxies::default(),
            http_port,
            resolve: Box::new(|host| {
                let found = (!host.starts_with("split")).then_some(Ipv4Addr::LOCALHOST.into());
                Box::pin(async move { Vec::from_iter(found) })
            }),
            self_check_timeout: Duration::from_secs(2),
        };
        Context::new(cluster, network)
    }

    fn apply(&self, proposal: Proposal) -> Vec<OpResult> {
        let index = self.store.snapshot().index() + 1;
        let command = Command::Batch { proposals: vec![proposal] };
        self.store.apply(index, TERM, &command).results.remove(0)
    }

    /// Creates or replaces an object, without validation.
    pub fn put(&self, resource: &ResourceId, namespace: &str, name: &str, mut object: Value) {
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["name"] = name.into();
        let key = Key::new(resource, namespace, name);
        let header = header_of(&secret::KIND, &object);
        let bytes = object.to_string().into();
        let op = match self.store.snapshot().get(&key) {
            Some(old) => {
                Op::Update { key, pre: Precondition::revision(old.revision), header, bytes }
            }
            None => Op::Create { key, header, bytes },
        };
        assert!(self.apply(Proposal::batch(vec![op]))[0].is_done());
    }

    /// An Ingress whose TLS Secret has the same name.
    pub fn ingress(&self, namespace: &str, name: &str, hosts: &[&str], annotations: Value) {
        let ingress = json!({
            "metadata": {"annotations": annotations},
            "spec": {"ingressClassName": "nginx", "tls": [{"hosts": hosts, "secretName": name}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "127.0.0.1"}]}},
        });
        self.put(INGRESSES, namespace, name, ingress);
    }

    pub fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.store.snapshot().find(SECRETS, namespace, name)
    }

    pub fn delete(&self, object: &Object) {
        let op =
            Op::Delete { key: object.key.clone(), pre: Precondition::revision(object.revision) };
        assert!(self.apply(Proposal::batch(vec![op]))[0].is_done());
    }

    /// Sets the clock forward, and wakes the issuer.
    pub fn advance(&self, by: Duration) {
        let ahead_ms = self.ahead_ms.fetch_add(by.as_millis() as u64, Ordering::SeqCst);
        self.put(NAMESPACES, "", &format!("clock-{ahead_ms}"), json!({}));
    }

    pub fn events(&self, prefix: &str) -> Vec<String> {
        self.events.lock().iter().filter(|event| event.starts_with(prefix)).cloned().collect()
    }

    pub async fn until<T>(&self, mut find: impl FnMut() -> Option<T>) -> T {
        let polling = async {
            loop {
                match find() {
                    Some(found) => return found,
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let found = tokio::time::timeout(TIMEOUT, polling).await;
        found.unwrap_or_else(|_| panic!("timed out; the events are {:#?}", self.events("")))
    }

    /// Waits for the `n`th event with a prefix, counted from 1.
    pub async fn event(&self, prefix: &str, n: usize) -> String {
        self.until(|| self.events(prefix).into_iter().nth(n - 1)).await
    }

    /// Waits for an event that starts with `prefix` and contains `text`.
    pub async fn event_with(&self, prefix: &str, text: &str) -> String {
        self.until(|| self.events(prefix).into_iter().find(|it| it.contains(text))).await
    }

    pub fn certificate(&self, namespace: &str, name: &str) -> TlsCertificate {
        let served = certificates::served(&self.store.snapshot(), namespace, name);
        (*served.unwrap()).clone().unwrap()
    }
}

impl Clock for Fixture {
    fn unix_ms(&self) -> u64 {
        SystemClock::shared().unix_ms() + self.ahead_ms.load(Ordering::SeqCst)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.unix_ms())
    }
}

impl ReplicatedStore for Fixture {
    fn store(&self) -> &Store {
        &self.store
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async { Ok(()) })
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }

    fn propose(
        &self,
        proposal: Proposal,
        _: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            if self.refuses_writes.load(Ordering::SeqCst)
                && &*proposal.ops[0].key().namespace == "a"
            {
                return Err(ProposeError::DiskFull);
            }
            Ok(self.apply(proposal))
        })
    }
}
