//! Shares the client addresses of the virtual IP with the other replicas. If the holder of the
//! virtual IP fails, the next holder uses them to reset the clients' connections.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_consensus::Consensus;
use kontiki_replication::{Codec, PeerMethod};
use kontiki_rest::OpenConnections;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::neighbours::PROBE_TIME;

/// Passes the addresses of the clients to another replica. It has no response.
const SHARE: PeerMethod<Vec<SocketAddr>, ()> =
    PeerMethod::new("virtual-ip-clients", Codec::JSON, Codec::EMPTY);
/// The maximum number of connections that are shared. A connection that was not shared, for example
/// because it was opened just before the holder failed, ends when the client's keep-alive fails.
const MAX_CLIENTS: usize = 4096;
/// How often the holder looks for changes.
const PERIOD: Duration = Duration::from_millis(200);
/// How often an unchanged list is sent again, for replicas that have missed it or restarted.
const REPEAT_PERIOD: Duration = Duration::from_millis(600);
// A replica that has just started must receive the list before it can become the holder.
const _: () = assert!(REPEAT_PERIOD.as_millis() + PERIOD.as_millis() < PROBE_TIME.as_millis());
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The list that the holder has sent last.
#[derive(Default)]
pub struct HolderClients(Mutex<Vec<SocketAddr>>);

impl HolderClients {
    /// Lets the other replicas send their lists.
    pub fn register(consensus: &Consensus) -> Arc<Self> {
        let clients = Arc::new(Self::default());
        SHARE.serve_streaming(consensus, clients.clone(), |clients, list| async move {
            clients.set(list);
            Ok(Vec::new())
        });
        clients
    }

    fn set(&self, clients: Vec<SocketAddr>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = clients;
    }

    pub fn take(&self) -> Vec<SocketAddr> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Keeps the other replicas informed of the clients of an address, until `released` is sent or
/// dropped.
pub async fn announce(
    consensus: Consensus,
    connections: OpenConnections,
    address: SocketAddrV4,
    released: oneshot::Receiver<()>,
) {
    let list = || connections.clients_of(address.into(), MAX_CLIENTS);
    publish(list, |clients| send_to_others(&consensus, clients), released).await;
}

/// Sends the list whenever it changes, and at least every `REPEAT_PERIOD`. Sends it once more after
/// the address is released, because the next holder may have only just started.
async fn publish(
    list: impl Fn() -> Vec<SocketAddr>,
    send: impl Fn(Vec<SocketAddr>),
    mut released: oneshot::Receiver<()>,
) {
    let mut sent = Vec::new();
    let mut repeat_at = Instant::now();
    let mut is_released = false;
    loop {
        let clients = list();
        let now = Instant::now();
        if clients != sent || now >= repeat_at || is_released {
            send(clients.clone());
            sent = clients;
            repeat_at = now + REPEAT_PERIOD;
        }
        if is_released {
            return;
        }
        is_released = timeout(PERIOD, &mut released).await.is_ok();
    }
}

/// Sends the list to all other replicas in the background, so that a replica that is down does not
/// delay the next list.
fn send_to_others(consensus: &Consensus, clients: Vec<SocketAddr>) {
    let consensus = consensus.clone();
    spawn(TaskKind::Housekeeping, async move {
        let others = consensus.members().into_iter().filter(|it| it.id != consensus.id());
        let calls = others.map(|it| SHARE.call_streaming(&consensus, it.id, &clients));
        let _ = timeout(CALL_TIMEOUT, join_all(calls)).await;
    });
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    use super::*;

    fn clients() -> Vec<SocketAddr> {
        vec!["10.0.0.7:1000".parse().unwrap()]
    }

    /// Starts a holder with unchanging clients. Dropping the sender releases the address.
    fn start_holder(peer: Arc<HolderClients>) -> (oneshot::Sender<()>, JoinHandle<()>) {
        let (release, released) = oneshot::channel();
        let send = move |clients| peer.set(clients);
        (release, spawn(TaskKind::Housekeeping, publish(clients, send, released)))
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_replica_has_the_list_before_it_can_hold_the_address() {
        let peer = Arc::new(HolderClients::default());
        let _holder = start_holder(peer.clone());
        for uptime_ms in (0..2000).step_by(50) {
            sleep(Duration::from_millis(uptime_ms)).await;
            let _lost_in_restart = peer.take();
            sleep(PROBE_TIME).await;
            assert_eq!(peer.take(), clients(), "restarted after {uptime_ms} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn list_is_sent_once_more_when_the_address_is_released() {
        let peer = Arc::new(HolderClients::default());
        let (release, holder) = start_holder(peer.clone());
        sleep(PERIOD / 2).await;
        assert_eq!(peer.take(), clients());
        drop(release);
        holder.await.unwrap();
        assert_eq!(peer.take(), clients());
    }
}
