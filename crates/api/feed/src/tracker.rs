//! Follows the feed without keeping its content, so that one process can simulate thousands of
//! nodes.

use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{Assignment, CachedDigests, FeedRequest};
use kontiki_proto::node::FeedPosition;
use prost::Message;

use crate::Error;
use crate::routes::BucketDigests;

/// The progress of one node. Keep it from one session to the next.
#[derive(Debug, Default)]
pub struct ProgressTracker {
    position: Option<FeedPosition>,
    n_resets: u64,
    routes: BucketDigests,
    /// The digests that replace `routes` when the current complete assignment ends. An agent
    /// discards the parts of an assignment that does not end.
    next_routes: Option<BucketDigests>,
}

/// The fields of a `FeedUpdate` that tell its progress. The decoder skips all others.
#[derive(Message)]
struct Progress {
    #[prost(bool, tag = "1")]
    reset: bool,
    #[prost(message, optional, tag = "5")]
    position: Option<FeedPosition>,
}

impl ProgressTracker {
    /// Notes the progress in a message. Call it for each one, including the parts of a complete
    /// assignment.
    pub fn observe(&mut self, assignment: &Assignment) -> Result<(), Error> {
        if assignment.complete {
            self.next_routes = Some(BucketDigests::default());
        }
        for change in &assignment.changes {
            match &change.content {
                Some(Content::FeedUpdate(update)) => {
                    self.advance(&Progress::decode(update.clone())?);
                }
                Some(Content::KeptRoutes(_)) => self.next_routes = Some(self.routes.clone()),
                Some(Content::RouteUpdate(update)) => {
                    self.next_routes.as_mut().unwrap_or(&mut self.routes).apply(&update.digests)?;
                }
                // A compressed update of the feed carries neither a reset nor a position.
                _ => {}
            }
        }
        if !assignment.more
            && let Some(routes) = self.next_routes.take()
        {
            self.routes = routes;
        }
        Ok(())
    }

    fn advance(&mut self, progress: &Progress) {
        if progress.reset {
            self.position = None;
            self.n_resets += 1;
        }
        self.position = progress.position.or(self.position);
    }

    /// The digests with which the next session resumes the routes. A simulated node keeps none of
    /// its own objects, so it gets those again.
    pub fn digests(&self) -> CachedDigests {
        CachedDigests { route_buckets: self.routes.to_vec(), objects: Vec::new() }
    }

    /// The request with which the next session resumes the feed.
    pub fn request(&self) -> FeedRequest {
        FeedRequest { position: self.position, accepts_compression: true }
    }

    /// How often a server has started the feed from the beginning, including the first time.
    pub fn n_resets(&self) -> u64 {
        self.n_resets
    }
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::FeedUpdate;

    use super::*;

    fn assignment(update: &FeedUpdate) -> Assignment {
        let content = Content::FeedUpdate(update.encode_to_vec().into());
        Assignment { changes: vec![content.into()], ..Assignment::default() }
    }

    #[test]
    fn position_lasts_until_a_reset() {
        let at = Some(FeedPosition { epoch: 1, revision: 9 });
        let mut tracker = ProgressTracker::default();
        for (reset, position, expected) in [(true, at, at), (false, None, at), (true, None, None)] {
            let update = FeedUpdate { reset, position, ..FeedUpdate::default() };
            tracker.observe(&assignment(&update)).unwrap();
            assert_eq!(tracker.request().position, expected);
        }
        assert_eq!(tracker.n_resets(), 2);
    }
}
