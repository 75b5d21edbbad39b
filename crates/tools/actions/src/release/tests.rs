//! Tests of `--rollback-on-failure` against a fake API server. The name of a workload's image, such
//! as `crashing`, decides how the server simulates its pod.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_apimachinery::json::merge_patch;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::api::Transport;
use kontiki_client::https::Response;
use kontiki_client::json::text;
use serde_json::json;
use tokio::time::Instant;

use super::retry::Headers;
use super::*;
use crate::undo::marks::{HELD, NODE_PATH};

const WEB: &str = "/apis/apps/v1/namespaces/shop/statefulsets/web";
const CONFIG: &str = "/api/v1/namespaces/shop/configmaps/web";
const TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Default)]
struct Store {
    /// The objects by path, each with the time of its last write.
    objects: BTreeMap<String, (Value, Instant)>,
    revision: u64,
    /// A log of all writes, with entries such as `PUT configmaps/web`.
    writes: Vec<String>,
    outage: Option<Range<Instant>>,
}

#[derive(Default)]
struct Server(Mutex<Store>);

impl Transport for Server {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        _headers: Headers<'a>,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        let body = serde_json::from_slice(&body).unwrap_or_default();
        let (code, document) = self.0.lock().unwrap().serve(method, path, body);
        let body = document.as_str().map_or_else(|| document.to_string(), str::to_owned).into();
        Box::pin(async move { Ok(Response { code, body, warnings: Vec::new() }) })
    }
}

fn discovery(group: &str, kinds: &[&str]) -> Value {
    let resources = kinds.iter().map(|kind| {
        json!({"resource": kind.to_lowercase() + "s", "responseKind": {"kind": kind}, "scope": "Namespaced"})
    });
    let version = json!({"version": "v1", "resources": Vec::from_iter(resources)});
    json!({"metadata": {"name": group}, "versions": [version]})
}

impl Store {
    fn serve(&mut self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let list = |items: Vec<Value>| (200, json!({"items": items}));
        match (method, path) {
            _ if self.outage.as_ref().is_some_and(|it| it.contains(&Instant::now())) => {
                (503, json!({}))
            }
            ("GET", "/api") => list(vec![discovery("", &["ConfigMap", "PersistentVolumeClaim"])]),
            ("GET", "/apis") => list(vec![
                discovery("apps", &["DaemonSet", "StatefulSet"]),
                discovery("batch", &["Job"]),
            ]),
            ("GET", _) if path.ends_with("/log") => (200, json!("no database\n")),
            ("GET", _) if path.ends_with("/pods") && query.contains("web") => {
                list(Vec::from_iter(self.web().map(|(_, pod)| pod)))
            }
            ("GET", WEB) => self.web().map_or((404, json!({})), |(set, _)| (200, set)),
            ("GET", _) if path.ends_with('s') => list(Vec::new()),
            ("GET", _) => self.objects.get(path).map_or((404, json!({})), |it| (200, it.0.clone())),
            _ => (200, self.write(method, path, body, query.contains("dryRun"))),
        }
    }

    fn write(&mut self, method: &str, path: &str, body: Value, is_dry_run: bool) -> Value {
        let path = match method {
            "POST" => format!("{path}/{}", Meta::new(&body).name()),
            _ => path.to_owned(),
        };
        self.revision += 1;
        let mut object = match self.objects.get(&path) {
            Some((stored, _)) if method == "PATCH" => stored.clone(),
            _ => json!({"metadata": {"uid": self.revision.to_string(), "namespace": "shop"}}),
        };
        merge_patch(&mut object, &body);
        object["metadata"]["resourceVersion"] = self.revision.to_string().into();
        if !is_dry_run {
            self.writes.push(format!("{method} {}", crate::undo::title_of(&path)));
            self.objects.insert(path.clone(), (object.clone(), Instant::now()));
        }
        if method == "DELETE" {
            self.objects.remove(&path);
        }
        object
    }

    /// The StatefulSet with its status, and its pod.
    fn web(&self) -> Option<(Value, Value)> {
        let (mut set, written) = self.objects.get(WEB)?.clone();
        let image = text(&set["spec"]["template"]["spec"]["containers"][0]["image"]).to_owned();
        let age = written.elapsed().as_secs();
        let running = json!({"running": {}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let (is_ready, n_restarts, state) = match image.as_str() {
            "crashing" => (true, age / 3, running),
            "stumbling" => (true, age.min(3), running),
            "unready" | "stuck" => (false, 0, running),
            "exiting" if age >= 4 => (false, 0, waiting("Exited")),
            "missing" => (false, 0, waiting("ImagePullBackOff")),
            _ => (true, 0, running),
        };
        set["status"] = json!({"replicas": 1, "updatedReplicas": 1, "updateRevision": image,
            "availableReplicas": u8::from(is_ready)});
        let status = json!({"name": "app", "containerID": "a", "ready": is_ready, "state": state,
            "restartCount": n_restarts});
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let revision = if image == "stuck" { "outdated" } else { &image };
        let pod = json!({"metadata": {"name": "web-0", "namespace": "shop", "uid": image,
                "labels": {"controller-revision-hash": revision},
                "ownerReferences": [{"uid": set["metadata"]["uid"]}]},
            "spec": {"nodeName": "one", "containers": [{"name": "app", "image": image}]},
            "status": {"phase": "Running", "conditions": [ready], "containerStatuses": [status]}});
        Some((set, pod))
    }
}

fn web(image: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}},
            "template": {"spec": {"containers": [{"name": "app", "image": image}]}}}})
}

fn config(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": value}})
}

fn claim() -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}})
}

fn migration(result: &str) -> Value {
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "migrate"},
        "spec": {"selector": {"matchLabels": {"app": "migrate"}}},
        "status": {"conditions": [{"type": result, "status": "True", "message": "too many attempts"}]}})
}

async fn apply_all(objects: &ObjectClient, manifests: &[Value]) -> Result<()> {
    for manifest in manifests {
        objects.apply(manifest, "shop").await?;
    }
    Ok(())
}

struct Outcome {
    /// The reported lines, followed by the error.
    text: String,
    server: Arc<Server>,
    elapsed: Duration,
}

impl Outcome {
    fn stored(&self, path: &str) -> Value {
        self.server.0.lock().unwrap().objects.get(path).map(|it| it.0.clone()).unwrap_or_default()
    }

    fn writes(&self) -> Vec<String> {
        self.server.0.lock().unwrap().writes.clone()
    }

    #[track_caller]
    fn assert_says(&self, part: &str) {
        assert!(self.text.contains(part), "no {part:?} in:\n{}", self.text);
    }
}

/// Runs a release on a server that has the objects `earlier`. `apply` gets the release's client,
/// the server, and the signal that interrupts the release.
async fn release(
    earlier: &[Value],
    apply: impl AsyncFnOnce(&ObjectClient, &Server, &Notify) -> Result<()>,
) -> Outcome {
    let server = Arc::new(Server::default());
    let release =
        Release::new(Retrying::new(server.clone()), "shop".to_owned(), TIMEOUT).await.unwrap();
    apply_all(&release.objects, earlier).await.unwrap();
    server.0.lock().unwrap().writes.clear();
    let objects = release.client().await.unwrap();
    let signal = Notify::new();
    let started = Instant::now();
    let lines = RefCell::new(Vec::new());
    let report = |line: &str| lines.borrow_mut().push(line.to_owned());
    let applying = apply(&objects, &server, &signal);
    if let Err(error) = release.deploy(Vec::new(), applying, &signal, &report).await {
        report(&format!("error: {error:#}"));
    }
    Outcome { text: lines.take().join("\n"), server, elapsed: started.elapsed() }
}

#[tokio::test(start_paused = true)]
async fn failed_release_is_explained_and_restored_with_its_configuration_first() {
    for (image, problem) in [
        ("crashing", "keeps crashing"),
        ("exiting", "has exited with code"),
        ("missing", "cannot get its image"),
        ("unready", "is not healthy after 40 s"),
    ] {
        let earlier = [config("web", "old"), web("good")];
        let new = [config("web", "new"), web(image)];
        let outcome = release(&earlier, async |objects, _, _| apply_all(objects, &new).await).await;
        outcome.assert_says(&format!("error: statefulsets/web {problem}"));
        outcome.assert_says("| no database");
        outcome.assert_says("the previous release is healthy");
        assert_eq!(outcome.stored(WEB)["spec"], web("good")["spec"]);
        assert_eq!(outcome.stored(CONFIG)["data"]["a"], "old");
        assert_eq!(outcome.writes()[2..], ["PUT configmaps/web", "PUT statefulsets/web"]);
        assert_eq!(outcome.elapsed > TIMEOUT, image == "unready");
    }
}

#[tokio::test(start_paused = true)]
async fn good_release_survives_early_crashes_and_an_outage_and_is_held_until_its_end() {
    for (image, outage) in [("stumbling", Duration::ZERO), ("better", TIMEOUT * 2)] {
        let outcome = release(&[web("good")], async |objects, server, _| {
            let held = objects.apply(&web(image), "shop").await?;
            assert_eq!(held["spec"]["minReadySeconds"], 7);
            server.0.lock().unwrap().outage = Some(Instant::now()..Instant::now() + outage);
            Ok(())
        })
        .await;
        outcome.assert_says("The release is healthy");
        assert_eq!(outcome.stored(WEB)["spec"], web(image)["spec"]);
        assert_eq!(Meta::new(&outcome.stored(WEB)).annotation(HELD), None);
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_brings_back_pruned_objects_but_no_migration_and_keeps_data() {
    let outcome = release(&[config("old", "1"), migration("Complete")], async |objects, _, _| {
        for object in [config("old", "1"), migration("Complete")] {
            objects.send("DELETE", &objects.path_of(&object, "shop")?, None).await?;
        }
        apply_all(objects, &[claim(), config("new", "1"), migration("Failed")]).await
    })
    .await;
    outcome.assert_says("error: jobs/migrate has failed: too many attempts");
    outcome.assert_says("is not run again");
    outcome.assert_says("persistentvolumeclaims/data kept");
    let expected = ["POST configmaps/old", "DELETE configmaps/new", "DELETE jobs/migrate"];
    assert_eq!(outcome.writes()[5..], expected);
}

#[tokio::test(start_paused = true)]
async fn first_release_is_removed_without_its_data() {
    let mut record = config("path", "/srv");
    record["metadata"]["annotations"] = json!({NODE_PATH: "true"});
    let new = [claim(), record, web("crashing")];
    let outcome = release(&[], async |objects, _, _| apply_all(objects, &new).await).await;
    outcome.assert_says("there is nothing to go back to");
    assert_eq!(outcome.writes()[3..], ["DELETE statefulsets/web"]);
}

#[tokio::test(start_paused = true)]
async fn workload_that_stays_for_its_data_keeps_what_it_needs() {
    let mut new = [config("before", "1"), web("crashing"), config("after", "1")];
    new[1]["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenDeleted": "Delete"});
    let outcome = release(&[], async |objects, _, _| apply_all(objects, &new).await).await;
    outcome.assert_says("the rollback is incomplete, and did not restore statefulsets/web");
    assert_eq!(outcome.writes().len(), new.len(), "{}", outcome.text);
}

#[tokio::test(start_paused = true)]
async fn recovery_deletes_a_stuck_pod_unless_a_partition_holds_it_back() {
    for partition in [0, 1] {
        let mut earlier = web("stuck");
        let new = [web("crashing")];
        earlier["spec"]["updateStrategy"] = json!({"rollingUpdate": {"partition": partition}});
        let outcome =
            release(&[earlier], async |objects, _, _| apply_all(objects, &new).await).await;
        assert_eq!(outcome.writes().contains(&"DELETE pods/web-0".to_owned()), partition == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn workloads_that_cannot_be_checked_are_named() {
    let mut earlier = web("good");
    earlier["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    let new = [web("better"), migration("Failed")];
    let outcome = release(&[earlier], async |objects, _, _| apply_all(objects, &new).await).await;
    outcome.assert_says("statefulsets/web was not checked: its strategy is OnDelete");

    let new = [json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"},
        "spec": {"selector": {"matchLabels": {"app": "agent"}}}, "status": {"desiredNumberScheduled": 0}})];
    let outcome = release(&[], async |objects, _, _| apply_all(objects, &new).await).await;
    outcome.assert_says("daemonsets/agent was not checked: it matches no node");
}

#[tokio::test(start_paused = true)]
async fn changes_by_others_are_not_overwritten() {
    let outcome = release(&[config("web", "old"), web("good")], async |objects, server, _| {
        let mut scaled = web("crashing");
        scaled["spec"]["replicas"] = json!(3);
        apply_all(objects, &[config("web", "new"), scaled]).await?;
        let mut store = server.0.lock().unwrap();
        store.write("PATCH", CONFIG, json!({"data": {"a": "theirs"}}), false);
        store.write("PATCH", WEB, json!({"spec": {"replicas": 0}}), false);
        bail!("rejected")
    })
    .await;
    outcome.assert_says(
        "error: rejected: the rollback is incomplete, and did not restore configmaps/web",
    );
    assert_eq!(outcome.stored(CONFIG)["data"]["a"], "theirs");
    let spec = outcome.stored(WEB)["spec"].take();
    assert_eq!(
        (&spec["replicas"], &spec["template"]),
        (&json!(0), &web("good")["spec"]["template"])
    );
}

#[tokio::test(start_paused = true)]
async fn workload_that_is_left_alone_keeps_its_new_configuration() {
    let outcome = release(&[web("good")], async |objects, server, _| {
        apply_all(objects, &[config("web", "new"), web("crashing")]).await?;
        server.0.lock().unwrap().write("PATCH", WEB, web("theirs"), false);
        bail!("rejected")
    })
    .await;
    outcome.assert_says("statefulsets/web may need it");
    assert_eq!(outcome.stored(CONFIG)["data"]["a"], "new");
}

#[tokio::test(start_paused = true)]
async fn signal_in_the_middle_of_an_apply_rolls_back() {
    let outcome = release(&[config("web", "old")], async |objects, _, signal| {
        apply_all(objects, &[config("web", "new"), config("web", "newer")]).await?;
        signal.notify_one();
        std::future::pending().await
    })
    .await;
    outcome.assert_says("error: the release was interrupted. The release was rolled back");
    assert_eq!(outcome.stored(CONFIG)["data"]["a"], "old");
}
