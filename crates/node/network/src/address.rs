//! Abstracts over IPv4 and IPv6, including the names that the kernel and the API use for each
//! family.

use std::fmt::{self, Debug, Display};
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

/// An IP address of one family. Types that are generic over the family default to IPv4.
pub trait Address:
    Copy + Ord + Hash + Debug + Display + FromStr + Into<IpAddr> + Send + Sync + 'static
{
    const BITS: u8;
    /// The family's keyword in nftables.
    const NFT_FAMILY: &'static str;
    /// The nftables type of its addresses.
    const TYPE: &'static str;
    /// The loopback range, in nftables syntax.
    const LOOPBACK: &'static str;
    /// The kernel's `AF_*` number.
    const FAMILY: u8;
    /// The conntrack attribute types of the source and destination addresses.
    const TRACKED: (u16, u16);

    fn number(self) -> u128;
    fn from_number(number: u128) -> Self;
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
    /// `None` if the address is of the other family.
    fn from_ip(address: IpAddr) -> Option<Self>;

    /// The address with dashes, for use in chain names.
    fn dashed(self) -> String {
        self.to_string().replace(['.', ':'], "-")
    }
}

impl Address for Ipv4Addr {
    const BITS: u8 = 32;
    const NFT_FAMILY: &'static str = "ip";
    const TYPE: &'static str = "ipv4_addr";
    const LOOPBACK: &'static str = "127.0.0.0/8";
    const FAMILY: u8 = nix::libc::AF_INET as u8;
    const TRACKED: (u16, u16) = (1, 2);

    fn number(self) -> u128 {
        u32::from(self).into()
    }

    fn from_number(number: u128) -> Self {
        Self::from(number as u32)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        <[u8; 4]>::try_from(bytes).ok().map(Self::from)
    }

    fn from_ip(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }
    }
}

impl Address for Ipv6Addr {
    const BITS: u8 = 128;
    const NFT_FAMILY: &'static str = "ip6";
    const TYPE: &'static str = "ipv6_addr";
    const LOOPBACK: &'static str = "::1";
    const FAMILY: u8 = nix::libc::AF_INET6 as u8;
    const TRACKED: (u16, u16) = (3, 4);

    fn number(self) -> u128 {
        self.into()
    }

    fn from_number(number: u128) -> Self {
        Self::from(number)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        <[u8; 16]>::try_from(bytes).ok().map(Self::from)
    }

    fn from_ip(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(address),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SocketAddress<A = Ipv4Addr> {
    pub ip: A,
    pub port: u16,
}

impl<A: Address> Display for SocketAddress<A> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(&SocketAddr::new(self.ip.into(), self.port), formatter)
    }
}
