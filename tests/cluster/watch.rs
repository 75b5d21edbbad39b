//! A watch that loses its replica resumes at another without a gap, a duplicate or a relist.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_tests::{CONFIG_MAPS, LocalCluster};
use nix::sys::signal::Signal;
use serde_json::json;

const WRITES: usize = 300;
const KILL_AFTER: usize = 100;

/// Creates `w-0000`, `w-0001` and so on, retrying each until it succeeds.
async fn write_all(client: Client, written: Arc<std::sync::atomic::AtomicUsize>) {
    for idx in 0..WRITES {
        let body = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": format!("w-{idx:04}") },
        });
        loop {
            let Ok(mut connection) = client.connect().await else {
                continue;
            };
            let sent = connection.send("POST", CONFIG_MAPS, Bytes::from(body.to_string())).await;
            // 409 means that an earlier attempt with an unknown outcome succeeded.
            if sent.is_ok_and(|response| matches!(response.code, 201 | 409)) {
                break;
            }
        }
        written.store(idx + 1, Ordering::Relaxed);
    }
}

/// Records the name and revision of each event until `enough`. Fails with an error event's code, or
/// 0 on a disconnect.
async fn follow(
    client: &Client,
    from: &str,
    seen: &mut Vec<(String, u64)>,
    enough: impl Fn(&[(String, u64)]) -> bool,
) -> Result<(), u64> {
    let path = format!("{CONFIG_MAPS}?watch=true&resourceVersion={from}&allowWatchBookmarks=true");
    let mut connection = client.connect().await.map_err(|_| 0u64)?;
    let mut lines = connection.stream(&path).await.map_err(|_| 0u64)?;
    while let Ok(Some(line)) = lines.next_line().await {
        let event: serde_json::Value = serde_json::from_slice(&line).unwrap();
        match event["type"].as_str().unwrap() {
            "ADDED" => {
                let metadata = &event["object"]["metadata"];
                let revision = metadata["resourceVersion"].as_str().unwrap().parse().unwrap();
                seen.push((metadata["name"].as_str().unwrap().to_owned(), revision));
            }
            "ERROR" => return Err(event["object"]["code"].as_u64().unwrap()),
            _ => {}
        }
        if enough(seen) {
            return Ok(());
        }
    }
    Err(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resumes_on_another_replica_without_a_relist() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let other = leader % 3 + 1;
    let list = cluster.client_for(leader).get(CONFIG_MAPS).await.unwrap().json().unwrap();
    let start = list["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    let written = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let writer = spawn(TaskKind::Command, write_all(cluster.client_for(other), written.clone()));
    let killed = AtomicBool::new(false);
    let mut seen = Vec::new();
    // Watch at the leader first, and kill it in the middle of the writes.
    let first = follow(&cluster.client_for(leader), &start, &mut seen, |seen| {
        if seen.len() >= KILL_AFTER && !killed.swap(true, Ordering::Relaxed) {
            let pid = cluster.process(&format!("server-{leader}")).pid().unwrap();
            nix::sys::signal::kill(pid, Signal::SIGKILL).unwrap();
        }
        false
    })
    .await;
    assert_eq!(first, Err(0), "the watch at the killed leader must end without a 410");
    assert!(killed.load(Ordering::Relaxed));
    let is_last = |seen: &[(String, u64)]| {
        seen.last().is_some_and(|(name, _)| *name == format!("w-{:04}", WRITES - 1))
    };
    let from = seen.last().unwrap().1.to_string();
    let second = follow(&cluster.client_for(other), &from, &mut seen, is_last).await;
    assert_eq!(second, Ok(()), "the resumed watch must not need a relist");
    writer.await.unwrap();
    let names: Vec<&str> =
        seen.iter().map(|(name, _)| name.as_str()).filter(|name| name.starts_with("w-")).collect();
    let expected: Vec<String> = (0..WRITES).map(|idx| format!("w-{idx:04}")).collect();
    assert_eq!(names, expected, "each event must arrive once, in order");
    assert!(seen.windows(2).all(|pair| pair[0].1 < pair[1].1), "revisions must increase");
}
