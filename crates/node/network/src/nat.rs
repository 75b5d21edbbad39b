//! Decides whether the tunnel to a node behind NAT uses the node's internal or external address.
//!
//! The addresses alone do not show whether two nodes share a private network: two providers may use
//! the same private range, and one private network may span several ranges. A node therefore tries
//! the internal address first, and keeps it permanently once the tunnel has worked there.
//!
//! The node probes the other node in rounds. Each round sends one ping through the tunnel, and one
//! ping directly to the internal address. The replies move the tunnel between these states:
//!
//! | from | to | when |
//! |---|---|---|
//! | `Internal`, which is still being tried | `Private`, which is final | the tunnel works |
//! | `Internal` | `External` | neither ping is answered |
//! | `External` | `Internal` | the tunnel stays silent, or the internal address answers |

use std::net::Ipv4Addr;

/// After this many rounds without any reply, the tunnel switches to the external address.
const INTERNAL_ROUNDS: u32 = 2;
/// After this many rounds without a reply through the tunnel, the tunnel switches back to the
/// internal address. A tunnel only works while both ends make the same choice. One end therefore
/// waits an extra round. Otherwise both ends could keep switching at the same time and never agree.
const EXTERNAL_ROUNDS: u32 = 8;

/// A peer's address of the type `ExternalIP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExternalAddress {
    pub ip: Ipv4Addr,
    /// Whether the peer has set up its network. Until then, unanswered pings are not counted.
    pub is_ready: bool,
}

/// Which of a round's echo requests were answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answers {
    /// The ping through the tunnel to the peer's bridge.
    pub tunnel: bool,
    /// The ping to the peer's internal address. Another machine in this node's network may have the
    /// same address, and answer instead.
    pub internal: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Endpoint {
    #[default]
    Internal,
    External,
    /// The internal address, which is known to work.
    Private,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Search {
    pub endpoint: Endpoint,
    n_silent: u32,
    has_worked_externally: bool,
    /// Whether to ignore replies from the internal address, because they come from an unrelated
    /// machine. This is assumed once the tunnel has worked at the external address, but has failed
    /// at an internal address that answers pings.
    ignores_internal: bool,
}

impl Search {
    /// Starts at the external address, which the agent had chosen before it restarted.
    pub fn external() -> Self {
        Self { endpoint: Endpoint::External, ..Self::default() }
    }

    /// Records the answers of a round, and chooses the next address. `is_first` is true at exactly
    /// one end of the tunnel.
    pub fn record(&mut self, answers: Answers, is_ready: bool, is_first: bool) {
        self.n_silent = if answers.tunnel { 0 } else { self.n_silent + u32::from(is_ready) };
        let next = match self.endpoint {
            Endpoint::Private => Endpoint::Private,
            Endpoint::Internal if answers.tunnel => Endpoint::Private,
            // The peer answers pings on the private network, so a firewall probably blocks the
            // tunnel's port. Keep the internal address, so that a wrong firewall rule does not move
            // pod traffic to the public network.
            Endpoint::Internal if answers.internal && !self.has_worked_externally => {
                self.n_silent = 0;
                Endpoint::Internal
            }
            Endpoint::Internal if self.n_silent < INTERNAL_ROUNDS => Endpoint::Internal,
            Endpoint::Internal => {
                self.ignores_internal |= answers.internal;
                Endpoint::External
            }
            Endpoint::External => {
                self.has_worked_externally |= answers.tunnel;
                let returns = (answers.internal && !self.ignores_internal)
                    || self.n_silent >= EXTERNAL_ROUNDS + u32::from(is_first);
                if returns { Endpoint::Internal } else { Endpoint::External }
            }
        };
        if next != self.endpoint {
            self.endpoint = next;
            self.n_silent = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Endpoint::{External, Internal, Private};
    use super::*;

    /// A simulated network, described by which kinds of traffic get through between two nodes.
    #[derive(Clone, Copy, Default)]
    struct Network {
        private_tunnel: bool,
        public_tunnel: bool,
        internal_ping: bool,
    }

    const NAT: Network =
        Network { private_tunnel: false, public_tunnel: true, internal_ping: false };
    const SHARED: Network = Network { private_tunnel: true, internal_ping: true, ..NAT };

    fn run(pair: &mut [Search; 2], network: Network, n_rounds: u32) -> [Endpoint; 2] {
        for _ in 0..n_rounds {
            let tunnel = match pair.map(|it| it.endpoint == External) {
                [true, true] => network.public_tunnel,
                [false, false] => network.private_tunnel,
                _ => false,
            };
            for (search, is_first) in pair.iter_mut().zip([true, false]) {
                search.record(Answers { tunnel, internal: network.internal_ping }, true, is_first);
            }
        }
        pair.map(|it| it.endpoint)
    }

    #[test]
    fn nodes_of_one_private_network_never_leave_it() {
        for network in [SHARED, Network { internal_ping: false, ..SHARED }] {
            let mut pair = [Search::default(); 2];
            assert_eq!(run(&mut pair, network, 1), [Private; 2]);
            assert_eq!(run(&mut pair, NAT, 100), [Private; 2]);
        }
        let blocked = Network { private_tunnel: false, ..SHARED };
        assert_eq!(run(&mut [Search::default(); 2], blocked, 100), [Internal; 2]);
    }

    #[test]
    fn silence_of_a_node_that_is_not_ready_changes_nothing() {
        let mut search = Search::default();
        for _ in 0..INTERNAL_ROUNDS {
            search.record(Answers { tunnel: false, internal: false }, false, true);
        }
        assert_eq!(search.endpoint, Internal);
    }

    #[test]
    fn both_ends_find_the_working_address_whenever_they_start() {
        let only_private = Network { private_tunnel: true, ..Network::default() };
        for (network, expected) in [(NAT, External), (only_private, Private)] {
            for n_ahead in 0..30 {
                let mut pair = [Search::default(); 2];
                run(&mut pair, Network::default(), n_ahead);
                pair[1] = Search::default();
                assert_eq!(run(&mut pair, network, 120), [expected; 2], "{n_ahead}");
            }
        }
    }

    #[test]
    fn internal_address_that_begins_to_answer_is_tried_once() {
        let stranger = Network { internal_ping: true, ..NAT };
        for (network, expected) in [(SHARED, Private), (stranger, External)] {
            let mut pair = [Search::default(); 2];
            assert_eq!(run(&mut pair, NAT, INTERNAL_ROUNDS + 1), [External; 2]);
            run(&mut pair, network, INTERNAL_ROUNDS + 1);
            for _ in 0..20 {
                assert_eq!(run(&mut pair, network, 1), [expected; 2]);
            }
        }
    }
}
