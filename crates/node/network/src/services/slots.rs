//! Assigns a number to each endpoint of a service, so that a change affects as few numbers as
//! possible.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::{Endpoint, Port};
use crate::{Address, SocketAddress};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slots<A = Ipv4Addr> {
    pub all: Vec<SocketAddress<A>>,
    pub here: Vec<SocketAddress<A>>,
}

impl<A: Address> Slots<A> {
    /// Assigns slots to the endpoints of a port, given the previous assignment.
    pub fn new(port: &Port<A>, before: Option<&Self>) -> Self {
        let assign = |local_only: bool, before: Option<&Vec<SocketAddress<A>>>| {
            let usable = port.usable(local_only);
            let address = |end: &&Endpoint<A>| SocketAddress { ip: end.ip, port: end.port };
            assign_slots(
                before.map(Vec::as_slice).unwrap_or_default(),
                usable.iter().map(address).collect(),
            )
        };
        Self {
            all: assign(false, before.map(|slots| &slots.all)),
            here: assign(true, before.map(|slots| &slots.here)),
        }
    }
}

/// Remaining endpoints keep their number, unless it is beyond the new end. New ones get the free
/// numbers.
fn assign_slots<A: Address>(
    before: &[SocketAddress<A>],
    mut desired: BTreeSet<SocketAddress<A>>,
) -> Vec<SocketAddress<A>> {
    let n = desired.len();
    let mut slots: Vec<Option<SocketAddress<A>>> =
        before.iter().take(n).map(|end| desired.take(end)).collect();
    slots.resize(n, None);
    let mut rest = desired.into_iter();
    slots.into_iter().filter_map(|slot| slot.or_else(|| rest.next())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_endpoints_keep_their_slots() {
        let end = |n: u8| SocketAddress { ip: Ipv4Addr::new(10, 0, 0, n), port: 80 };
        let placed = |before: &[u8], desired: &[u8]| {
            let before: Vec<_> = before.iter().map(|n| end(*n)).collect();
            let placed = assign_slots(&before, desired.iter().map(|n| end(*n)).collect());
            placed.iter().map(|it| it.ip.octets()[3]).collect::<Vec<_>>()
        };
        assert_eq!(placed(&[], &[3, 1, 2]), [1, 2, 3]);
        assert_eq!(placed(&[1, 2, 3], &[2, 3]), [3, 2], "the last fills the gap");
        assert_eq!(placed(&[1, 2, 3], &[1, 3, 9]), [1, 9, 3]);
        assert_eq!(placed(&[1, 2], &[]), [0; 0]);
    }
}
