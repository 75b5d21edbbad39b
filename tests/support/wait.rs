//! Waiting on conditions instead of sleeping.

use std::time::Duration;

use kontiki_client::https::Client;
use tokio::time::Instant;

/// Long enough for a loaded machine; a test that meets its condition never waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Between these bounds, the pause after a check is as long as the check was. So a check that
/// starts a process leaves the core to the cluster half of the time.
const MIN_PAUSE: Duration = Duration::from_millis(25);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Waits until `/readyz` returns 200.
pub async fn wait_for_readyz(client: &Client) {
    eventually("/readyz returns 200", || async {
        (client.get("/readyz").await.ok()?.code == 200).then_some(())
    })
    .await;
}

/// Polls `check` until it returns a value. Panics on timeout, naming the condition `what`.
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    check: impl FnMut() -> F,
) -> T {
    eventually_within(TIMEOUT, what, check).await
}

/// Like `eventually`, with a custom timeout.
pub async fn eventually_within<T, F: Future<Output = Option<T>>>(
    timeout: Duration,
    what: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        let started = Instant::now();
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {timeout:?} waiting until {what}");
        tokio::time::sleep(started.elapsed().clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}
