//! Network latency and dropped connections.

use kontiki_tests::eventually;

use super::{FAULT_DURATION, FaultResult, Testbed};
use crate::chaos::proxy::NetworkFaults;

/// Longest delay of a chunk; the average is half of it.
const DELAY_MS: u64 = 150;
/// Drops several connections per second.
const DROP_ONE_IN: u64 = 500;

/// Random delays reorder messages across connections.
pub async fn delay(testbed: &mut Testbed) -> FaultResult {
    let set = |faults: &mut NetworkFaults| faults.delay_ms = DELAY_MS;
    inject(testbed, set, |faults| faults.delayed).await
}

/// Data in flight on a dropped connection is lost, or arrives after data that was sent later.
pub async fn drop_connections(testbed: &mut Testbed) -> FaultResult {
    let set = |faults: &mut NetworkFaults| faults.drop_one_in = DROP_ONE_IN;
    inject(testbed, set, |faults| faults.dropped).await
}

async fn inject(
    testbed: &Testbed,
    set: fn(&mut NetworkFaults),
    count: fn(&NetworkFaults) -> u64,
) -> FaultResult {
    let faults = &testbed.replicas.faults;
    let before = count(&faults.lock().unwrap());
    set(&mut faults.lock().unwrap());
    tokio::time::sleep(FAULT_DURATION).await;
    // A slow machine sends few chunks, so continue until the fault has hit one.
    let was_hit = || async { (count(&faults.lock().unwrap()) > before).then_some(()) };
    eventually("the fault hits a connection", was_hit).await;
    faults.lock().unwrap().heal();
    testbed.replicas.ready().await;
    Ok(())
}
