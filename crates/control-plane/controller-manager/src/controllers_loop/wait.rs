//! What the loop waits for between two steps.

use std::pin::pin;
use std::time::Duration;

use kontiki_controllers::ApiRequest;
use kontiki_replication::ReplicatedStore;

use super::Loop;
use super::api_requests::Body;
use crate::Ended;

/// The longest time between two steps of a busy loop. Waiting lets more writes share a log entry,
/// which costs more than a write.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The sleep of a loop without any deadline.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

impl<B: ReplicatedStore + Clone> Loop<B> {
    /// Returns when the next step is due.
    pub(super) async fn wait(&mut self) -> Option<Ended> {
        let pause = self.load.pacer.lock().delay(MAX_PAUSE);
        if pause.is_zero() || self.has_backlog() {
            self.wait_for_change().await
        } else {
            self.pause(pause).await
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.pipeline.queue.has_ready() || !self.relist.is_done()
    }

    /// Lets changes accumulate, and only completes what is in flight.
    async fn pause(&mut self, duration: Duration) -> Option<Ended> {
        let mut end = pin!(tokio::time::sleep(duration));
        loop {
            tokio::select! {
                biased;
                outcome = self.pipeline.advance() => {
                    if let Some(ended) = outcome.and_then(|it| self.handle_results(it)) {
                        return Some(ended);
                    }
                }
                Some((request, body)) = self.api_requests.next() => self.handle_response(request, body),
                () = self.events.settled() => {}
                () = &mut end => return None,
            }
        }
    }

    /// Sleeps until something changes, a deadline is reached, or a proposal finishes. Does not
    /// sleep if the relist or the pipeline has work to do.
    async fn wait_for_change(&mut self) -> Option<Ended> {
        let now = self.options.clock.monotonic();
        let resumes_at = Some(self.relist.resumes_at).filter(|at| *at > now);
        let next_check = self.rollouts.as_ref().and_then(|it| it.next_due(&self.load));
        let due =
            [self.pipeline.queue.next_due(), resumes_at, next_check].into_iter().flatten().min();
        let sleep = tokio::time::sleep(due.map_or(MAX_SLEEP, |due| due.saturating_sub(now)));
        let can_proceed = self.can_relist(now) || self.pipeline.can_proceed();
        tokio::select! {
            biased;
            // These two branches come first. A busy pipeline is always ready, and would starve
            // them.
            Some((request, body)) = self.api_requests.next() => self.handle_response(request, body),
            () = self.events.settled() => {}
            outcome = self.pipeline.advance() => return self.handle_results(outcome?),
            () = self.feed.changed() => {}
            Some(request) = self.barriers.next_request() => self.add_barrier(request),
            () = self.load.routing_backlog.notified(), if self.rollouts.is_some() => {}
            Ok(()) = self.options.verdicts.changed() => {}
            () = std::future::ready(()), if can_proceed => {}
            () = sleep => {}
        }
        None
    }

    fn handle_response(&mut self, request: ApiRequest, body: Body) {
        let now_ms = self.options.clock.unix_ms();
        for item in self.api_requests.take(request, body, now_ms) {
            self.enqueue(item);
        }
    }
}
