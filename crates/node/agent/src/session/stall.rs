//! Detects that replicas accept the node's sessions, but never send a complete assignment.
//!
//! Such a node still sends heartbeats, so it stays ready, and reports the problem in a separate
//! condition. It must not become NotReady, because the cause may affect all nodes. All pods would
//! then be evicted and leave their Services.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// How long the node waits for a complete assignment. This is longer than a replica needs to take
/// over the agents of a failed replica.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct StallDetector {
    /// When the first Welcome since the last complete assignment arrived.
    waiting_since: Option<Instant>,
    /// Why the last session has ended without a complete assignment.
    last_end: Option<String>,
    /// The message of the node's condition; `None` while assignments arrive.
    condition: watch::Sender<Option<String>>,
}

impl StallDetector {
    pub(super) fn new(condition: watch::Sender<Option<String>>) -> Self {
        Self { waiting_since: None, last_end: None, condition }
    }

    pub(super) fn session_opened(&mut self) {
        self.waiting_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn session_ended(&mut self, reason: &impl ToString) {
        if self.waiting_since.is_some() {
            self.last_end = Some(reason.to_string());
            self.check();
        }
    }

    pub(super) fn complete_assignment_arrived(&mut self) {
        self.waiting_since = None;
        self.last_end = None;
        if self.condition.send_if_modified(|message| message.take().is_some()) {
            tracing::info!("assignments arrive again");
        }
    }

    /// Sets the condition if the node has waited too long. Its message then stays the same, so that
    /// the Node is not written again for each session.
    pub(super) fn check(&self) {
        let is_overdue = self.waiting_since.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT);
        if !is_overdue || self.condition.borrow().is_some() {
            return;
        }
        let mut message = format!(
            "the agent has received no complete list of its pods for over {} s",
            STALL_TIMEOUT.as_secs()
        );
        if let Some(reason) = &self.last_end {
            message.push_str(&format!(". The last session ended with: {reason}"));
        }
        tracing::error!("no new pods can start: {message}");
        self.condition.send_replace(Some(message));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sessions_without_a_complete_assignment_set_the_condition() {
        let agent = crate::testing::agent_in(None);
        let mut detector = StallDetector::new(agent.status.assignments_stall.clone());
        let condition = async || agent.status.initial_health().await.assignments_stall;
        for _ in 0..2 {
            assert_eq!(condition().await, None);
            detector.session_opened();
            advance(STALL_TIMEOUT / 2).await;
            detector.session_ended(&"too large");
        }
        assert!(condition().await.unwrap().ends_with("ended with: too large"));
        detector.complete_assignment_arrived();
        assert_eq!(condition().await, None);

        advance(STALL_TIMEOUT).await;
        detector.session_ended(&"no replica is reachable");
        assert_eq!(condition().await, None, "a control plane that is down is no stall");
        detector.session_opened();
        advance(STALL_TIMEOUT).await;
        detector.check();
        assert!(condition().await.is_some(), "a session may stay open and silent");
    }
}
