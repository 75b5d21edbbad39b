//! Network prefixes whose address family is part of their type.

use std::fmt;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::address::Address;

/// An [`IpNet`] of the family `A` whose host bits are zero, such as `10.244.1.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cidr<A = Ipv4Addr>(IpNet, PhantomData<A>);

impl<A: Address> Cidr<A> {
    /// The prefix that contains `address`.
    pub fn new(address: A, prefix_len: u8) -> Self {
        let net = IpNet::new_assert(address.into(), prefix_len.min(A::BITS));
        Self(net.trunc(), PhantomData)
    }

    pub fn network(self) -> A {
        A::from_ip(self.0.network()).expect("the prefix is of the family A")
    }

    pub fn prefix_len(self) -> u8 {
        self.0.prefix_len()
    }

    /// The number of addresses, saturating at `u64::MAX`.
    pub fn size(self) -> u64 {
        let bits = u32::from(A::BITS - self.prefix_len());
        1_u64.checked_shl(bits).unwrap_or(u64::MAX)
    }

    /// The address at an offset from the network address.
    pub fn nth(self, offset: u64) -> Option<A> {
        (offset < self.size()).then(|| A::from_number(self.network().number() + u128::from(offset)))
    }

    /// The inverse of [`Self::nth`].
    pub fn offset(self, address: A) -> Option<u64> {
        let offset = address.number().checked_sub(self.network().number())?;
        self.contains(address).then(|| u64::try_from(offset).ok())?
    }

    pub fn contains(self, address: A) -> bool {
        self.0.contains(&address.into())
    }
}

impl From<Ipv4Net> for Cidr {
    fn from(net: Ipv4Net) -> Self {
        Self::new(net.addr(), net.prefix_len())
    }
}

impl From<Ipv6Net> for Cidr<Ipv6Addr> {
    fn from(net: Ipv6Net) -> Self {
        Self::new(net.addr(), net.prefix_len())
    }
}

impl<A> From<Cidr<A>> for IpNet {
    fn from(cidr: Cidr<A>) -> Self {
        cidr.0
    }
}

impl<A> fmt::Display for Cidr<A> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an {1} prefix such as {2}")]
pub struct ParseError(String, &'static str, &'static str);

impl<A: Address> FromStr for Cidr<A> {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text.parse::<IpNet>() {
            Ok(net) if net.max_prefix_len() == A::BITS => Ok(Self(net.trunc(), PhantomData)),
            _ if A::BITS == 32 => Err(ParseError(text.to_owned(), "IPv4", "10.244.0.0/16")),
            _ => Err(ParseError(text.to_owned(), "IPv6", "fd00:10:244::/56")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_prefixes_parse_print_and_contain_addresses() {
        let cidr: Cidr = "10.244.3.7/24".parse().unwrap();
        assert_eq!(cidr.to_string(), "10.244.3.0/24");
        assert_eq!(Cidr::from("10.244.3.7/24".parse::<Ipv4Net>().unwrap()), cidr);
        assert!(cidr.contains(Ipv4Addr::new(10, 244, 3, 255)));
        assert!(!cidr.contains(Ipv4Addr::new(10, 244, 4, 0)));
        assert_eq!(cidr.nth(1), Some(Ipv4Addr::new(10, 244, 3, 1)));
        assert_eq!(cidr.nth(256), None);
        assert_eq!("0.0.0.0/0".parse::<Cidr>().unwrap().size(), 1 << 32);
        for wrong in ["10.244.0.0", "10.244.0.0/33", "10.244.0/24", "fd00::/64"] {
            assert!(wrong.parse::<Cidr>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn ipv6_prefixes_parse_print_and_contain_addresses() {
        let cidr: Cidr<Ipv6Addr> = "fd00:0:0:7::9/64".parse().unwrap();
        assert_eq!(cidr.to_string(), "fd00:0:0:7::/64");
        let second: Ipv6Addr = "fd00:0:0:7::2".parse().unwrap();
        assert_eq!((cidr.nth(2), cidr.offset(second)), (Some(second), Some(2)));
        assert_eq!(cidr.offset("fd00:0:0:8::2".parse().unwrap()), None);
        assert_eq!("::/0".parse::<Cidr<Ipv6Addr>>().unwrap().size(), u64::MAX);
        assert!("10.0.0.0/8".parse::<Cidr<Ipv6Addr>>().is_err());
    }
}
