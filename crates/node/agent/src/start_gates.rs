//! Holds back the start of a container until a client has attached to it, as `docker run` does.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long a container waits for its client. A client that attaches later gets the output from the
/// log.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which the agent checks whether a waiting container should still start.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A gate for each waiting container, by container id. The pod's worker waits at the gate, and the
/// tunnel of the attaching client opens it.
#[derive(Default)]
pub struct StartGates(Mutex<BTreeMap<String, oneshot::Sender<()>>>);

impl StartGates {
    /// Waits for a client, and returns whether the container is to be started.
    pub async fn wait(&self, id: &str, is_wanted: impl Fn() -> bool) -> bool {
        let (sender, mut opened) = oneshot::channel();
        {
            let mut gates = self.0.lock();
            gates.retain(|_, sender| !sender.is_closed());
            gates.insert(id.to_owned(), sender);
        }
        let deadline = tokio::time::Instant::now() + ATTACH_TIMEOUT;
        while is_wanted() {
            let is_open = tokio::time::timeout(POLL_INTERVAL, &mut opened).await.is_ok();
            if is_open || tokio::time::Instant::now() >= deadline {
                return true;
            }
        }
        false
    }

    pub fn is_closed(&self, id: &str) -> bool {
        self.0.lock().get(id).is_some_and(|sender| !sender.is_closed())
    }

    pub fn open(&self, id: &str) {
        // Dropping the sender wakes the receiver.
        self.0.lock().remove(id);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn container_starts_with_its_client_or_late_but_not_after_its_deletion() {
        let gates = StartGates::default();
        let is_wanted = Cell::new(true);
        let mut attached = pin!(gates.wait("a", || true));
        assert_eq!(attached.as_mut().now_or_never(), None);
        assert!(gates.is_closed("a"));
        gates.open("a");
        assert_eq!(attached.now_or_never(), Some(true));

        assert!(gates.wait("b", || true).await);
        assert!(!gates.is_closed("b"));

        assert!(!gates.wait("c", || is_wanted.replace(false)).await);
    }
}
