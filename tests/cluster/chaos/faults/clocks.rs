//! Wall clocks that jump, and differ from one another.

use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_client::https::Client;
use kontiki_tests::eventually;
use serde_json::json;

use super::{FAULT_DURATION, FaultResult, Testbed};

/// Longer than any lease, TTL or grace period. Clocks only jump back to real time, because before
/// that the replicas' certificates would not be valid yet.
const HOUR: i64 = 3600;
/// Seconds allowed between reading the replica's clock and ours.
const TOLERANCE: i64 = 60;

/// The leader's clock jumps ahead; then it jumps back while the others jump ahead; then those jump
/// back too.
pub async fn jump(testbed: &mut Testbed) -> FaultResult {
    let replicas = &testbed.replicas;
    let leader = replicas.leader().await;
    let api = replicas.client(&replicas.all[leader]);
    let api = api.ok_or("the leader has no kubeconfig")?;
    for (leader_skew, follower_skew) in [(HOUR, 0), (0, HOUR), (0, 0)] {
        for (idx, replica) in replicas.all.iter().enumerate() {
            let is_leader = idx == leader;
            replica.clock.set(if is_leader { leader_skew } else { follower_skew });
        }
        let skew = eventually("the replica's clock is read", || skew(&api)).await;
        if (skew - leader_skew).abs() > TOLERANCE {
            return Err("the leader does not use the skewed clock");
        }
        tokio::time::sleep(FAULT_DURATION).await;
    }
    replicas.ready().await;
    Ok(())
}

/// Measures how many seconds a replica's clock is ahead, from the creation timestamp of a dry run.
async fn skew(api: &Client) -> Option<i64> {
    let path = "/api/v1/namespaces/default/configmaps?dryRun=All";
    let metadata = json!({ "name": "what-time-is-it" });
    let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata });
    let mut connection = api.connect().await.ok()?;
    let response = connection.send("POST", path, object.to_string().into());
    let created = response.await.ok()?.json().ok()?;
    let replica_ms = time::parse(created["metadata"]["creationTimestamp"].as_str()?)?;
    let local_ms = SystemClock::shared().unix_ms();
    Some((replica_ms.cast_signed() - local_ms.cast_signed()) / 1000)
}
