//! Runs a coordinator for each volume of the class `standby` while this replica is the leader. A
//! coordinator keeps a second copy of its volume on another node, and switches to that copy after a
//! drain or a failure. This module gives the coordinators access to the store, the API and the
//! nodes.

mod nodes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_apimachinery::volumes::{BTRFS_SUFFIX, relocate};
use kontiki_apiserver::{
    ApiServer, DeleteOptions, EventType, Target, WriteOptions, server_context,
};
use kontiki_base::clock::SystemClock;
use kontiki_base::resources::{NODES, PERSISTENT_VOLUMES, PODS};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_consensus::Consensus;
use kontiki_kinds::core::{persistent_volume, pod};
use kontiki_pki::random_hex;
use kontiki_replication::{Changes, while_leader};
use kontiki_standby_coordinator::situation::{PodRef, Situation, VolumeView};
use kontiki_standby_coordinator::{Cluster, EventReason, TransferError, coordinate};
use kontiki_state::Snapshot as StoreSnapshot;
use kontiki_volume_copies::standby::protocol::{Order, Report, Snapshot};
use kontiki_volume_copies::standby::{RECORD, Record, ReplacedCopy};
use kontiki_volume_copies::{CHOICE, Choice, Location, claim_of};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::nodes::Nodes;

/// The shortest time between two listings of the volumes. A coordinator also looks for changes this
/// often.
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Runs until it is aborted.
pub(crate) async fn run(api: ApiServer, consensus: Consensus) {
    let leadership = consensus.leadership();
    while_leader(consensus.clone(), leadership, |store| lead(api.fenced(store), &consensus)).await;
}

async fn lead(api: ApiServer, consensus: &Consensus) {
    let changes = Changes::of_resource(consensus.store(), PERSISTENT_VOLUMES);
    let nodes = Arc::new(Nodes::new(api.node_client()));
    let mut running = BTreeMap::new();
    loop {
        let mut earlier = std::mem::take(&mut running);
        for stored in consensus.store().snapshot().list(PERSISTENT_VOLUMES, None, None) {
            if stored.typed::<PersistentVolume>().is_ok_and(|it| Record::of(&it).is_some()) {
                let task = earlier.remove(&stored.header.uid).unwrap_or_else(|| {
                    let volume = Volume {
                        name: stored.key.name.to_string(),
                        api: api.clone(),
                        consensus: consensus.clone(),
                        nodes: Arc::clone(&nodes),
                        seen: Mutex::default(),
                    };
                    AbortOnDropHandle::new(spawn(
                        TaskKind::Housekeeping,
                        coordinate(Arc::new(volume)),
                    ))
                });
                running.insert(stored.header.uid.clone(), task);
            }
        }
        drop(earlier);
        tokio::join!(sleep(POLL_PERIOD), changes.next());
    }
}

/// A cheap summary of what a coordinator depends on: the revision of the volume, the revision of
/// the volume's node, and the number of active pods on that node if it is cordoned.
type Fingerprint = Option<(u64, u64, usize)>;

struct Volume {
    name: String,
    api: ApiServer,
    consensus: Consensus,
    nodes: Arc<Nodes>,
    /// The fingerprint at the time when the coordinator last read the volume's state.
    seen: Mutex<Fingerprint>,
}

impl Volume {
    fn snapshot(&self) -> StoreSnapshot {
        self.consensus.store().snapshot()
    }

    fn object(&self) -> Result<Arc<PersistentVolume>> {
        let stored = self.snapshot().find(PERSISTENT_VOLUMES, "", &self.name);
        Ok(stored.context("the volume has been deleted")?.typed()?)
    }

    fn fingerprint(&self, snapshot: &StoreSnapshot) -> Fingerprint {
        let volume = snapshot.find(PERSISTENT_VOLUMES, "", &self.name)?;
        let node = snapshot.find(NODES, "", volume.header.field("spec.nodeName")?)?;
        let mut n_pods = 0;
        if node.typed::<Node>().ok()?.spec.as_ref().is_some_and(|it| it.unschedulable == Some(true))
        {
            let pods = snapshot.by_field(PODS, "spec.nodeName", &node.key.name);
            n_pods = pods.iter().filter(|pod| !pod.header.deleting).count();
        }
        Some((volume.revision, node.revision, n_pods))
    }

    /// Points the PersistentVolume at the copy `new`, and records that the copy `old` is outdated.
    fn change_owner(
        &self,
        volume: &mut PersistentVolume,
        old: Location,
        new: &Location,
    ) -> Result<()> {
        let node = self
            .snapshot()
            .find(NODES, "", &new.node)
            .context("the Node of the standby copy has been deleted")?;
        relocate(volume, &*node.typed::<Node>()?, &new.name)?;
        let claim = claim_of(volume).context("the volume has no claim")?;
        let known = Choice::of(volume)?;
        let choice = Choice::after(known.as_ref(), claim, new.clone(), &[old], self.unix_ms());
        volume.metadata.annotations.get_or_insert_default().insert(CHOICE.into(), choice.to_json());
        Ok(())
    }
}

#[async_trait]
impl Cluster for Volume {
    fn unix_ms(&self) -> u64 {
        SystemClock::shared().unix_ms()
    }

    fn new_handle(&self) -> String {
        format!("pvc-{}{BTRFS_SUFFIX}", random_hex(8))
    }

    fn situation(&self) -> Option<Situation> {
        let snapshot = self.snapshot();
        *self.seen.lock() = self.fingerprint(&snapshot);
        let n_voters = self.consensus.members().iter().filter(|it| it.voter).count();
        VolumeView::new(&snapshot, &self.name)?.situation(n_voters)
    }

    fn candidates(&self) -> Vec<String> {
        VolumeView::new(&self.snapshot(), &self.name).map_or_else(Vec::new, |it| it.candidates())
    }

    async fn wait(&self, limit: Duration) {
        let seen = *self.seen.lock();
        let changed = async {
            while self.fingerprint(&self.snapshot()) == seen {
                sleep(POLL_PERIOD).await;
            }
        };
        let _ = timeout(limit, changed).await;
    }

    async fn store(&self, revision: u64, record: &Record) -> Result<()> {
        let mut volume = Arc::unwrap_or_clone(self.object()?);
        if let Some(old) = Location::of(&volume).filter(|it| *it != record.owner) {
            self.change_owner(&mut volume, old, &record.owner)?;
        }
        let metadata = &mut volume.metadata;
        metadata.resource_version = Some(revision.to_string());
        metadata
            .annotations
            .get_or_insert_default()
            .insert(RECORD.into(), json!(record).to_string());
        let target = Target::object(&persistent_volume::KIND, "", &self.name);
        let context = server_context();
        let options = WriteOptions::default();
        let updated = self.api.update(&context, &target, json!(volume).into(), &options).await;
        updated.map(drop).map_err(|status| anyhow!(status.message))
    }

    async fn delete_pod(&self, pod: &PodRef, is_forced: bool) -> Result<()> {
        let target = Target::object(&pod::KIND, &pod.namespace, &pod.name);
        let uid = pod.uid.clone();
        let grace_period_seconds = is_forced.then_some(0);
        let options = DeleteOptions { uid, grace_period_seconds, ..DeleteOptions::default() };
        let deleted = self.api.delete(&server_context(), &target, &options).await;
        deleted.map(drop).map_err(|status| anyhow!(status.message))
    }

    async fn record_event(&self, reason: EventReason, message: &str) {
        if let Some(claim) = self.object().ok().and_then(|it| it.spec.as_ref()?.claim_ref.clone()) {
            let source = json!({"component": "standby-volumes"});
            let (event_type, reason) = match reason {
                EventReason::StandbyPromoted => (EventType::Warning, "StandbyPromoted"),
                EventReason::VolumeMoved => (EventType::Normal, "VolumeMoved"),
            };
            self.api.record_own_event(&claim, source, event_type, reason, message).await;
        }
    }

    async fn probe(&self, node: &str, size_bytes: u64) -> Result<()> {
        self.nodes.call(node, "", &size_bytes).await
    }

    async fn order(&self, copy: &Location, order: Order) -> Result<Report> {
        self.nodes.call(&copy.node, &format!("/{}/order", copy.name), &order).await
    }

    async fn transfer(
        &self,
        from: &Location,
        to: &Location,
        parent: Option<Snapshot>,
    ) -> Result<(), TransferError> {
        self.nodes.transfer(from, to, parent).await
    }

    async fn discard(&self, copy: &ReplacedCopy) -> Result<()> {
        let Location { node, name } = &copy.location;
        self.nodes.call(node, &format!("/{name}/discard"), &copy.last_number).await
    }
}
