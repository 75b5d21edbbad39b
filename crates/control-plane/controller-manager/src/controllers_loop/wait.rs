//! What the loop waits for between two steps.

use std::pin::pin;
use std::time::Duration;

use futures::stream::StreamExt;
use kontiki_controllers::ApiRequest;
use kontiki_replication::ReplicatedStore;

use super::api_requests::Body;
use super::{Loop, MAX_IN_FLIGHT};
use crate::Ended;

/// The longest time between two steps of a busy loop. Waiting lets more writes share a log entry,
/// which costs more than a write.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The sleep of a loop without any deadline.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

impl<B: ReplicatedStore + Clone> Loop<B> {
    /// Returns when the next step is due.
    pub(super) async fn wait(&mut self) -> Option<Ended> {
        let pause = self.pacer.delay(MAX_PAUSE);
        let has_backlog =
            self.queue.has_ready() || !self.admitting.is_empty() || !self.relist.is_done();
        if pause.is_zero() || has_backlog {
            self.wait_for_change().await
        } else {
            self.pause(pause).await
        }
    }

    /// Lets changes accumulate, and only completes what is in flight.
    async fn pause(&mut self, duration: Duration) -> Option<Ended> {
        let mut end = pin!(tokio::time::sleep(duration));
        loop {
            tokio::select! {
                biased;
                Some(outcome) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    if let Some(ended) = self.handle_results(outcome) {
                        return Some(ended);
                    }
                }
                Some((request, body)) = self.api_requests.next() => self.handle_response(request, body),
                () = self.events.settled() => {}
                () = &mut end => return None,
            }
        }
    }

    /// Sleeps until something changes, a deadline is reached, or a proposal is finished, unless the
    /// relist can continue.
    async fn wait_for_change(&mut self) -> Option<Ended> {
        let now = self.options.clock.monotonic();
        let resumes_at = Some(self.relist.resumes_at).filter(|at| *at > now);
        let due = self.queue.next_due().into_iter().chain(resumes_at).min();
        let sleep = tokio::time::sleep(due.map_or(MAX_SLEEP, |due| due.saturating_sub(now)));
        let can_relist = self.can_relist(now);
        tokio::select! {
            biased;
            Some(outcome) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                return self.handle_results(outcome);
            }
            Some(prepared) = self.admitting.next(), if self.in_flight.len() < MAX_IN_FLIGHT => {
                // Put it back, so that it shares a proposal with others that are ready.
                self.admitting.push(Box::pin(std::future::ready(prepared)));
            }
            Some((request, body)) = self.api_requests.next() => self.handle_response(request, body),
            () = self.events.settled() => {}
            () = self.feed.changed() => {}
            Ok(()) = self.options.verdicts.changed() => {}
            () = std::future::ready(()), if can_relist => {}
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
