//! Hands the sockets on which a node serves pods and their clients to the agent's next binary,
//! during an upgrade.
//!
//! A socket that stays open queues connections and datagrams while no agent runs, so clients wait
//! instead of being refused. The sockets pass through `exec` as with systemd's socket activation.
//! They belong to the process, so this state is global.
//!
//! The sockets of DNS and of the proxy are served by the traffic process. They are handed over too,
//! because the previous or the next binary may be of a release whose agent serves them itself.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use listenfd::ListenFd;
use nix::fcntl::{FcntlArg, fcntl};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long inherited sockets wait to be claimed after [`set_serving`].
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long open connections may delay a handover. New clients wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for a task that has just accepted a client to report that it is busy.
const ACCEPT_GRACE: Duration = Duration::from_millis(20);
/// The gap between the highest open descriptor and the first exported one. The exported numbers
/// must be consecutive, and other threads may open descriptors meanwhile.
const DESCRIPTOR_GAP: RawFd = 64;

#[derive(Default)]
struct State {
    inherited_listeners: Mutex<Vec<std::net::TcpListener>>,
    inherited_datagrams: Mutex<Vec<std::net::UdpSocket>>,
    /// Duplicates of the sockets in use.
    open: Mutex<BTreeMap<u64, OwnedFd>>,
    next_id: AtomicU64,
    is_serving: AtomicBool,
    is_draining: watch::Sender<bool>,
    /// Each [`Busy`] is a receiver.
    busy: watch::Sender<()>,
}

static STATE: LazyLock<State> = LazyLock::new(State::default);

/// Takes the sockets that the previous binary has passed on. Call this once, at the start of the
/// process.
pub fn inherit() {
    let mut passed = ListenFd::from_env();
    for idx in 0..passed.len() {
        if let Ok(Some(listener)) = passed.take_tcp_listener(idx) {
            STATE.inherited_listeners.lock().push(listener);
        } else if let Ok(Some(socket)) = passed.take_udp_socket(idx) {
            STATE.inherited_datagrams.lock().push(socket);
        }
    }
}

/// Takes the inherited listener whose address satisfies `is_wanted`, if there is one.
pub fn claim_listener(is_wanted: impl Fn(SocketAddr) -> bool) -> Option<TcpListener> {
    let mut inherited = STATE.inherited_listeners.lock();
    let idx = inherited.iter().position(|it| it.local_addr().is_ok_and(&is_wanted))?;
    let listener = inherited.swap_remove(idx);
    listener.set_nonblocking(true).ok()?;
    TcpListener::from_std(listener).ok()
}

/// Takes the inherited sockets that belong to the traffic process: UDP sockets, the listeners at
/// their addresses, and listeners at the wildcard address.
pub fn claim_traffic_sockets() -> Vec<OwnedFd> {
    let datagrams = std::mem::take(&mut *STATE.inherited_datagrams.lock());
    let addresses: Vec<SocketAddr> = datagrams.iter().flat_map(|it| it.local_addr()).collect();
    let is_wanted = |it: SocketAddr| it.ip().is_unspecified() || addresses.contains(&it);
    let mut listeners = STATE.inherited_listeners.lock();
    listeners
        .extract_if(.., |it| it.local_addr().is_ok_and(is_wanted))
        .map(OwnedFd::from)
        .chain(datagrams.into_iter().map(OwnedFd::from))
        .collect()
}

/// Records that the node's network is configured. Inherited sockets that nothing claims soon
/// afterwards are closed.
pub fn set_serving() {
    if !STATE.is_serving.swap(true, Ordering::Relaxed) {
        spawn(TaskKind::Network, async {
            sleep(CLAIM_TIMEOUT).await;
            STATE.inherited_listeners.lock().clear();
            STATE.inherited_datagrams.lock().clear();
        });
    }
}

/// Whether this process has configured the node's network.
pub fn is_serving() -> bool {
    STATE.is_serving.load(Ordering::Relaxed)
}

/// Whether this node listens at this port on the wildcard address.
pub fn listens_at(port: u16) -> bool {
    let is_wanted = |it: SocketAddr| it.ip().is_unspecified() && it.port() == port;
    let is_listener = |socket: &OwnedFd| {
        let duplicate = socket.try_clone().map(std::net::TcpListener::from);
        duplicate.and_then(|it| it.local_addr()).is_ok_and(is_wanted)
    };
    let is_inherited = |it: &std::net::TcpListener| it.local_addr().is_ok_and(is_wanted);
    let is_open = STATE.open.lock().values().any(is_listener);
    is_open || STATE.inherited_listeners.lock().iter().any(is_inherited)
}

/// A guard that keeps a socket open and includes it in a handover.
pub struct Registration(u64);

impl Registration {
    pub fn new(socket: &impl AsFd) -> Self {
        let id = STATE.next_id.fetch_add(1, Ordering::Relaxed);
        // Without a free descriptor, the next binary opens the port anew.
        if let Ok(duplicate) = socket.as_fd().try_clone_to_owned() {
            STATE.open.lock().insert(id, duplicate);
        }
        Self(id)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        STATE.open.lock().remove(&self.0);
    }
}

/// A guard that is held while a client is being served. [`drain`] waits until all are dropped.
pub struct Busy {
    _receiver: watch::Receiver<()>,
}

/// A listener that is part of a handover.
pub struct Listener {
    socket: TcpListener,
    _registration: Registration,
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        let _registration = Registration::new(&socket);
        Self { socket, _registration }
    }
}

impl Listener {
    /// Waits for the next client, or forever once a handover has begun, because the next binary
    /// serves new clients.
    pub async fn accept(&self) -> io::Result<(TcpStream, Busy)> {
        let mut is_draining = STATE.is_draining.subscribe();
        let draining = async move { drop(is_draining.wait_for(|it| *it).await) };
        tokio::select! {
            biased;
            () = draining => pending().await,
            client = self.socket.accept() => {
                Ok((client?.0, Busy { _receiver: STATE.busy.subscribe() }))
            }
        }
    }
}

/// Stops taking new clients, and lets the current ones finish.
pub async fn drain() {
    STATE.is_draining.send_replace(true);
    sleep(ACCEPT_GRACE).await;
    if timeout(DRAIN_TIMEOUT, STATE.busy.closed()).await.is_err() {
        tracing::info!("closing the connections that are still open");
    }
}

/// Holds the node's sockets open while the agent stops.
pub struct Sockets(Vec<OwnedFd>);

impl Sockets {
    /// The sockets that are in use, or inherited and not claimed yet.
    pub fn hold() -> Self {
        let open = STATE.open.lock();
        let listeners = STATE.inherited_listeners.lock();
        let datagrams = STATE.inherited_datagrams.lock();
        let all = (open.values().map(AsFd::as_fd))
            .chain(listeners.iter().map(AsFd::as_fd))
            .chain(datagrams.iter().map(AsFd::as_fd));
        Self(all.filter_map(|it| it.try_clone_to_owned().ok()).collect())
    }

    /// Lets the sockets survive `exec`, which must follow. Returns the environment with which
    /// [`inherit`] finds them.
    pub fn export(&self) -> io::Result<[(&'static str, String); 2]> {
        let descriptors = std::fs::read_dir("/proc/self/fd")?.flatten();
        let numbers = descriptors.filter_map(|it| it.file_name().to_str()?.parse::<RawFd>().ok());
        let first = numbers.max().unwrap_or_default() + DESCRIPTOR_GAP;
        let mut exported = Vec::new();
        for (socket, wanted) in self.0.iter().zip(first..) {
            let duplicate = fcntl(socket, FcntlArg::F_DUPFD(wanted));
            exported.extend(duplicate);
            if duplicate != Ok(wanted) {
                // If the duplicates stayed open, they would keep the next binary from binding their
                // ports.
                for descriptor in exported {
                    let _ = nix::unistd::close(descriptor);
                }
                return Err(io::Error::other("there are no free file descriptors"));
            }
        }
        Ok([("LISTEN_FDS", self.0.len().to_string()), ("LISTEN_FDS_FIRST_FD", first.to_string())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn held_socket_queues_clients_after_its_listener_is_gone() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let listener = Listener::from(socket);
        let Sockets(held) = Sockets::hold();
        drop(listener);
        let client = TcpStream::connect(address).await.unwrap();

        let held = held.into_iter().map(std::net::TcpListener::from);
        STATE
            .inherited_listeners
            .lock()
            .extend(held.filter(|it| it.local_addr().unwrap() == address));
        let claimed = claim_listener(|it| it == address).unwrap();
        let (_, peer) = claimed.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        assert!(claim_listener(|it| it == address).is_none());
    }

    #[test]
    fn traffic_process_gets_the_sockets_of_dns_and_of_the_proxy() {
        let bind = |address: &str| std::net::TcpListener::bind(address).unwrap();
        let [dns, proxy, health_check] = ["127.0.0.7:0", "0.0.0.0:0", "127.0.0.7:0"].map(bind);
        let [dns_at, proxy_at] = [&dns, &proxy].map(|it| it.local_addr().unwrap());
        STATE.inherited_datagrams.lock().push(std::net::UdpSocket::bind(dns_at).unwrap());
        STATE.inherited_listeners.lock().extend([dns, proxy, health_check]);
        let claimed: Vec<SocketAddr> = claim_traffic_sockets()
            .into_iter()
            .map(|it| std::net::TcpListener::from(it).local_addr().unwrap())
            .collect();
        assert_eq!(claimed, [dns_at, proxy_at, dns_at]);
    }
}
