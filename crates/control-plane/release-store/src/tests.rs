//! Tests of the requests and of the leader's part, on a store in memory.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kontiki_apiserver::testing::{MemoryStore, admin, create, server_over};
use kontiki_apiserver::{ApiServer, Context, User};
use kontiki_base::resources::{NAMESPACES, SECRETS};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_releases::{
    Beginning, Collection, Commit, Ending, Image, LEASE, List, Outcome, Progress, Release, Reply,
    Request, Stage, Step, Supervision,
};
use kontiki_replication::{Lane, ReplicatedStore as _};
use kontiki_state::{Key, Op, Precondition, Proposal};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::project::{MAX_RELEASES, MAX_WITH_CONTENTS};
use crate::supervisor::MAX_TAKEOVERS;
use crate::{Resume, Takeover, serve, supervise};

const PROJECT: &str = "/releases/default/shop";
/// Longer than the lease and than the interval of the leader's sweeps.
const LONG: Duration = Duration::from_secs(60);

struct Cluster {
    store: MemoryStore,
    api: ApiServer,
}

fn user(name: &str) -> Context {
    Context { user: User { name: name.into(), ..User::default() }, ..admin() }
}

fn beginning() -> Step {
    let secrets = Collection::of("/api/v1/namespaces/default/secrets/a").unwrap();
    Step::Begin(Beginning {
        supervision: Some(Supervision::default()),
        contents: Some("YmVmb3Jl".into()),
        collections: [secrets].into(),
        ..Beginning::default()
    })
}

fn ending(outcome: Outcome) -> Ending {
    Ending { outcome, contents: Some("YWZ0ZXI=".into()), ..Ending::default() }
}

impl Cluster {
    /// A cluster in whose namespace `default` ann and bob may deploy, and vic may look.
    async fn new() -> Self {
        let store = MemoryStore::default();
        let api = server_over(store.clone()).await;
        create(&api, "namespaces", "", json!({"metadata": {"name": "kube-system"}})).await;
        let rules = |verbs: &[&str], resources: &[&str]| json!([{"apiGroups": ["", "apps"], "resources": resources, "verbs": verbs}]);
        for (name, rules) in [
            ("ann", rules(&["*"], &["*"])),
            ("bob", rules(&["*"], &["*"])),
            ("vic", rules(&["get", "list"], &["deployments"])),
        ] {
            let role = json!({"metadata": {"name": name}, "rules": rules});
            create(&api, "roles.rbac.authorization.k8s.io", "default", role).await;
            let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name},
                "subjects": [{"kind": "User", "name": name}]});
            create(&api, "rolebindings.rbac.authorization.k8s.io", "default", binding).await;
        }
        Self { store, api }
    }

    async fn send(&self, name: &str, path: &str, body: Option<Value>) -> Result<Value, Status> {
        let method = if body.is_some() { "POST" } else { "GET" };
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(body.unwrap_or_default().to_string().into()).unwrap();
        let response = serve(&self.store, &self.api, &user(name), request).await?;
        Ok(serde_json::from_str(&response).unwrap())
    }

    async fn step(&self, name: &str, token: &str, step: Step) -> Result<Reply, Status> {
        let request = Request { token: format!("{token:_>16}"), step };
        Ok(serde_json::from_value(self.send(name, PROJECT, Some(json!(request))).await?).unwrap())
    }

    async fn lock(&self, name: &str, token: &str) -> Reply {
        self.step(name, token, Step::Lock { command: "compose up".into() }).await.unwrap()
    }

    async fn begin(&self, token: &str) {
        assert_eq!(self.lock("ann", token).await.holder, None);
        self.step("ann", token, beginning()).await.unwrap();
    }

    async fn release(&self, token: &str, ending: Ending) -> Option<u64> {
        self.begin(token).await;
        self.step("ann", token, Step::Finish(ending)).await.unwrap().number
    }

    async fn releases(&self) -> Vec<Release> {
        let list = self.send("vic", "/releases/default", None).await.unwrap();
        serde_json::from_value::<List>(list).unwrap().items
    }

    fn n_secrets(&self) -> usize {
        self.store.store().snapshot().count(SECRETS)
    }

    /// Starts a leader that does nothing with the releases that it takes over, except to fail if
    /// `fails` is set.
    fn lead(&self, fails: bool) -> Arc<Mutex<Vec<Takeover>>> {
        let taken = Arc::new(Mutex::new(Vec::new()));
        let seen = taken.clone();
        let resume: Resume = Arc::new(move |takeover| {
            seen.lock().unwrap().push(takeover);
            Box::pin(async move { if fails { Err("no rights".to_owned()) } else { Ok(()) } })
        });
        spawn(TaskKind::Housekeeping, supervise(self.store.clone(), resume));
        taken
    }
}

#[tokio::test]
async fn second_command_is_told_who_has_the_lock() {
    let cluster = Cluster::new().await;
    cluster.begin("a").await;
    let holder = cluster.lock("bob", "b").await.holder.unwrap();
    assert_eq!((&*holder.author, &*holder.command, holder.number), ("ann", "compose up", Some(1)));
    for step in [beginning(), Step::Finish(ending(Outcome::Failed)), Step::Forget] {
        assert_eq!(cluster.step("bob", "b", step).await.unwrap_err().reason, Reason::Gone);
    }

    cluster.step("ann", "a", Step::Finish(ending(Outcome::Succeeded))).await.unwrap();
    assert_eq!(cluster.lock("bob", "b").await.holder, None);
    assert_eq!(cluster.step("bob", "b", beginning()).await.unwrap().number, Some(2));
    let authors = Vec::from_iter(cluster.releases().await.into_iter().map(|it| it.author));
    assert_eq!(authors, ["bob", "ann"]);
}

#[tokio::test]
async fn repeated_step_gets_the_same_reply() {
    let cluster = Cluster::new().await;
    for _ in 0..2 {
        cluster.begin("a").await;
    }
    let finish = Step::Finish(ending(Outcome::Succeeded));
    assert_eq!(cluster.step("ann", "a", finish.clone()).await.unwrap().number, Some(1));
    cluster.begin("b").await;
    assert_eq!(cluster.step("ann", "a", finish).await.unwrap().number, Some(1));
    let outcomes = Vec::from_iter(cluster.releases().await.iter().map(|it| it.outcome));
    assert_eq!(outcomes, [Outcome::Running, Outcome::Succeeded]);
}

#[tokio::test]
async fn viewer_lists_releases_but_neither_reads_their_objects_nor_locks() {
    let cluster = Cluster::new().await;
    cluster.release("a", ending(Outcome::Succeeded)).await;
    let path = format!("{PROJECT}/1");
    let read = cluster.send("bob", &path, None).await.unwrap();
    assert_eq!(read, json!({"contents": "YWZ0ZXI=", "isOwn": false}));
    assert_eq!(cluster.send("vic", &path, None).await.unwrap_err().reason, Reason::Forbidden);
    let locking = cluster.step("vic", "v", Step::Lock { command: String::new() }).await;
    assert_eq!(locking.unwrap_err().reason, Reason::Forbidden);
    let n_listed = async |name| {
        cluster.send(name, "/releases", None).await.unwrap()["items"].as_array().unwrap().len()
    };
    assert_eq!((n_listed("vic").await, n_listed("stranger").await), (1, 0));
}

#[tokio::test]
async fn bad_requests_are_refused() {
    let cluster = Cluster::new().await;
    cluster.begin("a").await;
    let refusal = cluster.step("ann", "a", Step::Finish(ending(Outcome::Running))).await;
    assert_eq!(refusal.unwrap_err().reason, Reason::BadRequest);
    let short = json!(Request { token: String::new(), step: Step::Unlock });
    for (path, body) in [(PROJECT, short), (PROJECT, json!([])), ("/releases/a.b/c", json!({}))] {
        let refusal = cluster.send("ann", path, Some(body)).await.unwrap_err();
        assert_eq!(refusal.reason, Reason::BadRequest);
    }
}

#[tokio::test]
async fn release_whose_contents_are_refused_still_ends() {
    let cluster = Cluster::new().await;
    cluster.begin("a").await;
    let ending = Ending { contents: Some("not Base64".into()), ..ending(Outcome::Succeeded) };
    assert!(cluster.step("ann", "a", Step::Finish(ending)).await.unwrap().warning.is_some());
    let release = &cluster.releases().await[0];
    assert_eq!((release.outcome, release.has_contents), (Outcome::Succeeded, false));
}

#[tokio::test]
async fn release_without_changes_is_only_kept_if_it_ends_a_failure() {
    let cluster = Cluster::new().await;
    let unchanged = Ending { is_unchanged: true, ..ending(Outcome::Succeeded) };
    assert_eq!(cluster.release("a", unchanged.clone()).await, Some(1));
    assert_eq!(cluster.release("b", unchanged.clone()).await, None);
    assert_eq!(cluster.release("c", ending(Outcome::Failed)).await, Some(2));
    assert_eq!(cluster.release("d", unchanged).await, Some(3));
}

#[tokio::test]
async fn build_keeps_the_commit_of_its_first_release() {
    let cluster = Cluster::new().await;
    for id in ["first", "second"] {
        let commit = Some(Commit { id: id.into(), ..Commit::default() });
        let images = vec![Image { image: "web:1".into(), commit, ..Image::default() }];
        cluster.release(id, Ending { images, ..ending(Outcome::Succeeded) }).await;
    }
    assert_eq!(cluster.releases().await[0].images[0].commit.as_ref().unwrap().id, "first");
}

#[tokio::test(start_paused = true)]
async fn failures_do_not_push_out_the_last_good_releases() {
    let cluster = Cluster::new().await;
    cluster.lead(false);
    for number in 1..=3 + MAX_RELEASES {
        let outcome = if number <= 3 { Outcome::Succeeded } else { Outcome::RolledBack };
        cluster.release(&number.to_string(), ending(outcome)).await;
    }
    let releases = cluster.releases().await;
    let oldest =
        Vec::from_iter(releases[MAX_RELEASES..].iter().map(|it| (it.number, it.has_contents)));
    assert_eq!(oldest, [(3, true), (2, true)]);
    sleep(LONG).await;
    assert_eq!(cluster.n_secrets(), MAX_WITH_CONTENTS + 2);
}

#[tokio::test(start_paused = true)]
async fn leader_takes_over_only_when_the_renewals_stop() {
    let cluster = Cluster::new().await;
    let taken = cluster.lead(true);
    cluster.begin("a").await;
    for (stage, position) in [(Stage::Writing, 2), (Stage::Waiting, 0), (Stage::Writing, 2)] {
        sleep(LEASE / 2).await;
        let progress = Progress { stage, written: [position].into() };
        cluster.step("ann", "a", Step::Renew(progress)).await.unwrap();
    }
    assert!(taken.lock().unwrap().is_empty());

    sleep(LONG).await;
    let [takeover] = &taken.lock().unwrap().clone()[..] else { panic!("expected one takeover") };
    assert_eq!(takeover.author, user("ann").user);
    assert_eq!(takeover.progress, Progress { stage: Stage::Waiting, written: [0, 2].into() });
    assert_eq!(takeover.contents, "YmVmb3Jl");
    let renewal = cluster.step("ann", "a", Step::Renew(Progress::default())).await;
    assert_eq!(renewal.unwrap_err().reason, Reason::Gone);
    let release = &cluster.releases().await[0];
    assert!(release.outcome == Outcome::Failed && release.message.ends_with("no rights"));
    assert_eq!(cluster.lock("bob", "b").await.holder, None);
}

#[tokio::test(start_paused = true)]
async fn release_ends_even_if_every_takeover_is_cut_off() {
    let cluster = Cluster::new().await;
    let taken = cluster.lead(false);
    cluster.begin("a").await;
    cluster.step("ann", "a", Step::Unlock).await.unwrap();
    sleep(LONG * MAX_TAKEOVERS).await;
    assert_eq!(taken.lock().unwrap().len(), MAX_TAKEOVERS as usize);
    assert_eq!(cluster.releases().await[0].outcome, Outcome::Failed);
}

#[tokio::test(start_paused = true)]
async fn lock_without_a_release_expires() {
    let cluster = Cluster::new().await;
    let taken = cluster.lead(false);
    cluster.lock("ann", "a").await;
    sleep(LONG).await;
    assert_eq!(cluster.lock("bob", "b").await.holder, None);
    assert!(taken.lock().unwrap().is_empty() && cluster.releases().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_namespace_does_not_inherit_the_releases_of_a_deleted_one() {
    let cluster = Cluster::new().await;
    cluster.release("a", ending(Outcome::Succeeded)).await;
    let delete = Op::Delete { key: Key::new(NAMESPACES, "", "default"), pre: Precondition::NONE };
    cluster.store.propose(Proposal::batch(vec![delete]), Lane::User).await.unwrap();
    create(&cluster.api, "namespaces", "", json!({"metadata": {"name": "default"}})).await;
    assert!(cluster.releases().await.is_empty());
    let read = cluster.send("ann", &format!("{PROJECT}/1"), None).await;
    assert_eq!(read.unwrap_err().reason, Reason::NotFound);

    cluster.lead(false);
    sleep(LONG).await;
    assert_eq!(cluster.n_secrets(), 0);
}
