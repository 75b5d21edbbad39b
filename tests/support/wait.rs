//! Waiting on conditions instead of sleeping.

use std::time::Duration;

use kontiki_client::https::Client;
use tokio::time::Instant;

/// Long enough for a loaded machine; a test that meets its condition never waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(25);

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
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {timeout:?} waiting until {what}");
        tokio::time::sleep(POLL).await;
    }
}
