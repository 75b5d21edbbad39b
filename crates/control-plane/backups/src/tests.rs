//! Tests of the schedule, with a replica in memory and a directory as the destination.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::body::{Body, to_bytes};
use kontiki_config::BackupConfig;
use kontiki_replication::testing::SoleReplica;
use kontiki_replication::{Changes, IfUndecodable, SharedReplica};
use kontiki_state::Snapshot;
use kontiki_state::command::CONFIGURATION;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::record::{NAME, Record};
use crate::{Policy, Settings, VolumeBackups, status_of};

struct Fixed(watch::Sender<Option<Arc<Policy>>>);

impl Settings for Fixed {
    fn replica_name(&self) -> &str {
        "sole"
    }

    fn is_local_cluster(&self) -> bool {
        false
    }

    fn backup_policies(&self) -> watch::Receiver<Option<Arc<Policy>>> {
        self.0.subscribe()
    }

    fn backup_problem(&self) -> Option<String> {
        None
    }

    fn resume_command(&self) -> String {
        String::new()
    }

    fn recorded_volume_interval(&self, _: &Snapshot) -> Result<Option<Duration>> {
        Ok(None)
    }
}

fn raw(name: &'static str) -> kontiki_replication::Record<Value> {
    kontiki_replication::Record::new(name, IfUndecodable::Refuse)
}

#[tokio::test]
async fn undecodable_record_is_reported_and_only_a_reset_replaces_it() {
    let directory = tempfile::tempdir().unwrap();
    let config =
        BackupConfig { to: directory.path().display().to_string(), ..BackupConfig::default() };
    let policy = Arc::new(Policy::new(&config).unwrap());
    let settings: Arc<dyn Settings> = Arc::new(Fixed(watch::Sender::new(Some(policy))));
    let replica: SharedReplica = SoleReplica::new("c");
    let read = |name| raw(name).read(&replica.store().snapshot()).unwrap().unwrap();
    let later_format = json!({"clusterId": "c", "series": {"id": "abc"}});
    assert!(raw(NAME).write(&replica, None, &later_format).await.unwrap());

    let failure = status_of(&replica).failure.unwrap().message;
    assert!(
        failure.contains("\"backup\"") && failure.contains("kontiki backup reset"),
        "{failure}"
    );
    assert!(Record::update(&replica, NAME, |record| record.is_due_now = true).await.is_err());
    assert!(!Record::read_status(&replica, NAME).write(&replica).await.unwrap());
    assert_eq!(*read(NAME), later_format);

    let api = kontiki_apiserver::testing::server().await;
    let reset = http::Request::post("/volumebackups/reset").body(Body::empty()).unwrap();
    let handler = VolumeBackups::new(settings.clone(), &api, &replica).handler();
    let reply = to_bytes(handler(reset), usize::MAX).await.unwrap();
    assert!(str::from_utf8(&reply).unwrap().contains(&config.to), "{reply:?}");
    assert_eq!(*read("undecodable.backup"), later_format);

    let changes = Changes::of_resource(replica.store(), CONFIGURATION);
    let completed = async {
        while status_of(&replica).last.is_none() {
            changes.next().await;
        }
    };
    tokio::select! {
        () = crate::run(settings, replica.clone(), BTreeMap::new) => unreachable!(),
        () = completed => {}
    }
    assert_eq!(status_of(&replica).failure, None);
}
