//! Runs measurements of pods, such as their disk usage, in a separate queue for each namespace. A
//! pod can make its own measurement slow, and that must not delay the measurements in other
//! namespaces.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};

/// Runs up to `concurrency` measurements of each namespace at a time, and returns the results that
/// arrive within `timeout`. Each entry of `measurements` is a namespace and a future.
pub async fn measure<F: Future>(
    measurements: Vec<(String, F)>,
    concurrency: usize,
    timeout: Duration,
) -> Vec<F::Output> {
    let mut queues: BTreeMap<String, Vec<F>> = BTreeMap::new();
    for (namespace, measurement) in measurements {
        queues.entry(namespace).or_default().push(measurement);
    }
    let mut running = Vec::new();
    for queue in queues.into_values() {
        let results = stream::iter(queue).buffer_unordered(concurrency);
        running.push(results.take_until(tokio::time::sleep(timeout)).collect::<Vec<_>>());
    }
    join_all(running).await.into_iter().flatten().collect()
}
