//! Probes the pod network between this node and another one, and finds out where it is broken.
//!
//! Each node connects an empty network namespace like a pod, at the last address of its pod CIDR.
//! ICMP echoes between two such namespaces take the path of pods' packets, including both
//! firewalls' forwarding rules. The kernel answers them, so no port is open. If they get lost,
//! echoes over shorter parts of the path show which part is to blame:
//!
//! ```text
//!  namespace ─▶ bridge ─▶ tunnel or route ─▶ bridge ─▶ namespace
//!                 node's address ─────▶ node's address
//! ```

mod detour;
mod echo;
mod neighbours;

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc;

use futures::future::join_all;
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{getsockopt, sockopt};
use tokio::sync::oneshot;

use self::echo::EchoSocket;
pub use self::neighbours::{Pinger, bridge_address, forget_unanswered_flows};
use super::kernel;
use crate::ipam::Ipam;
use crate::{Cidr, PodAttachment, PodNetwork, Result};

/// Stands in for a pod's uid, from which the name of the link is derived.
const UID: &str = "network-probe";
const SMALL_BYTES: u16 = 64;
/// The sizes that are tried when full-size packets are lost: common MTUs, with and without a
/// tunnel's overhead.
const FALLBACK_BYTES: [u16; 10] = [1500, 1450, 1420, 1400, 1380, 1350, 1320, 1280, 1200, 576];

/// Why packets do not reach the pods of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Small packets arrive, but large ones are lost without an ICMP error.
    Mtu {
        lost_bytes: u16,
        /// The largest of some common sizes that arrives.
        passing_bytes: Option<u16>,
    },
    /// This machine reaches the other node's bridge, but does not forward its pods' packets there.
    LocalForwarding,
    /// Pods reach the other node's bridge, but not its pods. A node whose agent has stopped looks
    /// the same.
    RemoteForwarding,
    /// A route that is not Kontiki's takes the packets.
    Detour { interface: String },
    /// Nothing reaches the other node's bridge. A machine that is down looks the same, except that
    /// it does not answer.
    Blocked {
        /// Whether the machine answers at the node's address.
        node_answers: bool,
    },
}

/// The address at which a node with this pod CIDR answers probes. It is never given to a pod.
pub fn address(pod_cidr: Cidr) -> Ipv4Addr {
    pod_cidr.nth(pod_cidr.size().saturating_sub(2)).unwrap_or_else(|| pod_cidr.network())
}

/// The namespace that sends and answers a node's probes. The kernel removes it and its link when
/// this is dropped, or when the process ends.
pub struct Prober {
    pod_cidr: Cidr,
    namespace: Namespace,
    echoes: EchoSocket,
}

struct Namespace {
    /// The id of the thread that keeps the namespace alive.
    thread_id: u32,
    /// A socket for asking the kernel for a path's MTU. It never sends.
    paths: UdpSocket,
    /// The thread ends when this is dropped.
    _alive: mpsc::Sender<()>,
}

impl Prober {
    /// Creates the namespace, which is not connected yet.
    pub async fn new(pod_cidr: Cidr) -> Result<Self> {
        let failed = |error: &dyn std::fmt::Display| kernel("create the probes' namespace", error);
        let (created, creation) = oneshot::channel();
        let (_alive, dropped) = mpsc::channel();
        let enter = move || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let namespace = Namespace {
                thread_id: nix::unistd::gettid().as_raw().cast_unsigned(),
                paths: UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
                _alive,
            };
            std::io::Result::Ok((namespace, echo::open(Ipv4Addr::UNSPECIFIED)?))
        };
        let thread = std::thread::Builder::new().name(UID.into()).spawn(move || {
            drop(created.send(enter()));
            // Nothing is ever sent, so this returns when the sender is dropped.
            let _ = dropped.recv();
        });
        thread.map_err(|error| failed(&error))?;
        let entered = creation.await.map_err(|error| failed(&error))?;
        let (namespace, socket) = entered.map_err(|error| failed(&error))?;
        Ok(Self {
            pod_cidr,
            namespace,
            echoes: EchoSocket::new(socket).map_err(|error| failed(&error))?,
        })
    }

    pub fn pod_cidr(&self) -> Cidr {
        self.pod_cidr
    }

    /// Connects the namespace like a pod, or repairs its link.
    pub async fn attach(&self, network: &dyn PodNetwork) -> Result<()> {
        let attachment = PodAttachment {
            pod_uid: UID.to_owned(),
            pid: self.namespace.thread_id,
            address: Some(address(self.pod_cidr)),
            ..PodAttachment::default()
        };
        network.attach(&attachment).await.map(drop)
    }

    /// Removes the namespace, and makes the network forget it.
    pub fn detach(self, network: &dyn PodNetwork) {
        network.release(UID);
    }

    /// Probes peers, each given by its pod CIDR and its address. Returns the fault of each, or
    /// `None` if its pods are reachable. This takes a few seconds at most, however many peers there
    /// are.
    pub async fn probe(&self, peers: &[(Cidr, Ipv4Addr)]) -> Result<Vec<Option<Fault>>> {
        let targets: Vec<Ipv4Addr> = peers.iter().map(|(pods, _)| address(*pods)).collect();
        let small = self.echoes.ping(&targets, |_| SMALL_BYTES).await;
        let reached: Vec<Ipv4Addr> = targets
            .iter()
            .zip(&small)
            .filter(|(_, is_ok)| **is_ok)
            .map(|(target, _)| *target)
            .collect();
        // The size is looked up for each attempt: a path that reports a smaller MTU works, because
        // senders adapt.
        let mut large = self.echoes.ping(&reached, |to| self.path_mtu(to)).await.into_iter();
        let diagnoses = peers.iter().zip(small).map(|(&(pods, node), is_reached)| {
            let is_healthy = is_reached && large.next() == Some(true);
            async move {
                if is_healthy {
                    Ok(None)
                } else if is_reached {
                    Ok(Some(self.measure(address(pods)).await))
                } else {
                    self.locate(pods, node).await.map(Some)
                }
            }
        });
        join_all(diagnoses).await.into_iter().collect()
    }

    fn path_mtu(&self, to: Ipv4Addr) -> u16 {
        let paths = &self.namespace.paths;
        // Any port will do: connecting a datagram socket only looks up the route.
        let connected = paths.connect((to, 9)).ok();
        let mtu = connected.and_then(|()| getsockopt(paths, sockopt::IpMtu).ok());
        mtu.map_or(SMALL_BYTES, |mtu| u16::try_from(mtu).unwrap_or(u16::MAX))
    }

    /// Finds a packet size that reaches `to`, after full-size packets have been lost.
    async fn measure(&self, to: Ipv4Addr) -> Fault {
        let lost_bytes = self.path_mtu(to);
        let sizes = FALLBACK_BYTES.into_iter().filter(|size| *size < lost_bytes);
        let passes = |size| async move { self.echoes.reaches(to, size).await.then_some(size) };
        let passing = join_all(sizes.map(passes)).await;
        Fault::Mtu { lost_bytes, passing_bytes: passing.into_iter().flatten().max() }
    }

    /// Finds the part of the path to a peer's pods on which small packets are lost.
    async fn locate(&self, pods: Cidr, node: Ipv4Addr) -> Result<Fault> {
        let on_machine = |source| {
            let socket = echo::open(source).and_then(EchoSocket::new);
            socket.map_err(|error| kernel("open an ICMP socket", &error))
        };
        let from_bridge = on_machine(Ipam::gateway(self.pod_cidr))?;
        let from_node = on_machine(Ipv4Addr::UNSPECIFIED)?;
        let bridge = Ipam::gateway(pods);
        let (pod_to_bridge, bridge_to_bridge, node_answers) = futures::join!(
            self.echoes.reaches(bridge, SMALL_BYTES),
            from_bridge.reaches(bridge, SMALL_BYTES),
            from_node.reaches(node, SMALL_BYTES),
        );
        Ok(if pod_to_bridge {
            Fault::RemoteForwarding
        } else if bridge_to_bridge {
            Fault::LocalForwarding
        } else if let Some(interface) = detour::find(address(pods), node).await {
            Fault::Detour { interface }
        } else {
            Fault::Blocked { node_answers }
        })
    }
}
