//! Follows the feed without keeping its content, so that one process can simulate thousands of
//! nodes.

use std::net::IpAddr;

use bytes::Bytes;
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{Assignment, FeedRequest};
use kontiki_proto::node::FeedPosition;
use prost::Message;

use crate::Error;
use crate::compression::update_in;
use crate::slice::parse_address;

/// The progress of one node. Keep it from one session to the next.
#[derive(Debug, Default)]
pub struct ProgressTracker {
    position: Option<FeedPosition>,
    n_resets: u64,
}

/// The fields of a `FeedUpdate` that tell its progress. The decoder skips all others.
#[derive(Message)]
struct Progress {
    #[prost(bool, tag = "1")]
    reset: bool,
    #[prost(message, optional, tag = "5")]
    position: Option<FeedPosition>,
}

/// The fields of a `FeedUpdate` that tell which addresses are ready.
#[derive(Message)]
struct Readiness {
    #[prost(message, repeated, tag = "4")]
    slices: Vec<SliceReadiness>,
}

#[derive(Message)]
struct SliceReadiness {
    #[prost(message, repeated, tag = "5")]
    endpoints: Vec<EndpointReadiness>,
}

#[derive(Message)]
struct EndpointReadiness {
    #[prost(bytes = "bytes", tag = "1")]
    address: Bytes,
    #[prost(bool, tag = "4")]
    ready: bool,
}

impl ProgressTracker {
    /// Notes the progress in a message. Call it for each one, including the parts of a complete
    /// assignment.
    pub fn observe(&mut self, assignment: &Assignment) -> Result<(), Error> {
        for change in &assignment.changes {
            // A compressed update carries neither a reset nor a position.
            let Some(Content::FeedUpdate(update)) = &change.content else {
                continue;
            };
            let progress = Progress::decode(update.clone())?;
            if progress.reset {
                self.position = None;
                self.n_resets += 1;
            }
            self.position = progress.position.or(self.position);
        }
        Ok(())
    }

    /// The request with which the next session resumes the feed.
    pub fn request(&self) -> FeedRequest {
        FeedRequest { position: self.position, accepts_compression: true }
    }

    /// How often a server has started the feed from the beginning, including the first time.
    pub fn n_resets(&self) -> u64 {
        self.n_resets
    }

    /// Calls `found` for each ready endpoint in a message. An address may be reported again even if
    /// it has not changed.
    pub fn ready_addresses(
        assignment: &Assignment,
        mut found: impl FnMut(IpAddr),
    ) -> Result<(), Error> {
        for change in &assignment.changes {
            let Some(update) = update_in(change)? else {
                continue;
            };
            let slices = Readiness::decode(update)?.slices;
            slices
                .iter()
                .flat_map(|slice| &slice.endpoints)
                .filter(|endpoint| endpoint.ready)
                .filter_map(|endpoint| parse_address(&endpoint.address))
                .for_each(&mut found);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::{FeedEndpoint, FeedSlice, FeedUpdate};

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

    #[test]
    fn only_ready_addresses_are_reported() {
        let endpoint = |last: u8, ready| FeedEndpoint {
            address: vec![10, 0, 0, last].into(),
            ready,
            serving: true,
            ..FeedEndpoint::default()
        };
        let slice = FeedSlice {
            endpoints: vec![endpoint(1, false), endpoint(2, true)],
            ..FeedSlice::default()
        };
        let update = FeedUpdate { slices: vec![slice], ..FeedUpdate::default() };
        let mut found = Vec::new();
        ProgressTracker::ready_addresses(&assignment(&update), |ip| found.push(ip)).unwrap();
        assert_eq!(found, [IpAddr::from([10, 0, 0, 2])]);
    }
}
