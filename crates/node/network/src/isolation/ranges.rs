//! Sets of addresses or ports as disjoint ranges, which is how nftables wants the elements of a
//! set.

use ipnet::IpNet;

use crate::Address;

/// The first and last number of each range. The ranges are sorted, and neither overlap nor touch.
#[derive(Debug, PartialEq, Eq)]
pub struct Ranges(Vec<(u128, u128)>);

impl Ranges {
    pub fn new(mut all: Vec<(u128, u128)>) -> Self {
        all.sort_unstable();
        all.dedup_by(|next, kept| {
            let is_joined = next.0 <= kept.1.saturating_add(1);
            if is_joined {
                kept.1 = kept.1.max(next.1);
            }
            is_joined
        });
        Self(all)
    }

    /// The addresses of the family `A` that any of the `ipBlock`s allows. A block with an invalid
    /// prefix allows nothing.
    pub fn of_blocks<A: Address>(blocks: &[(String, Vec<String>)]) -> Self {
        let mut allowed = Vec::new();
        for (cidr, except) in blocks {
            let except: Option<Vec<IpNet>> = except.iter().map(|text| parse(text)).collect();
            if let Some(block) = parse(cidr).and_then(range::<A>)
                && let Some(except) = except
            {
                let except = Self::new(except.into_iter().filter_map(range::<A>).collect());
                allowed.extend(except.gaps_within(block));
            }
        }
        Self::new(allowed)
    }

    /// The parts of a range that are not in this set.
    fn gaps_within(&self, (mut first, last): (u128, u128)) -> Vec<(u128, u128)> {
        let mut gaps = Vec::new();
        for &(start, end) in self.0.iter().take_while(|(start, _)| *start <= last) {
            if start > first {
                gaps.push((first, start - 1));
            }
            if end >= last {
                return gaps;
            }
            first = first.max(end + 1);
        }
        gaps.push((first, last));
        gaps
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The items whose numbers are in this set. `sorted` must be in the order of these numbers.
    pub fn select<'a, T>(
        &'a self,
        sorted: &'a [T],
        number: fn(&T) -> u128,
    ) -> impl Iterator<Item = &'a T> {
        self.0.iter().flat_map(move |&(first, last)| {
            let rest = &sorted[sorted.partition_point(|item| number(item) < first)..];
            rest.iter().take_while(move |item| number(item) <= last)
        })
    }

    /// Each range in the syntax of nftables.
    pub fn texts(&self, text: impl Fn(u128) -> String) -> Vec<String> {
        let of_range = |&(first, last): &(u128, u128)| {
            if first == last { text(first) } else { format!("{}-{}", text(first), text(last)) }
        };
        self.0.iter().map(of_range).collect()
    }
}

fn parse(text: &str) -> Option<IpNet> {
    text.parse()
        .inspect_err(|error| {
            tracing::warn!(%error, cidr = text, "ignoring an ipBlock of a NetworkPolicy");
        })
        .ok()
}

/// `None` if the network is of the other family.
fn range<A: Address>(network: IpNet) -> Option<(u128, u128)> {
    let [first, last] = [network.network(), network.broadcast()].map(A::from_ip);
    Some((first?.number(), last?.number()))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use kontiki_base::random::{Random as _, SeededRandom};

    use super::*;

    #[test]
    fn ranges_contain_exactly_the_addresses_that_a_block_allows() {
        let random = SeededRandom::new(1);
        let cidr = || format!("10.0.0.{}/{}", random.below(256), 24 + random.below(9));
        let cidrs = || (0..random.below(4)).map(|_| cidr()).collect::<Vec<_>>();
        let all: Vec<Ipv4Addr> = (0..=255).map(|host| [10, 0, 0, host].into()).collect();
        for _ in 0..200 {
            let blocks: Vec<_> = cidrs().into_iter().map(|it| (it, cidrs())).collect();
            let is_allowed = |ip: &&Ipv4Addr| {
                let has = |cidr: &String| cidr.parse::<ipnet::Ipv4Net>().unwrap().contains(*ip);
                (blocks.iter()).any(|(cidr, except)| has(cidr) && !except.iter().any(has))
            };
            let ranges = Ranges::of_blocks::<Ipv4Addr>(&blocks);
            let selected = ranges.select(&all, |ip| ip.number());
            assert!(selected.eq(all.iter().filter(is_allowed)), "{blocks:?}");
        }
    }

    #[test]
    fn ranges_reach_the_ends_of_the_address_space() {
        let blocks = [("::/0".to_owned(), vec!["8000::/1".to_owned()])];
        let lower_half = Ranges(vec![(0, u128::MAX >> 1)]);
        assert_eq!(Ranges::of_blocks::<Ipv6Addr>(&blocks), lower_half);
        assert_eq!(Ranges::of_blocks::<Ipv4Addr>(&blocks).len(), 0);
    }
}
