//! The differences between the two address families in one place, and their names for the kernel and in the API.

use std::fmt::{self, Debug, Display};
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use simple_dns::TYPE;
use simple_dns::rdata::{A, AAAA, RData};

/// An address of one family. What has a family as its parameter is IPv4's when it names none.
pub trait Address:
    Copy + Ord + Hash + Debug + Display + FromStr + Into<IpAddr> + Send + Sync + 'static
{
    /// Bits of an address.
    const BITS: u8;
    /// The family in rules.
    const WORD: &'static str;
    /// The type of its addresses in rules.
    const TYPE: &'static str;
    /// Addresses that mean each machine itself, in rules.
    const LOOPBACK: &'static str;
    /// The family's number in the kernel.
    const FAMILY: u8;
    /// Attributes of the connection tracker with the source and the destination of a packet.
    const TRACKED: (u16, u16);
    /// The type of DNS records with such addresses.
    const RECORD: TYPE;

    /// The address as a number.
    fn number(self) -> u128;
    /// The address with a number.
    fn of_number(number: u128) -> Self;
    /// The address in these bytes.
    fn of_bytes(bytes: &[u8]) -> Option<Self>;
    /// An address that may be of this family.
    fn of(address: IpAddr) -> Option<Self>;
    /// Its DNS record.
    fn record(self) -> RData<'static>;

    /// The address as part of a name.
    fn dashed(self) -> String {
        self.to_string().replace(['.', ':'], "-")
    }
}

impl Address for Ipv4Addr {
    const BITS: u8 = 32;
    const WORD: &'static str = "ip";
    const TYPE: &'static str = "ipv4_addr";
    const LOOPBACK: &'static str = "127.0.0.0/8";
    const FAMILY: u8 = nix::libc::AF_INET as u8;
    const TRACKED: (u16, u16) = (1, 2);
    const RECORD: TYPE = TYPE::A;

    fn number(self) -> u128 {
        u32::from(self).into()
    }

    fn of_number(number: u128) -> Self {
        Self::from(number as u32)
    }

    fn of_bytes(bytes: &[u8]) -> Option<Self> {
        <[u8; 4]>::try_from(bytes).ok().map(Self::from)
    }

    fn of(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }
    }

    fn record(self) -> RData<'static> {
        RData::A(A {
            address: self.into(),
        })
    }
}

impl Address for Ipv6Addr {
    const BITS: u8 = 128;
    const WORD: &'static str = "ip6";
    const TYPE: &'static str = "ipv6_addr";
    const LOOPBACK: &'static str = "::1";
    const FAMILY: u8 = nix::libc::AF_INET6 as u8;
    const TRACKED: (u16, u16) = (3, 4);
    const RECORD: TYPE = TYPE::AAAA;

    fn number(self) -> u128 {
        self.into()
    }

    fn of_number(number: u128) -> Self {
        Self::from(number)
    }

    fn of_bytes(bytes: &[u8]) -> Option<Self> {
        <[u8; 16]>::try_from(bytes).ok().map(Self::from)
    }

    fn of(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(address),
        }
    }

    fn record(self) -> RData<'static> {
        RData::AAAA(AAAA {
            address: self.into(),
        })
    }
}

/// A port at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct End<A = Ipv4Addr> {
    /// Address.
    pub ip: A,
    /// Port.
    pub port: u16,
}

impl<A: Address> Display for End<A> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(&SocketAddr::new(self.ip.into(), self.port), formatter)
    }
}
