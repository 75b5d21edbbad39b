//! Assigns a number to each endpoint of a service, so that a change affects as few numbers as possible.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::{Endpoint, Port};
use crate::{Address, End};

/// Endpoints of a port that take traffic, by number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slots<A = Ipv4Addr> {
    /// On all nodes.
    pub all: Vec<End<A>>,
    /// On this node.
    pub here: Vec<End<A>>,
}

impl<A: Address> Slots<A> {
    /// Numbers the endpoints of a port, given the numbers of before.
    pub fn of(port: &Port<A>, before: Option<&Self>) -> Self {
        let place = |local_only: bool, before: Option<&Vec<End<A>>>| {
            let usable = port.usable(local_only);
            let address = |end: &&Endpoint<A>| End {
                ip: end.ip,
                port: end.port,
            };
            place(
                before.map(Vec::as_slice).unwrap_or_default(),
                usable.iter().map(address).collect(),
            )
        };
        Self {
            all: place(false, before.map(|slots| &slots.all)),
            here: place(true, before.map(|slots| &slots.here)),
        }
    }
}

/// Remaining endpoints keep their number, unless it is beyond the new end. New ones get the free numbers.
fn place<A: Address>(before: &[End<A>], mut wanted: BTreeSet<End<A>>) -> Vec<End<A>> {
    let n = wanted.len();
    let mut slots: Vec<Option<End<A>>> =
        before.iter().take(n).map(|end| wanted.take(end)).collect();
    slots.resize(n, None);
    let mut rest = wanted.into_iter();
    slots
        .into_iter()
        .filter_map(|slot| slot.or_else(|| rest.next()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_stays_keeps_his_number() {
        let end = |n: u8| End {
            ip: Ipv4Addr::new(10, 0, 0, n),
            port: 80,
        };
        let placed = |before: &[u8], wanted: &[u8]| {
            let before: Vec<_> = before.iter().map(|n| end(*n)).collect();
            let placed = place(&before, wanted.iter().map(|n| end(*n)).collect());
            placed
                .iter()
                .map(|it| it.ip.octets()[3])
                .collect::<Vec<_>>()
        };
        assert_eq!(placed(&[], &[3, 1, 2]), [1, 2, 3]);
        assert_eq!(
            placed(&[1, 2, 3], &[2, 3]),
            [3, 2],
            "the last fills the gap"
        );
        assert_eq!(placed(&[1, 2, 3], &[1, 3, 9]), [1, 9, 3]);
        assert_eq!(placed(&[1, 2], &[]), [0; 0]);
    }
}
