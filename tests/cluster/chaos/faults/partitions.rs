//! Network partitions. Replicas are numbered from the leader, which is 0.

use super::{FAULT_DURATION, FaultResult, Testbed};

/// Whether traffic from one replica to another is blocked.
type Shape = fn(from: usize, to: usize, replica_count: usize) -> bool;

/// With fewer than five replicas, some shapes are the same as others.
pub fn has_five(testbed: &Testbed) -> bool {
    testbed.replicas.all.len() >= 5
}

pub async fn isolate_leader(testbed: &mut Testbed) -> FaultResult {
    depose(testbed, |from, to, _| from == 0 || to == 0).await
}

pub async fn block_leader_inbound(testbed: &mut Testbed) -> FaultResult {
    depose(testbed, |_, to, _| to == 0).await
}

pub async fn block_leader_outbound(testbed: &mut Testbed) -> FaultResult {
    depose(testbed, |from, _, _| from == 0).await
}

pub async fn isolate_follower(testbed: &mut Testbed) -> FaultResult {
    cut(testbed, false, |from, to, _| from == 1 || to == 1).await
}

/// Two replicas cannot reach each other, but both reach all the others.
pub async fn bridge(testbed: &mut Testbed) -> FaultResult {
    cut(testbed, false, |from, to, _| from + to == 1).await
}

/// The leader stays connected to a minority.
pub async fn leader_in_minority(testbed: &mut Testbed) -> FaultResult {
    depose(testbed, |from, to, n| (from < n / 2) != (to < n / 2)).await
}

/// Each replica reaches only its two neighbours, so each sees a different majority.
pub async fn ring(testbed: &mut Testbed) -> FaultResult {
    let is_far = |from: usize, to: usize, n: usize| (2..n - 1).contains(&from.abs_diff(to));
    cut(testbed, false, is_far).await
}

/// Isolates every replica.
pub async fn isolate_all(testbed: &mut Testbed) -> FaultResult {
    cut(testbed, false, |_, _, _| true).await
}

/// Keeps the partition until another replica leads.
async fn depose(testbed: &Testbed, shape: Shape) -> FaultResult {
    cut(testbed, true, shape).await
}

async fn cut(testbed: &Testbed, deposes: bool, shape: Shape) -> FaultResult {
    let replicas = &testbed.replicas;
    let leader = replicas.leader().await;
    let replica_count = replicas.all.len();
    let pairs = (0..replica_count).flat_map(|from| (0..replica_count).map(move |to| (from, to)));
    let links = pairs.filter(|(from, to)| from != to && shape(*from, *to, replica_count));
    let ip = |offset| replicas.ip_after(leader, offset);
    let links = links.map(|(from, to)| (ip(from), ip(to))).collect();
    let hold = async || {
        if deposes {
            replicas.wait_for_new_leader(leader).await;
        }
        tokio::time::sleep(FAULT_DURATION).await;
    };
    replicas.partition(links, hold).await
}
