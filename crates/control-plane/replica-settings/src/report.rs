//! Serves `GET /settings`: asks every replica for the settings that it uses.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::join_all;
use futures::stream;
use kontiki_client::settings::{Replica, ReplicaState, Settings};
use kontiki_replication::{CallError, Codec, Member, PeerMethod, respond_on};
use kontiki_rest::PathHandler;
use serde_json::json;
use tokio::time::timeout;

use crate::LiveSettings;
use crate::describe::Config;
use crate::values::BACKUP_TO;

/// The call with which one replica asks another for the settings that it uses.
const REPORT: PeerMethod<(), Replica> = PeerMethod::new("settings", Codec::EMPTY, Codec::JSON);
/// How long a replica waits to catch up with the leader. After that, for example without a quorum,
/// it uses its local state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for checking the backup directory. If a network file system takes longer, no
/// problem is reported.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

impl LiveSettings {
    pub fn handler(self: Arc<Self>) -> PathHandler {
        Box::new(move |_| {
            let this = self.clone();
            Body::from_stream(stream::once(async move {
                Ok::<_, Infallible>(json!(this.gather_reports().await).to_string())
            }))
        })
    }

    pub(crate) fn serve_reports(self: &Arc<Self>) {
        REPORT.serve(&*self.consensus, Arc::downgrade(self), |settings, ()| {
            respond_on(settings.runtime.clone(), async move { settings.report().await })
        });
    }

    pub(crate) async fn catch_up(&self) {
        let _ = timeout(CATCH_UP_TIMEOUT, self.consensus.read_barrier()).await;
    }

    pub(crate) async fn gather_reports(&self) -> Settings {
        let members = self.consensus.members();
        Settings { replicas: join_all(members.into_iter().map(|it| self.ask(it))).await }
    }

    pub async fn ask(&self, member: Member) -> Replica {
        let state = match REPORT.call(&*self.consensus, member.id, &(), REPORT_TIMEOUT).await {
            Ok(replica) => return Replica { name: member.name, ..replica },
            Err(CallError::UnknownMethod(_)) => ReplicaState::Outdated,
            Err(CallError::Refused(reason)) => {
                tracing::warn!(replica = member.name, reason, "cannot read a replica's settings");
                ReplicaState::Unreachable
            }
            Err(_) => ReplicaState::Unreachable,
        };
        Replica { name: member.name, state, cluster: Vec::new(), machine: Vec::new() }
    }

    async fn report(&self) -> Replica {
        self.catch_up().await;
        let stored = self.current();
        let config = Config::new(&self.config, self.oidc.file());
        let mut cluster = config.cluster_keys(&stored);
        if let Some(policy) = &stored.parsed.backup
            && timeout(FOLDER_TIMEOUT, policy.misses_last_backup(&self.consensus)).await == Ok(true)
            && let Some(setting) = cluster.iter_mut().find(|it| it.key == BACKUP_TO)
        {
            setting.problem = Some(
                "this replica does not find the latest backup in the directory. Mount the same \
                 network file system at that path on every replica"
                    .to_owned(),
            );
        }
        let name = self.config.name.clone();
        Replica { name, state: ReplicaState::Reported, cluster, machine: config.machine_keys() }
    }
}
