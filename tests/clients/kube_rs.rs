//! kube-rs against a live cluster: its client, its watcher (list and streaming list), and a
//! controller with a finalizer.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use kontiki_tests::{LocalCluster, eventually};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::controller::Action;
use kube::runtime::finalizer::{Event as Finalize, finalizer};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{Controller, WatchStreamExt as _};
use kube::{Api, Client, Config, Resource as _, ResourceExt as _};
use serde_json::json;

const NAMESPACE: &str = "default";
/// Delay before a failed reconcile is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

async fn client(cluster: &LocalCluster) -> Client {
    let kubeconfig = Kubeconfig::read_from(cluster.kubeconfig()).unwrap();
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
    Client::try_from(config.unwrap()).unwrap()
}

fn config_map(name: &str, value: &str) -> ConfigMap {
    ConfigMap {
        metadata: kube::api::ObjectMeta { name: Some(name.to_owned()), ..Default::default() },
        data: Some(BTreeMap::from([("key".to_owned(), value.to_owned())])),
        ..ConfigMap::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reads_and_writes_objects() {
    let cluster = LocalCluster::up(1, 0);
    let client = client(&cluster).await;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    let created = maps.create(&PostParams::default(), &config_map("a", "1")).await;
    let mut created = created.unwrap();
    let again = maps.create(&PostParams::default(), &config_map("a", "1")).await;
    let kube::Error::Api(status) = again.unwrap_err() else {
        panic!("expected an API error");
    };
    assert_eq!((status.code, &*status.reason), (409, "AlreadyExists"));
    created.data = Some(BTreeMap::from([("key".to_owned(), "2".to_owned())]));
    let replaced = maps.replace("a", &PostParams::default(), &created).await.unwrap();
    let revision = |map: &ConfigMap| map.resource_version().unwrap().parse::<u64>().unwrap();
    assert!(revision(&replaced) > revision(&created));
    let stale = maps.replace("a", &PostParams::default(), &created).await.unwrap_err();
    assert!(matches!(stale, kube::Error::Api(status) if status.is_conflict()));
    assert!(maps.get_opt("absent").await.unwrap().is_none());
    let names = maps.list_metadata(&ListParams::default()).await.unwrap();
    assert!(names.iter().any(|map| map.name_any() == "a"));

    let deployments: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
    let applied = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "replicas": 2, "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "web", "image": "web:1"}]},
            },
        },
    });
    let one = PatchParams::apply("one");
    let created = deployments.patch("web", &one, &Patch::Apply(&applied)).await.unwrap();
    assert_eq!(created.spec.replicas, Some(2));
    let mut other = applied.clone();
    other["spec"]["replicas"] = json!(3);
    let two = PatchParams::apply("two");
    let conflict = deployments.patch("web", &two, &Patch::Apply(&other)).await;
    assert!(matches!(conflict.unwrap_err(), kube::Error::Api(status) if status.is_conflict()));
    let scale = deployments.get_scale("web").await.unwrap();
    assert_eq!(scale.spec.unwrap().replicas, Some(2));
    let merge = Patch::Merge(json!({"spec": {"replicas": 4}}));
    let scale = deployments.patch_scale("web", &PatchParams::default(), &merge).await.unwrap();
    assert_eq!(scale.spec.unwrap().replicas, Some(4));

    let namespaces: Api<Namespace> = Api::all(client);
    let gone = namespaces.delete("default", &DeleteParams::default()).await.unwrap_err();
    assert!(matches!(gone, kube::Error::Api(status) if status.is_forbidden()));
}

/// Describes the next event that concerns an object or ends the initial list.
async fn next<S>(events: &mut S) -> String
where
    S: Stream<Item = Result<Event<ConfigMap>, watcher::Error>> + Unpin,
{
    loop {
        // A replica's death shows up as an error, from which the watcher recovers.
        match events.next().await.expect("the watcher ended") {
            Ok(Event::Init) | Err(_) => {}
            Ok(Event::InitDone) => return "listed".to_owned(),
            Ok(Event::InitApply(map)) => return format!("has {}", map.name_any()),
            Ok(Event::Apply(map)) => return format!("set {}", map.name_any()),
            Ok(Event::Delete(map)) => return format!("gone {}", map.name_any()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_survive_leader_failover() {
    let cluster = LocalCluster::up(3, 0);
    let client = client(&cluster).await;
    let maps: Api<ConfigMap> = Api::namespaced(client, NAMESPACE);
    let labelled = |name: &str| {
        let mut map = config_map(name, "1");
        map.labels_mut().insert("watched".into(), "yes".into());
        map
    };
    maps.create(&PostParams::default(), &labelled("first")).await.unwrap();
    let config = watcher::Config::default().labels("watched=yes");
    let listing = watcher(maps.clone(), config.clone()).default_backoff();
    let streaming = watcher(maps.clone(), config.streaming_lists()).default_backoff();
    let mut listing = pin!(listing);
    let mut streaming = pin!(streaming);
    for expected in ["has first", "listed"] {
        assert_eq!(next(&mut listing).await, expected);
        assert_eq!(next(&mut streaming).await, expected);
    }
    let leader = cluster.leader().await;
    cluster.kill_server(leader).await;
    eventually("a write succeeds after the failover", || async {
        let created = maps.create(&PostParams::default(), &labelled("second")).await;
        match created {
            Ok(_) => Some(()),
            Err(kube::Error::Api(status)) if status.is_already_exists() => Some(()),
            Err(_) => None,
        }
    })
    .await;
    maps.delete("first", &DeleteParams::default()).await.unwrap();
    for expected in ["set second", "gone first"] {
        assert_eq!(next(&mut listing).await, expected);
        assert_eq!(next(&mut streaming).await, expected);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Failed(String);

fn failed(error: impl Debug) -> Failed {
    Failed(format!("{error:?}"))
}

/// Copies each ConfigMap labelled `copy` to a Secret that it owns. On cleanup it creates the Secret
/// `goodbye`.
async fn reconcile(map: Arc<ConfigMap>, client: Arc<Client>) -> Result<Action, Failed> {
    let maps: Api<ConfigMap> = Api::namespaced((*client).clone(), NAMESPACE);
    let secrets: Api<Secret> = Api::namespaced((*client).clone(), NAMESPACE);
    let apply = PatchParams::apply("copier").force();
    let step = |event: Finalize<ConfigMap>| async move {
        match event {
            Finalize::Apply(map) => {
                let owner = map.controller_owner_ref(&());
                let secret = json!({
                    "apiVersion": "v1", "kind": "Secret",
                    "metadata": {"name": map.name_any(), "ownerReferences": [owner]},
                    "stringData": map.data,
                });
                secrets
                    .patch(&map.name_any(), &apply, &Patch::Apply(secret))
                    .await
                    .map(|_| Action::await_change())
            }
            Finalize::Cleanup(_) => {
                let marker =
                    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "goodbye"}});
                secrets
                    .patch("goodbye", &apply, &Patch::Apply(marker))
                    .await
                    .map(|_| Action::await_change())
            }
        }
    };
    finalizer(&maps, "kontiki.test/copier", map, step).await.map_err(failed)
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_converges_repairs_and_cleans_up() {
    let cluster = LocalCluster::up(1, 0);
    let client = client(&cluster).await;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    let secrets: Api<Secret> = Api::namespaced(client.clone(), NAMESPACE);
    let labelled = watcher::Config::default().labels("copy=yes");
    let controller = Controller::new(maps.clone(), labelled)
        .owns(secrets.clone(), watcher::Config::default())
        .run(
            reconcile,
            |_, error, _| {
                eprintln!("reconcile: {error}");
                Action::requeue(RETRY_DELAY)
            },
            Arc::new(client),
        )
        .for_each(|_| async {});
    tokio::select! {
        () = controller => panic!("the controller ended"),
        () = converges(&maps, &secrets) => {}
    }
}

async fn converges(maps: &Api<ConfigMap>, secrets: &Api<Secret>) {
    let mut map = config_map("settings", "1");
    map.labels_mut().insert("copy".into(), "yes".into());
    maps.create(&PostParams::default(), &map).await.unwrap();
    let has_value = |value: &'static str| {
        let secrets = secrets.clone();
        move || {
            let secrets = secrets.clone();
            async move {
                let secret = secrets.get_opt("settings").await.unwrap()?;
                let actual = secret.data.as_ref()?.get("key")?.0.clone();
                (actual == value.as_bytes()).then(|| secret.uid().unwrap())
            }
        }
    };
    let first = eventually("the Secret is created", has_value("1")).await;
    let patch = Patch::Merge(json!({"data": {"key": "2"}}));
    maps.patch("settings", &PatchParams::default(), &patch).await.unwrap();
    assert_eq!(eventually("the Secret is updated", has_value("2")).await, first);
    secrets.delete("settings", &DeleteParams::default()).await.unwrap();
    let second = eventually("the Secret is recreated", has_value("2")).await;
    assert_ne!(second, first);

    maps.delete("settings", &DeleteParams::default()).await.unwrap();
    eventually("the owner and its copy are gone", || async {
        let gone = maps.get_opt("settings").await.unwrap().is_none()
            && secrets.get_opt("settings").await.unwrap().is_none();
        gone.then_some(())
    })
    .await;
    let marker = secrets.get_opt("goodbye").await.unwrap();
    assert!(marker.is_some(), "the finalizer did not run");
}
