//! Acknowledged writes survive killing any replica, or all of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use serde_json::json;

use crate::operations::load::names;

const WRITERS: usize = 4;
const KILLS_OF_EACH: usize = 10;
const KILLS_OF_ALL: usize = 3;
/// Writes between two faults, so that each fault happens under load.
const WRITES_BETWEEN: usize = 20;
/// Without a delay, the writers would take the cores from the replicas that are starting.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// Names that the API acknowledged with 201.
type Acknowledged = Arc<std::sync::Mutex<BTreeSet<String>>>;

/// Writes until stopped, and reconnects after each failure. Failed writes are not recorded.
async fn write(client: Client, writer: usize, acknowledged: Acknowledged, stop: Arc<AtomicBool>) {
    let mut attempts = 0;
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut connection) = client.connect().await else {
            tokio::time::sleep(RECONNECT_DELAY).await;
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            let name = format!("write-{writer}-{attempts}");
            attempts += 1;
            let body = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "name": name }, "data": { "value": name },
            });
            match connection.send("POST", CONFIG_MAPS, Bytes::from(body.to_string())).await {
                Ok(response) if response.code == 201 => {
                    acknowledged.lock().unwrap().insert(name);
                }
                Ok(_) => {}
                Err(_) => break,
            }
        }
    }
}

async fn more_writes(acknowledged: &Acknowledged) {
    let before = acknowledged.lock().unwrap().len();
    eventually("more writes are acknowledged", || async {
        (acknowledged.lock().unwrap().len() >= before + WRITES_BETWEEN).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_write_is_lost() {
    let cluster = LocalCluster::up(3, 0);
    let acknowledged = Acknowledged::default();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let work = write(cluster.client(), writer, acknowledged.clone(), stop.clone());
            spawn(TaskKind::Command, work)
        })
        .collect();
    for round in 0..KILLS_OF_EACH {
        for server in 1..=3 {
            more_writes(&acknowledged).await;
            cluster.kill_server(server).await;
            more_writes(&acknowledged).await;
            cluster.restart_stopped();
        }
        eprintln!("round {round}: {} acknowledged", acknowledged.lock().unwrap().len());
    }
    for _ in 0..KILLS_OF_ALL {
        more_writes(&acknowledged).await;
        for server in 1..=3 {
            cluster.kill_server(server).await;
        }
        cluster.restart_stopped();
    }
    more_writes(&acknowledged).await;
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    let acknowledged = acknowledged.lock().unwrap().clone();
    for server in 1..=3 {
        let stored = names(&cluster.client_for(server)).await;
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        assert!(lost.is_empty(), "server-{server} lost {lost:?} of {}", acknowledged.len());
    }
}
