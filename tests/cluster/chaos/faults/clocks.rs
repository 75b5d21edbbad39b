//! Wall clocks that jump, and differ from one another.

use kontiki::https::Client;
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_tests::eventually;
use serde_json::json;

use super::{Happened, LASTS, World};

/// More than any lease, time to live or grace lasts. Back goes a clock only to where it was: before the day of their
/// certificates replicas would take nobody for who he is.
const HOUR: i64 = 3600;
/// Between a look at one clock and at another.
const TOLERANCE: i64 = 60;

/// The leader's clock goes ahead; then back, while those of the others go ahead; then these go back too.
pub async fn jump(world: &mut World) -> Happened {
    let replicas = &world.replicas;
    let leader = replicas.leader().await;
    let api = replicas.client(&replicas.all[leader]);
    let api = api.ok_or("the leader has no kubeconfig")?;
    for (of_leader, of_others) in [(HOUR, 0), (0, HOUR), (0, 0)] {
        for (idx, replica) in replicas.all.iter().enumerate() {
            let is_leader = idx == leader;
            replica
                .clock
                .set(if is_leader { of_leader } else { of_others });
        }
        let wrong_by = eventually("a replica tells the time", || wrong_by(&api)).await;
        if (wrong_by - of_leader).abs() > TOLERANCE {
            return Err("the leader looks at another clock");
        }
        tokio::time::sleep(LASTS).await;
    }
    replicas.ready().await;
    Ok(())
}

/// How many seconds a replica is ahead, by an object that it would make now.
async fn wrong_by(api: &Client) -> Option<i64> {
    let path = "/api/v1/namespaces/default/configmaps?dryRun=All";
    let metadata = json!({ "name": "what-time-is-it" });
    let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata });
    let mut connection = api.connect().await.ok()?;
    let answer = connection.send("POST", path, object.to_string().into());
    let made = answer.await.ok()?.json().ok()?;
    let its_ms = time::parse(made["metadata"]["creationTimestamp"].as_str()?)?;
    let ours_ms = SystemClock::shared().unix_ms();
    Some((its_ms.cast_signed() - ours_ms.cast_signed()) / 1000)
}
