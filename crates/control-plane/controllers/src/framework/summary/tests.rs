//! Tests of when summaries are kept, and of which pods they read again.

use kontiki_base::resources::{JOBS, PERSISTENT_VOLUME_CLAIMS, ResourceId};
use kontiki_state::{Command, Fields, Header, Op, Precondition, Proposal, Snapshot, Store};

use super::tracker::MIN_KEPT_SIZE;
use super::*;
use crate::Indexes;
use crate::framework::testing::with_view;

/// The pod that asks to be read again at `EXPIRY_MS`.
const EXPIRING: &str = "web-3";
const EXPIRY_MS: u64 = 1000;

#[derive(Default)]
struct Recording {
    pods: BTreeSet<String>,
    /// The pods that have been read since the last use.
    reading: Vec<String>,
    /// The pods that were read for the last use.
    read: Vec<String>,
}

impl Summary for Recording {
    type Inputs = u8;

    fn new(_: u8) -> Self {
        Self::default()
    }

    fn insert(&mut self, view: &View<'_>, pod: Arc<Object>) -> Result<Expiry, Error> {
        assert!(self.pods.insert(pod.key.name.to_string()));
        self.reading.push(pod.key.name.to_string());
        Ok((&*pod.key.name == EXPIRING && view.now_ms < EXPIRY_MS).then_some(EXPIRY_MS))
    }

    fn remove(&mut self, name: &str) {
        self.pods.remove(name);
    }

    fn finish(&mut self, _: &View<'_>) {
        self.read = std::mem::take(&mut self.reading);
    }
}

struct Fixture {
    store: Store,
    indexes: Indexes,
    now_ms: u64,
    inputs: u8,
}

impl Fixture {
    /// A Job with the UID `job`, and the pods `web-N` on the nodes `node-N`.
    fn new(n_pods: usize) -> Self {
        let this =
            Self { store: Store::default(), indexes: Indexes::default(), now_ms: 0, inputs: 0 };
        this.put(JOBS, "job", Header::default());
        (0..n_pods).for_each(|idx| this.put_pod(idx, "web", &[]));
        this
    }

    fn apply(&self, op: Op) {
        let proposals = vec![Proposal::batch(vec![op])];
        self.store.apply(self.store.snapshot().index() + 1, 1, &Command::Batch { proposals });
    }

    fn put(&self, resource: &ResourceId, name: &str, header: Header) {
        let key = Key::new(resource, if resource == NODES { "" } else { "default" }, name);
        let header = Header { uid: name.into(), ..header };
        let bytes = format!(r#"{{"metadata":{{"generation":{}}}}}"#, self.store.revision()).into();
        self.apply(match self.store.snapshot().get(&key) {
            Some(_) => Op::Update { key, pre: Precondition::NONE, header, bytes },
            None => Op::Create { key, header, bytes },
        });
    }

    fn put_pod(&self, idx: usize, app: &str, owners: &[&str]) {
        let header = Header {
            labels: [("app".into(), app.into())].into(),
            fields: Fields::new(&[("spec.nodeName", &format!("node-{idx}"))]),
            owners: owners.iter().map(|uid| Arc::from(*uid)).collect(),
            ..Header::default()
        };
        self.put(PODS, &format!("web-{idx}"), header);
    }

    fn delete(&self, resource: &ResourceId, name: &str) {
        self.apply(Op::Delete {
            key: Key::new(resource, "default", name),
            pre: Precondition::NONE,
        });
    }

    /// The number of pods in the Job's summary, and the pods that had to be read for it.
    fn summarize_at(&self, snapshot: &Snapshot) -> (usize, Vec<String>) {
        let job = snapshot.find(JOBS, "default", "job").unwrap();
        let group = Group::claimed_by(&job, LabelSelector::parse("app=web").unwrap());
        with_view(snapshot, |view| {
            let view = View { indexes: &self.indexes, now_ms: self.now_ms, ..*view };
            let summary = view.summary::<Recording>(group, self.inputs);
            (summary.pods.len(), summary.read.clone())
        })
    }

    fn read(&self) -> Vec<String> {
        self.summarize_at(&self.store.snapshot()).1
    }

    fn keeps_nothing(&self) -> bool {
        self.indexes.catch_up(&self.store.snapshot());
        self.indexes.summaries.borrow().is_empty()
    }
}

#[test]
fn large_group_only_reads_what_has_changed() {
    let mut fixture = Fixture::new(MIN_KEPT_SIZE + 1);
    assert_eq!(fixture.read().len(), MIN_KEPT_SIZE + 1);
    assert!(fixture.read().is_empty());

    fixture.put_pod(1, "web", &[]);
    fixture.put_pod(500, "other", &[]);
    fixture.put_pod(501, "other", &["job"]);
    assert_eq!(fixture.read(), ["web-1", "web-501"]);
    fixture.put(PERSISTENT_VOLUME_CLAIMS, "my-data-web-12", Header::default());
    fixture.put(NODES, "node-7", Header::default());
    assert_eq!(fixture.read(), ["web-12", "web-7"]);
    fixture.put(NODES, "node-7", Header::default());
    assert!(fixture.read().is_empty(), "the node's labels are the same");
    fixture.now_ms = EXPIRY_MS;
    assert_eq!(fixture.read(), [EXPIRING]);
    assert!(fixture.read().is_empty());
}

#[test]
fn summary_follows_the_snapshot_in_both_directions() {
    let n_pods = 2 * MIN_KEPT_SIZE;
    let fixture = Fixture::new(n_pods);
    let before = fixture.store.snapshot();
    fixture.delete(PODS, "web-0");
    fixture.put_pod(1, "other", &[]);
    let after = fixture.store.snapshot();
    let sizes = [&before, &after, &before].map(|snapshot| fixture.summarize_at(snapshot).0);
    assert_eq!(sizes, [n_pods, n_pods - 2, n_pods]);
}

#[test]
fn other_inputs_or_an_earlier_time_read_all_pods_again() {
    let mut fixture = Fixture::new(MIN_KEPT_SIZE);
    fixture.now_ms = EXPIRY_MS;
    fixture.read();
    fixture.inputs += 1;
    assert_eq!(fixture.read().len(), MIN_KEPT_SIZE);
    fixture.now_ms = 0;
    assert_eq!(fixture.read().len(), MIN_KEPT_SIZE);
}

#[test]
fn small_deleted_and_unused_groups_are_not_kept() {
    let small = Fixture::new(MIN_KEPT_SIZE - 1);
    small.read();
    assert!(small.keeps_nothing());

    let deleted = Fixture::new(MIN_KEPT_SIZE);
    deleted.read();
    assert!(!deleted.keeps_nothing());
    deleted.delete(JOBS, "job");
    assert!(deleted.keeps_nothing());

    let unused = Fixture::new(MIN_KEPT_SIZE);
    unused.read();
    (0..3 * MIN_KEPT_SIZE).for_each(|idx| unused.put_pod(idx, "web", &[]));
    assert!(unused.keeps_nothing());
    assert_eq!(unused.read().len(), 3 * MIN_KEPT_SIZE);
}
