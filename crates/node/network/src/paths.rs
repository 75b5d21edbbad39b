//! Decides how the pods of two nodes reach each other.
//!
//! Each node announces the backend that it asks for and the tunnels that its kernel supports. The
//! choice is a symmetric function of the two announcements, so both ends of a pair agree without
//! talking to each other.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

/// Linux's default port, from before the official one was assigned. Firewall rules of clouds for
/// pod networks usually allow it.
pub(crate) const VXLAN_PORT: u16 = 8472;
/// VXLAN IDs have 24 bits.
const MAX_VXLAN_ID: u32 = 0xff_ffff;

/// How a node wants to be connected to nodes on other machines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// Direct routes on the same link, and VXLAN across routers.
    Routes,
    /// Works where the network forwards only the machines' own addresses, as in clouds.
    #[default]
    Vxlan,
    /// Encrypts everything, and never falls back to another backend.
    WireGuard,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown backend {0:?}: expected routes, vxlan or wireguard")]
pub struct UnknownBackend(String);

impl FromStr for Backend {
    type Err = UnknownBackend;

    fn from_str(text: &str) -> Result<Self, UnknownBackend> {
        match text {
            "routes" => Ok(Self::Routes),
            "vxlan" => Ok(Self::Vxlan),
            "wireguard" => Ok(Self::WireGuard),
            _ => Err(UnknownBackend(text.to_owned())),
        }
    }
}

/// What a node publishes about its end of the pod network. Unknown fields are ignored, so that
/// later versions can add some.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Announcement {
    pub backend: Backend,
    /// Absent if the kernel has no VXLAN.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vxlan: Option<VxlanEnd>,
    /// Absent if the kernel has no WireGuard. Nodes with other backends publish their key too, so
    /// that a cluster can change to WireGuard node by node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wireguard: Option<WireGuardEnd>,
}

impl FromStr for Announcement {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, serde_json::Error> {
        let announcement: Self = serde_json::from_str(text)?;
        match announcement.vxlan {
            Some(VxlanEnd { id }) if !(1..=MAX_VXLAN_ID).contains(&id) => {
                Err(serde::de::Error::custom(format!("{id} is not a VXLAN ID")))
            }
            _ => Ok(announcement),
        }
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VxlanEnd {
    /// The ID with which the node receives. It is the cluster's, unless another node on the machine
    /// has taken that.
    pub id: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WireGuardEnd {
    pub public_key: PublicKey,
    pub port: u16,
}

/// A Curve25519 key, written in base64 as by `wg`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a public key must be 32 bytes in base64")]
pub struct InvalidKey;

impl TryFrom<String> for PublicKey {
    type Error = InvalidKey;

    fn try_from(text: String) -> Result<Self, InvalidKey> {
        let bytes = BASE64.decode(text).map_err(|_| InvalidKey)?;
        bytes.try_into().map(Self).map_err(|_| InvalidKey)
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        BASE64.encode(key.0)
    }
}

/// How packets travel to the pods of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// The node is on this machine.
    Local,
    Route,
    Vxlan,
    WireGuard {
        /// The other node's port.
        port: u16,
    },
    /// The node's pods have an `unreachable` route.
    Blocked(Obstacle),
}

impl Path {
    /// The port of the other node that firewalls must allow.
    pub fn udp_port(self) -> Option<u16> {
        match self {
            Self::Vxlan => Some(VXLAN_PORT),
            Self::WireGuard { port } => Some(port),
            Self::Local | Self::Route | Self::Blocked(_) => None,
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => formatter.write_str("this machine"),
            Self::Route => formatter.write_str("a direct route"),
            Self::Vxlan => write!(formatter, "VXLAN (UDP port {VXLAN_PORT})"),
            Self::WireGuard { port } => write!(formatter, "WireGuard (UDP port {port})"),
            Self::Blocked(obstacle) => write!(formatter, "no path: {obstacle}"),
        }
    }
}

/// Why there is no path to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "WireGuard is required, but the kernel of this node does not have it. Install the \
         WireGuard module, and restart the agent."
    )]
    NoWireGuardHere,
    #[error(
        "WireGuard is required, but the kernel of the other node does not have it. Install the \
         WireGuard module on that node, and restart its agent."
    )]
    NoWireGuardThere,
    #[error(
        "WireGuard is required, but the other node has published no key. Upgrade that node's agent \
         and all control-plane replicas."
    )]
    NoKey,
    #[error(
        "the nodes are not on the same link, and the kernel of one of them has no VXLAN. Install \
         the vxlan module on that node, and restart its agent."
    )]
    NoVxlan,
    #[error(
        "the nodes are not on the same link, and the other node's agent is too old to tunnel IPv6. \
         Upgrade that agent."
    )]
    NoIpv6Tunnel,
    #[error("the tunnel could not be set up. See the agent's log for the cause.")]
    TunnelFailed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tunnel {
    Vxlan(VxlanEnd),
    WireGuard(WireGuardEnd),
}

/// The paths to try for a node on another machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Choice {
    /// Whether a direct route is used if the node is on the same link.
    pub prefers_route: bool,
    /// The far end of the tunnel that is used otherwise.
    pub tunnel: Result<Tunnel, Obstacle>,
}

/// Chooses the path to a peer. The stricter of the two nodes' backends wins. A peer without an
/// announcement runs an older agent, which uses direct routes on the same link, and VXLAN with
/// `cluster_end` across routers.
pub(crate) fn choose(
    own: &Announcement,
    peer: Option<&Announcement>,
    cluster_end: VxlanEnd,
) -> Choice {
    let backend = own.backend.max(peer.map_or(Backend::Routes, |it| it.backend));
    if backend == Backend::WireGuard {
        let tunnel = match (own.wireguard, peer.map(|it| it.wireguard)) {
            (None, _) => Err(Obstacle::NoWireGuardHere),
            (_, None) => Err(Obstacle::NoKey),
            (_, Some(None)) => Err(Obstacle::NoWireGuardThere),
            (Some(_), Some(Some(end))) => Ok(Tunnel::WireGuard(end)),
        };
        return Choice { prefers_route: false, tunnel };
    }
    let far_end = own.vxlan.and(peer.map_or(Some(cluster_end), |it| it.vxlan));
    Choice {
        prefers_route: backend == Backend::Routes || peer.is_none() || far_end.is_none(),
        tunnel: far_end.map(Tunnel::Vxlan).ok_or(Obstacle::NoVxlan),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: VxlanEnd = VxlanEnd { id: 7 };
    const KEY: WireGuardEnd = WireGuardEnd { public_key: PublicKey([1; 32]), port: 8473 };

    fn node(backend: Backend, has_vxlan: bool, has_wireguard: bool) -> Announcement {
        Announcement {
            backend,
            vxlan: has_vxlan.then_some(CLUSTER),
            wireguard: has_wireguard.then_some(KEY),
        }
    }

    fn all_nodes() -> Vec<Announcement> {
        let kernels = [(true, true), (true, false), (false, true), (false, false)];
        let backends = [Backend::Routes, Backend::Vxlan, Backend::WireGuard];
        let of = |backend| kernels.map(|(vxlan, wireguard)| node(backend, vxlan, wireguard));
        backends.into_iter().flat_map(of).collect()
    }

    #[test]
    fn both_ends_of_every_pair_agree() {
        for first in all_nodes() {
            for second in all_nodes() {
                let there = choose(&first, Some(&second), CLUSTER);
                let back = choose(&second, Some(&first), CLUSTER);
                assert_eq!(there.prefers_route, back.prefers_route, "{first} {second}");
                assert_eq!(there.tunnel.ok(), back.tunnel.ok(), "{first} {second}");
            }
        }
    }

    #[test]
    fn wireguard_never_falls_back_to_clear_text() {
        for own in all_nodes() {
            for peer in all_nodes().into_iter().map(Some).chain([None]) {
                let wants = |it: &Announcement| it.backend == Backend::WireGuard;
                let choice = choose(&own, peer.as_ref(), CLUSTER);
                let is_clear = choice.prefers_route || choice.tunnel == Ok(Tunnel::Vxlan(CLUSTER));
                let is_required = wants(&own) || peer.as_ref().is_some_and(wants);
                assert_eq!(is_clear, !is_required, "{own} {peer:?}");
            }
        }
    }

    #[test]
    fn vxlan_is_used_on_one_link_only_if_both_ends_know_and_have_it() {
        let default = node(Backend::default(), true, false);
        let routes = node(Backend::Routes, true, false);
        let without = node(Backend::Vxlan, false, false);
        let vxlan = Ok(Tunnel::Vxlan(CLUSTER));
        for (own, peer, prefers_route, tunnel) in [
            (default, Some(default), false, vxlan),
            (default, Some(routes), false, vxlan),
            (routes, Some(routes), true, vxlan),
            (default, None, true, vxlan),
            (default, Some(without), true, Err(Obstacle::NoVxlan)),
        ] {
            let expected = Choice { prefers_route, tunnel };
            assert_eq!(choose(&own, peer.as_ref(), CLUSTER), expected, "{peer:?}");
        }
    }

    #[test]
    fn announcements_keep_their_format_and_invalid_ones_are_refused() {
        let text = r#"{"backend":"wireguard","vxlan":{"id":7},"wireguard":{"publicKey":"AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=","port":8473}}"#;
        let announcement = node(Backend::WireGuard, true, true);
        assert_eq!(announcement.to_string(), text);
        assert_eq!(text.parse::<Announcement>().unwrap(), announcement);
        let later = r#"{"backend":"routes","geneve":{}}"#.parse::<Announcement>();
        assert_eq!(later.unwrap(), node(Backend::Routes, false, false));
        for wrong in [
            "",
            r#"{"backend":"ipip"}"#,
            r#"{"backend":"vxlan","vxlan":{"id":16777216}}"#,
            r#"{"backend":"vxlan","wireguard":{"publicKey":"AQ==","port":1}}"#,
        ] {
            assert!(wrong.parse::<Announcement>().is_err(), "{wrong}");
        }
    }
}
