//! Both loops over a bare store: from a Deployment to bound pods, and silence afterwards.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use kontiki_apimachinery::meta::AUTHORITIES;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::SeededRandom;
use kontiki_controllers::commit::commit;
use kontiki_controllers::{Question, Settings, Write};
use kontiki_registry::testing::{fixture_writer, ready};
use kontiki_replication::ReadError;
use kontiki_scheme::custom::DEFINITIONS;
use kontiki_state::{Command, Header, Key, Revision, Store};
use serde_json::{Value, json};

use super::*;

const TERM: u64 = 3;

#[derive(Clone, Default)]
struct Bare {
    store: Store,
    index: Arc<AtomicU64>,
    n_proposals: Arc<AtomicUsize>,
}

impl ReplicatedStore for Bare {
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
        let this = self.clone();
        Box::pin(async move {
            tokio::task::yield_now().await;
            if proposal.admissible().is_err() {
                return Err(ProposeError::TooLarge);
            }
            let index = this.index.fetch_add(1, Ordering::SeqCst) + 1;
            this.n_proposals.fetch_add(1, Ordering::SeqCst);
            let command = Command::Batch {
                proposals: vec![proposal],
            };
            Ok(this.store.apply(index, TERM, &command).results.remove(0))
        })
    }
}

impl Bare {
    async fn create(&self, resource: &str, object: Value) {
        let write = Write::Create {
            resource: resource.into(),
            object,
            report: None,
            ownership: kontiki_registry::Ownership::AllFields,
        };
        let ops = ready(commit(
            &Kinds::built_in(),
            fixture_writer(&self.store.snapshot(), 0, self.store.snapshot().revision()),
            vec![write],
            false,
        ))
        .ops;
        assert!(!ops.is_empty(), "{resource}");
        let results = self.propose(Proposal::batch(ops), Lane::User).await;
        assert!(results.unwrap().iter().all(OpResult::is_done), "{resource}");
    }

    /// Reports a node's status as an agent does: again if the node's controller wrote in between.
    async fn make_ready(&self, name: &str) {
        loop {
            let snapshot = self.store.snapshot();
            let node = snapshot.find("nodes", "", name).unwrap();
            let mut value = node.value();
            value["status"] = json!({
                "allocatable": {"cpu": "64", "memory": "64Gi", "pods": "200"},
                "conditions": [{"type": "Ready", "status": "True"}],
            });
            let write = Write::Update {
                key: node.key.clone(),
                revision: node.revision,
                object: value,
                subresource: Some(kontiki_scheme::kind::Subresource::Status),
            };
            let ops = ready(commit(
                &Kinds::built_in(),
                fixture_writer(&snapshot, 0, snapshot.revision()),
                vec![write],
                false,
            ))
            .ops;
            let results = self.propose(Proposal::batch(ops), Lane::System).await;
            match results.unwrap()[0] {
                OpResult::Done { .. } => return,
                OpResult::Conflict { .. } => {}
                ref other => panic!("{other:?}"),
            }
        }
    }

    /// Says that a defined kind is served, as its controller would; answers whether that was written.
    fn establish(&self, definition: &str) -> bool {
        let snapshot = self.store.snapshot();
        let found = snapshot.find(DEFINITIONS, "", definition).unwrap();
        let mut object = found.value();
        object["status"] = json!({
            "acceptedNames": object["spec"]["names"],
            "conditions": [{"type": "Established", "status": "True"}],
        });
        let write = Write::Update {
            key: found.key.clone(),
            revision: found.revision,
            object,
            subresource: Some(kontiki_scheme::kind::Subresource::Status),
        };
        let writes = vec![write];
        let ops = ready(commit(
            &Kinds::built_in(),
            fixture_writer(&snapshot, 0, snapshot.revision()),
            writes,
            false,
        ))
        .ops;
        let index = self.index.fetch_add(1, Ordering::SeqCst) + 1;
        let proposals = vec![Proposal::batch(ops)];
        let applied = self.store.apply(index, TERM, &Command::Batch { proposals });
        applied.results[0].iter().all(OpResult::is_done)
    }

    /// Lets the loops run until they have been silent for many turns.
    async fn settle(&self) {
        let mut last = usize::MAX;
        loop {
            for _ in 0..2_000 {
                tokio::task::yield_now().await;
            }
            let now = self.n_proposals.load(Ordering::SeqCst);
            if now == last {
                return;
            }
            last = now;
        }
    }
}

fn options() -> Options {
    Options {
        clock: SystemClock::shared(),
        random: Arc::new(SeededRandom::new(5)),
        settings: Arc::new(Settings::default),
        heartbeats: Arc::new(|_| None),
        admission: Arc::new(kontiki_registry::AdmitAll),
        service_ranges: Default::default(),
        profiles: Vec::new(),
        ask: Arc::new(|_| Box::pin(std::future::ready(Err("nobody answers".to_owned())))),
        only: None,
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_deployment_becomes_bound_pods_and_then_all_is_quiet() {
    let bare = Bare::default();
    let leader_term = LeaderTerm {
        term: TERM,
        since: Duration::ZERO,
    };
    let controllers = Box::pin(run(bare.clone(), options(), leader_term));
    let scheduler = Box::pin(crate::scheduler_loop::run(
        bare.clone(),
        options(),
        leader_term,
    ));
    let story = async {
        bare.settle().await;
        bare.create("nodes", json!({"metadata": {"name": "n1"}}))
            .await;
        bare.make_ready("n1").await;
        // Neither what makes the pods nor what binds them goes into one proposal.
        let note = "x".repeat(50_000);
        bare.create(
            "deployments.apps",
            json!({
                "metadata": {"name": "web", "namespace": "default"},
                "spec": {"replicas": 100, "selector": {"matchLabels": {"app": "web"}},
                    "template": {
                        "metadata": {"labels": {"app": "web"}, "annotations": {"note": note}},
                        "spec": {"containers": [{"name": "c", "image": "i"}]}}},
            }),
        )
        .await;
        bare.settle().await;
        let snapshot = bare.store.snapshot();
        assert_eq!(snapshot.by_field("pods", "spec.nodeName", "n1").len(), 100);
        let reasons: Vec<String> = snapshot
            .list("events", Some("default"), None)
            .map(|event| event.value()["reason"].as_str().unwrap().to_owned())
            .collect();
        for (reason, count) in [
            ("ScalingReplicaSet", 1),
            // Ten, and one for all that differ from them in their message alone.
            ("SuccessfulCreate", 11),
            ("Scheduled", 100),
        ] {
            assert_eq!(
                reasons.iter().filter(|it| *it == reason).count(),
                count,
                "{reason}"
            );
        }
        let proposals = bare.n_proposals.load(Ordering::SeqCst);
        assert!(
            proposals < 60,
            "hundreds of writes in few proposals, not {proposals}"
        );
    };
    tokio::select! {
        ended = controllers => panic!("controllers ended: {ended:?}"),
        ended = scheduler => panic!("scheduler ended: {ended:?}"),
        () = story => {}
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_new_leader_works_while_it_looks_at_many_objects_and_misses_none() {
    let bare = Bare::default();
    bare.create("namespaces", json!({"metadata": {"name": "default"}}))
        .await;
    let map = |name: String| json!({"metadata": {"name": name, "namespace": "default"}});
    for n in 0..8 * SLICE {
        bare.create("configmaps", map(format!("many-{n}"))).await;
    }
    let mut orphan = map("orphan".into());
    orphan["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "gone"}]);
    bare.create("configmaps", orphan).await;
    let deployment = json!({
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}},
    });
    bare.create("deployments.apps", deployment).await;
    let leader_term = LeaderTerm {
        term: TERM,
        since: Duration::ZERO,
    };
    let options = Options {
        only: Some(&["deployment-controller", "garbage-collector-controller"]),
        ..options()
    };
    let has_orphan = || {
        let snapshot = bare.store.snapshot();
        snapshot.find("configmaps", "default", "orphan").is_some()
    };
    let story = async {
        while bare.store.snapshot().count("replicasets.apps") == 0 {
            tokio::task::yield_now().await;
        }
        assert!(has_orphan(), "the last of the many has not been looked at");
        bare.settle().await;
        assert!(!has_orphan());
    };
    tokio::select! {
        ended = run(bare.clone(), options, leader_term) => panic!("controllers ended: {ended:?}"),
        () = story => {}
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_step_of_a_rotation_is_published_without_waiting_for_a_period() {
    let bare = Bare::default();
    let known = bare.clone();
    let settings = move || Settings {
        api_endpoints: vec![("192.0.2.1".into(), 6443)],
        rotated_ca_digest: match known.store.snapshot().count(CONFIGURATION) {
            0 => String::new(),
            _ => "digest".into(),
        },
        ..Settings::default()
    };
    let options = Options {
        settings: Arc::new(settings),
        ..options()
    };
    let leader_term = LeaderTerm {
        term: TERM,
        since: Duration::ZERO,
    };
    let published = || {
        let service = bare
            .store
            .snapshot()
            .find("services", "default", "kubernetes");
        service.unwrap().value()["metadata"]["annotations"][AUTHORITIES].clone()
    };
    let story = async {
        bare.settle().await;
        assert_eq!(published(), Value::Null);
        let step = Op::Create {
            key: Key::new(CONFIGURATION, "", "authorities"),
            header: Header::default(),
            bytes: "{}".into(),
        };
        let proposed = bare.propose(Proposal::batch(vec![step]), Lane::System);
        assert!(proposed.await.unwrap()[0].is_done());
        bare.settle().await;
        assert_eq!(published(), "digest");
    };
    tokio::select! {
        ended = run(bare.clone(), options, leader_term) => panic!("controllers ended: {ended:?}"),
        () = story => {}
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_kind_that_is_established_while_another_is_taken_up_is_not_missed() {
    const CLASSES: &str = "gatewayclasses.gateway.networking.k8s.io";
    const ROUTES: &str = "httproutes.gateway.networking.k8s.io";
    let bare = Bare::default();
    let (known, is_due) = (bare.clone(), Arc::new(AtomicUsize::new(0)));
    let due = is_due.clone();
    // The loop asks for the settings in the midst of its work.
    let settings = move || {
        if due.swap(0, Ordering::SeqCst) == 1 {
            assert!(known.establish(CLASSES));
        }
        Settings::default()
    };
    let options = Options {
        settings: Arc::new(settings),
        only: Some(&["gateway-api-controller"]),
        ..options()
    };
    let leader_term = LeaderTerm {
        term: TERM,
        since: Duration::ZERO,
    };
    let story = async {
        bare.settle().await;
        is_due.store(1, Ordering::SeqCst);
        assert!(bare.establish(ROUTES));
        bare.settle().await;
        let class = bare.store.snapshot().find(CLASSES, "", "kontiki");
        assert!(class.is_some(), "it is made once its kind is served");
    };
    tokio::select! {
        ended = run(bare.clone(), options, leader_term) => panic!("controllers ended: {ended:?}"),
        () = story => {}
    }
}

#[test]
fn calls_for_one_object_follow_one_another() {
    let n_asked = Arc::new(AtomicUsize::new(0));
    let counted = n_asked.clone();
    let ask: crate::Ask = Arc::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        Box::pin(std::future::pending())
    });
    let call = |method: &str, uid: &str| Question {
        path: method.to_owned(),
        query: vec![("for", uid.to_owned())],
        body: Some("{}".to_owned()),
    };
    let mut questions = Questions::default();
    let (attach, detach) = (call("attach", "one"), call("detach", "one"));
    let [first, second] = ["first", "second"].map(|name| (0, WorkKey::new("", name)));
    assert!(questions.ask(&ask, attach.clone(), &first));
    assert!(questions.ask(&ask, detach.clone(), &second));
    assert_eq!(n_asked.load(Ordering::SeqCst), 1, "it waits");
    assert!(questions.ask(&ask, call("attach", "other"), &first));
    assert_eq!(n_asked.load(Ordering::SeqCst), 2);
    let told = questions.take(attach, Err("no answer in time".to_owned()), 0);
    assert_eq!(told, [first, second.clone()]);
    assert!(questions.ask(&ask, detach, &second));
    assert_eq!(n_asked.load(Ordering::SeqCst), 3);
}

#[tokio::test(flavor = "current_thread")]
async fn a_deposed_leader_stops_at_the_fence() {
    let bare = Bare::default();
    let leader_term = LeaderTerm {
        term: TERM - 1,
        since: Duration::ZERO,
    };
    assert_eq!(
        run(bare.clone(), options(), leader_term).await,
        Ended::Fenced
    );
    assert!(
        bare.store.snapshot().is_empty(),
        "nothing of the old term is written"
    );
}

#[test]
fn what_a_pod_was_is_looked_at_when_others_may_have_owned_or_selected_it() {
    let pod = |phase: &str, label: &str, deleting: bool| {
        let header = Header {
            labels: vec![("app".into(), label.into())],
            fields: vec![("status.phase".into(), phase.into())],
            deleting,
            ..Header::default()
        };
        let bytes = b"{}".as_slice().into();
        Object::new(Key::new("pods", "default", "web"), 1, 1, header, bytes)
    };
    let pending = pod("Pending", "web", false);
    assert!(concerns_alike(&pending, &pod("Running", "web", false)));
    assert!(!concerns_alike(&pending, &pod("Pending", "db", false)));
    assert!(!concerns_alike(&pending, &pod("Pending", "web", true)));
}
