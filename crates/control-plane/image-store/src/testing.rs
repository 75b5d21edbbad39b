//! A cluster in memory, with fake agents and a directory for its backups.
//!
//! The fake agents send an image as text. The first line is the image's description as JSON, and
//! each further line is the digest of a layer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use async_trait::async_trait;
use axum::body::{Body, to_bytes};
use futures::future::BoxFuture;
use http::{Request, Response};
use kontiki_backup_store::S3Config;
use kontiki_base::clock::ManualClock;
use kontiki_base::resources::{NAMESPACES, NODES, PODS, ResourceId};
use kontiki_cluster_images::node::{Export, HeldImage, HeldImages, Missing, PATH};
use kontiki_cluster_images::{ClusterImage, Description, FEATURE, Offer};
use kontiki_node_client::{NodeClient, Transport, TransportError};
use kontiki_replication::ReplicatedStore as _;
use kontiki_replication::testing::SoleReplica;
use kontiki_state::{Header, Key, Op, Precondition, Proposal, Snapshot, Store};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::record::Record;
use crate::{Backups, Destination, ImageStore, SnapshotId};

pub(crate) fn image(id: u64) -> ClusterImage {
    ClusterImage::new("shop", "web", &format!("c{id:063x}")).unwrap()
}

pub(crate) fn layer(id: u64) -> String {
    format!("sha256:{id:064x}")
}

pub(crate) fn description(layers: &[u64]) -> Description {
    let layers = layers.iter().copied().map(layer).collect();
    Description { os: "linux".into(), architecture: "amd64".into(), layers, size_bytes: 1000 }
}

pub(crate) fn record(id: u64, layers: &[u64], holders: &[&str]) -> Record {
    let holders = holders.iter().map(ToString::to_string).collect();
    Record { holders, ..Record::new(&image(id), "uid", &description(layers), 0) }
}

pub(crate) fn transfer(config: Option<&Description>, layers: &[String]) -> String {
    let entries = config.map(|it| json!(it).to_string()).into_iter().chain(layers.iter().cloned());
    entries.map(|entry| entry + "\n").collect()
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) images: BTreeMap<String, BTreeMap<ClusterImage, Description>>,
    /// The agents of the `broken` nodes fail every request. The agents of the `hanging` nodes never
    /// respond to an upload.
    pub(crate) broken: BTreeSet<String>,
    pub(crate) hanging: BTreeSet<String>,
    pub(crate) n_requests: usize,
    /// `received` has the layers of each upload to a node. `exported` has all layers that nodes
    /// have sent.
    pub(crate) received: Vec<Vec<String>>,
    pub(crate) exported: Vec<String>,
    pub(crate) has_backups: bool,
    pub(crate) is_emptied: bool,
    pub(crate) is_follower: bool,
    pub(crate) last_snapshot: SnapshotId,
    pub(crate) oldest_snapshot: Option<u64>,
}

pub(crate) struct Fake {
    pub(crate) replica: Arc<SoleReplica>,
    pub(crate) store: Store,
    pub(crate) state: Mutex<State>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) backups: TempDir,
}

impl Fake {
    /// Creates a cluster in which each node is on a machine of its own, and the namespace `shop`
    /// exists.
    pub(crate) fn with_nodes(names: &[&str]) -> Arc<Self> {
        let replica = SoleReplica::new("c");
        let fake = Self {
            store: replica.store().clone(),
            replica,
            state: Mutex::default(),
            clock: ManualClock::new(1_800_000_000_000),
            backups: TempDir::new().unwrap(),
        };
        fake.put(NAMESPACES, "", "shop", &json!({}));
        names.iter().for_each(|name| fake.add_node(name));
        Arc::new(fake)
    }

    pub(crate) fn image_store(self: &Arc<Self>) -> ImageStore {
        let agents = NodeClient::new(self.clone());
        ImageStore::new(self.replica.clone(), agents, false, self.clone(), self.clock.clone())
    }

    fn apply(&self, op: Op) -> bool {
        self.replica.apply(Proposal::batch(vec![op])).unwrap()[0].is_done()
    }

    fn write(&self, read_at: &Snapshot, key: Key, value: &Value) -> bool {
        let stored = read_at.get(&key);
        let bytes = value.to_string().into();
        let new_uid = || format!("uid-{}", self.store.revision()).into();
        let uid = stored.as_ref().map_or_else(new_uid, |it| it.header.uid.clone());
        let mut header = Header { uid, ..Header::default() };
        if let Some(node) = value["spec"]["nodeName"].as_str() {
            header.set_field("spec.nodeName", node);
        }
        self.apply(match stored {
            Some(it) => Op::Update { key, pre: Precondition::revision(it.revision), header, bytes },
            None => Op::Create { key, header, bytes },
        })
    }

    pub(crate) fn put(&self, resource: &ResourceId, namespace: &str, name: &str, value: &Value) {
        assert!(self.write(&self.store.snapshot(), Key::new(resource, namespace, name), value));
    }

    pub(crate) fn delete(&self, resource: &ResourceId, namespace: &str, name: &str) {
        let key = Key::new(resource, namespace, name);
        assert!(self.apply(Op::Delete { key, pre: Precondition::NONE }));
    }

    pub(crate) fn add_node(&self, name: &str) {
        let node = json!({"metadata": {"name": name}, "status": {
            "addresses": [{"type": "InternalIP", "address": name}],
            "conditions": [
                {"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "False"}],
            "declaredFeatures": [FEATURE],
            "nodeInfo": {"operatingSystem": "linux", "architecture": "amd64"},
        }});
        self.put(NODES, "", name, &node);
    }

    pub(crate) fn edit_node(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let stored = self.store.snapshot().find(NODES, "", name).unwrap();
        let mut node = serde_json::from_slice(&stored.bytes()).unwrap();
        change(&mut node);
        self.put(NODES, "", name, &node);
    }

    pub(crate) fn cordon(&self, name: &str) {
        self.edit_node(name, |it| it["spec"]["unschedulable"] = true.into());
    }

    /// Creates or changes the pod `shop/web`.
    pub(crate) fn run_pod(&self, node: &str, id: u64) {
        let pod = json!({"spec": {"nodeName": node, "containers": [{"image": image(id)}]}});
        self.put(PODS, "shop", "web", &pod);
    }

    /// The nodes that really have an image.
    pub(crate) fn holders(&self, id: u64) -> Vec<String> {
        let state = self.state.lock();
        let holders = state.images.iter().filter(|(_, images)| images.contains_key(&image(id)));
        holders.map(|(node, _)| node.clone()).collect()
    }

    fn respond(&self, node: &str, method: &str, path: &str, body: &str) -> (u16, String) {
        let state = &mut *self.state.lock();
        let images = state.images.entry(node.to_owned()).or_default();
        let Some((image, verb)) = ClusterImage::from_path(PATH, path) else {
            let held = images.clone().into_iter();
            let items = held.map(|(image, description)| HeldImage { image, description }).collect();
            return (200, json!(HeldImages { items }).to_string());
        };
        let present: BTreeSet<_> = images.values().flat_map(|it| it.layers.clone()).collect();
        match (method, verb) {
            ("POST", "offer") => {
                let mut layers = serde_json::from_str::<Offer>(body).unwrap().description.layers;
                layers.retain(|it| !present.contains(it));
                (200, json!(Missing { is_held: images.contains_key(&image), layers }).to_string())
            }
            ("POST", "export") if images.contains_key(&image) => {
                let export: Export = serde_json::from_str(body).unwrap();
                state.exported.extend(export.layers.clone());
                (200, transfer(export.has_config.then(|| &images[&image]), &export.layers))
            }
            ("PUT", "") => {
                let mut lines = body.lines().map(str::to_owned);
                let description: Description =
                    serde_json::from_str(&lines.next().unwrap()).unwrap();
                let layers: Vec<_> = lines.collect();
                if !description.layers.iter().all(|it| present.contains(it) || layers.contains(it))
                {
                    return (400, "a layer is missing".into());
                }
                state.received.push(layers);
                images.insert(image.clone(), description.clone());
                (200, json!(HeldImage { image, description }).to_string())
            }
            ("DELETE", "") if images.remove(&image).is_some() => (200, String::new()),
            _ => (404, "no such image".into()),
        }
    }
}

impl Transport for Fake {
    fn send<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, TransportError>> {
        Box::pin(async move { Ok(self.request(node, request).await?) })
    }
}

impl Fake {
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>> {
        self.state.lock().n_requests += 1;
        if self.state.lock().broken.contains(node) {
            bail!("it has no session");
        }
        if request.method() == "PUT" && self.state.lock().hanging.contains(node) {
            std::future::pending::<()>().await;
        }
        let (head, body) = request.into_parts();
        let body = to_bytes(body, usize::MAX).await.context("cannot send the body")?;
        let (status, text) =
            self.respond(node, head.method.as_str(), head.uri.path(), str::from_utf8(&body)?);
        Ok(Response::builder().status(status).body(text.into())?)
    }
}

#[async_trait]
impl Backups for Fake {
    fn last_snapshot(&self) -> Result<SnapshotId> {
        Ok(self.state.lock().last_snapshot.clone())
    }

    fn is_uploader(&self) -> bool {
        !self.state.lock().is_follower
    }

    async fn destination(&self) -> Result<Option<Destination>> {
        let store = kontiki_backup_store::Store::open(self.backups.path(), &S3Config::default())?;
        let destination =
            Destination { store: store.into(), key_id: "k".into(), secret: "5e".into() };
        Ok(self.state.lock().has_backups.then_some(destination))
    }

    async fn ensure_writable(&self) -> Result<()> {
        anyhow::ensure!(!self.state.lock().is_emptied, "the earlier backups are gone");
        Ok(())
    }

    async fn oldest_snapshot(&self) -> Result<Option<u64>> {
        Ok(self.state.lock().oldest_snapshot)
    }
}
