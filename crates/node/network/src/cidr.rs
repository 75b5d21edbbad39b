//! Network prefixes in CIDR notation.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use crate::address::Address;

/// A prefix such as `10.244.1.0/24`; host bits are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cidr<A = Ipv4Addr> {
    network: A,
    length: u8,
}

impl<A: Address> Cidr<A> {
    /// The prefix that holds `address`.
    pub fn new(address: A, length: u8) -> Self {
        let length = length.min(A::BITS);
        Self {
            network: A::of_number(address.number() & mask::<A>(length)),
            length,
        }
    }

    /// First address: the network itself.
    pub fn network(self) -> A {
        self.network
    }

    /// Length of the prefix.
    pub fn length(self) -> u8 {
        self.length
    }

    /// How many addresses it holds, or as many as can be counted.
    pub fn size(self) -> u64 {
        let bits = u32::from(A::BITS - self.length);
        1_u64.checked_shl(bits).unwrap_or(u64::MAX)
    }

    /// The address at an offset.
    pub fn at(self, offset: u64) -> Option<A> {
        let address = || A::of_number(self.network.number() + u128::from(offset));
        (offset < self.size()).then(address)
    }

    /// The offset of an address that it holds.
    pub fn offset(self, address: A) -> Option<u64> {
        let offset = address.number().checked_sub(self.network.number())?;
        self.contains(address).then(|| u64::try_from(offset).ok())?
    }

    /// Whether it holds an address.
    pub fn contains(self, address: A) -> bool {
        address.number() & mask::<A>(self.length) == self.network.number()
    }
}

/// All bits of a number but those of a host.
fn mask<A: Address>(length: u8) -> u128 {
    let bits = u32::from(A::BITS - length);
    u128::MAX.checked_shl(bits).unwrap_or(0)
}

impl<A: Address> fmt::Display for Cidr<A> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.network(), self.length)
    }
}

/// Not a prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an {1} prefix such as {2}")]
pub struct ParseError(String, &'static str, &'static str);

impl<A: Address> FromStr for Cidr<A> {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || {
            let (family, example) = match A::BITS {
                32 => ("IPv4", "10.244.0.0/16"),
                _ => ("IPv6", "fd00:10:244::/56"),
            };
            ParseError(text.to_owned(), family, example)
        };
        let (address, length) = text.split_once('/').ok_or_else(wrong)?;
        let length: u8 = length.parse().map_err(|_| wrong())?;
        let address: A = address.parse().map_err(|_| wrong())?;
        if length > A::BITS {
            return Err(wrong());
        }
        Ok(Self::new(address, length))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn prefixes_parse_print_and_hold_addresses() {
        let cidr: Cidr = "10.244.3.7/24".parse().unwrap();
        assert_eq!(cidr.to_string(), "10.244.3.0/24");
        assert!(cidr.contains(Ipv4Addr::new(10, 244, 3, 255)));
        assert!(!cidr.contains(Ipv4Addr::new(10, 244, 4, 0)));
        assert_eq!(cidr.at(1), Some(Ipv4Addr::new(10, 244, 3, 1)));
        assert_eq!(cidr.at(256), None);
        assert_eq!("0.0.0.0/0".parse::<Cidr>().unwrap().size(), 1 << 32);
        for wrong in ["10.244.0.0", "10.244.0.0/33", "10.244.0/24", "fd00::/64"] {
            assert!(wrong.parse::<Cidr>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn prefixes_of_the_other_family_do_the_same() {
        let cidr: Cidr<Ipv6Addr> = "fd00:0:0:7::9/64".parse().unwrap();
        assert_eq!(cidr.to_string(), "fd00:0:0:7::/64");
        let second: Ipv6Addr = "fd00:0:0:7::2".parse().unwrap();
        assert_eq!((cidr.at(2), cidr.offset(second)), (Some(second), Some(2)));
        assert_eq!(cidr.offset("fd00:0:0:8::2".parse().unwrap()), None);
        assert_eq!("::/0".parse::<Cidr<Ipv6Addr>>().unwrap().size(), u64::MAX);
        assert!("10.0.0.0/8".parse::<Cidr<Ipv6Addr>>().is_err());
    }
}
