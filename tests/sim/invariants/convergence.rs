//! Once the faults have ended, replicas agree and the desired pods run within a time limit.

use std::time::Duration;

/// In simulated time. It allows for two node grace periods, which a change of leader can cost.
const LIMIT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls until `condition` holds. On timeout, it panics with `problem` and the details from
/// `explain`.
pub async fn until(problem: &str, condition: impl Fn() -> bool, explain: impl Fn() -> String) {
    let waiting = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if condition() {
                return;
            }
        }
    };
    if tokio::time::timeout(LIMIT, waiting).await.is_err() {
        panic!("after the faults have ended, {problem}: {}", explain());
    }
}

/// Awaits `task` within the same time limit.
pub async fn end<T>(name: &str, task: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(LIMIT, task).await;
    result.unwrap_or_else(|_| panic!("after the faults have ended, {name} does not finish"))
}
