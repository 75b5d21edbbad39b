//! Serves `/volumebackups`, which [`kontiki_volume_backup::api`] describes. The REST API has
//! already authorized the request.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use bytes::Bytes;
use futures::stream;
use kontiki_apimachinery::names::{dns1123_label, dns1123_subdomain};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_rest::PathHandler;
use kontiki_state::Snapshot;
use kontiki_volume_backup::api::{
    BackupRequest, ClaimStatus, Listing, PATH, Reply, SnapshotVerification,
};
use kontiki_volume_backup::{Backup, Failure, Repository, run_blocking};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::{LocalClaim, VolumeBackups};
use crate::record::{self, Record};
use crate::timer::HOLDER_TIMEOUT;

const MAX_REQUEST_BYTES: usize = 4096;
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(10);
/// How often a requested backup checks whether the running one has ended.
const WAIT_PERIOD: Duration = Duration::from_millis(200);

impl VolumeBackups {
    pub fn handler(self: Arc<Self>) -> PathHandler {
        Box::new(move |request| {
            // The work is part of the body, so a client that disconnects cancels it.
            let work = Box::pin(self.clone().serve(request));
            Body::from_stream(stream::unfold(Some(work), async |work| {
                let mut work = work?;
                let reply = match timeout(KEEP_ALIVE_PERIOD, &mut work).await {
                    Err(_) => return Some((Ok::<_, Infallible>(Bytes::from("\n")), Some(work))),
                    Ok(Ok(result)) => Reply::Result(result),
                    Ok(Err(error)) => Reply::Error(format!("{error:#}")),
                };
                Some((Ok(json!(reply).to_string().into()), None))
            }))
        })
    }

    async fn serve(self: Arc<Self>, request: Request) -> Result<Value> {
        let (head, body) = request.into_parts();
        let body = to_bytes(body, MAX_REQUEST_BYTES).await?;
        let path = head.uri.path().trim_start_matches(PATH);
        let segments: Vec<&str> = path.split_terminator('/').skip(1).collect();
        if let [namespace, name, ..] = segments[..] {
            ensure!(
                dns1123_label(namespace).is_empty() && dns1123_subdomain(name).is_empty(),
                "{path:?} does not name a claim"
            );
        }
        self.consensus.read_barrier().await?;
        Ok(match (head.method.as_str(), &segments[..]) {
            ("GET", []) => json!(self.statuses()?),
            ("GET", ["repositories"]) => json!(self.repositories().await?),
            ("POST", ["verify-snapshots"]) => {
                let policy = self.snapshot_policy()?;
                let snapshots = self.checker(&policy).verify().await?;
                json!(SnapshotVerification { images: self.verify_images().await?, ..snapshots })
            }
            ("POST", ["reset"]) => json!(self.reset().await?),
            ("GET", [_, _]) if head.uri.query() == Some("optional") && self.policy().is_err() => {
                Value::Null
            }
            ("GET", [namespace, name]) => json!(self.list(namespace, name).await?),
            ("POST", [namespace, name, "backup"]) => {
                let request = serde_json::from_slice(&body)?;
                json!(self.back_up_now(namespace, name, request).await?)
            }
            ("POST", [namespace, name, "restore"]) => {
                let request = serde_json::from_slice(&body)?;
                json!(self.restore(namespace, name, request).await?)
            }
            ("POST", [namespace, name, "verify"]) => {
                json!(self.verify(namespace, name, serde_json::from_slice(&body)?).await?)
            }
            ("POST", [namespace, name, "delete"]) => {
                json!(self.delete(namespace, name, serde_json::from_slice(&body)?).await?)
            }
            ("POST", [namespace, name, "password"]) => {
                let policy = self.policy()?;
                json!(self.key().await?.repository(&policy, namespace, name).1)
            }
            (method, _) => bail!("this replica does not support {method} {}", head.uri.path()),
        })
    }

    /// The interval of volume backups, or `None` if no replica backs up volumes.
    pub(super) fn cluster_interval(&self, snapshot: &Snapshot) -> Result<Option<Duration>> {
        if let Ok(policy) = self.policy() {
            return Ok(Some(policy.interval));
        }
        self.settings.recorded_volume_interval(snapshot)
    }

    /// The backup status of each scheduled claim. The list is empty if no replica backs up volumes.
    pub(super) fn statuses(&self) -> Result<Vec<ClaimStatus>> {
        let snapshot = self.consensus.store().snapshot();
        let Some(interval) = self.cluster_interval(&snapshot)? else {
            return Ok(Vec::new());
        };
        let status = |local: LocalClaim| {
            let record = Record::read_status(&self.consensus, &local.record_name());
            local.status(record, interval, self.clock.unix_ms())
        };
        let claims = LocalClaim::all(&snapshot).into_iter();
        Ok(claims.filter(LocalClaim::is_scheduled).map(status).collect())
    }

    pub(super) async fn list(&self, namespace: &str, name: &str) -> Result<Listing> {
        let policy = self.policy()?;
        let (files, password) = self.key().await?.repository(&policy, namespace, name);
        let local = LocalClaim::find(&self.consensus.store().snapshot(), namespace, name);
        // Backups must stay restorable even if their record cannot be decoded.
        let last_id = local.as_ref().and_then(|local| self.last_id(local, &files).ok()?);
        let files = Arc::new(files);
        let now_ms = self.clock.unix_ms();
        let repository = Repository::new(
            files.clone(),
            &password,
            Handle::current(),
            Failure::default(),
            now_ms,
        )?;
        let listing = run_blocking(move || repository.list()).await;
        let mut listing = listing.with_context(|| format!("cannot read {}", files.location()))?;
        let is_listed = |id: &String| {
            listing.unreadable.contains(id) || listing.backups.iter().any(|it| it.id == *id)
        };
        // Report the last backup as lost only if no backup has run meanwhile, because a new backup
        // may have replaced it.
        let is_idle = local.is_some_and(|local| {
            Record::read_status(&self.consensus, &local.record_name()).holder.is_none()
                && self.last_id(&local, &files).is_ok_and(|id| id == last_id)
        });
        let lost = last_id.filter(|id| is_idle && !is_listed(id));
        listing.unreadable.extend(lost);
        let cluster_id = self.consensus.cluster_id().to_owned();
        let ancestors = Record::read_status(&self.consensus, record::NAME).ancestors;
        let clusters = std::iter::once(cluster_id).chain(ancestors).collect();
        Ok(Listing { repository: files.location(), clusters, ..listing })
    }

    /// Waits for a running backup of the claim to end, and takes another one.
    async fn back_up_now(
        self: Arc<Self>,
        namespace: &str,
        name: &str,
        request: BackupRequest,
    ) -> Result<Backup> {
        self.policy()?;
        let mut seen = None;
        let mut changed_at = self.clock.monotonic();
        loop {
            let local = LocalClaim::find(&self.consensus.store().snapshot(), namespace, name)
                .with_context(|| {
                    format!("{namespace}/{name} is not a claim with a local volume")
                })?;
            let record = Record::read_named(&self.consensus, &local.record_name())?;
            if record.revision != seen {
                seen = record.revision;
                changed_at = self.clock.monotonic();
            }
            let is_abandoned = self.clock.monotonic() > changed_at + HOLDER_TIMEOUT;
            if (record.holder.is_none() || is_abandoned)
                && let Some(holder) = self.hold(record).await?
            {
                // The backup continues if the client disconnects, so that the record is released.
                let backup = async move { self.back_up(&local, holder, request.is_final).await };
                return spawn(TaskKind::Request, backup).await?;
            }
            sleep(WAIT_PERIOD).await;
        }
    }
}
