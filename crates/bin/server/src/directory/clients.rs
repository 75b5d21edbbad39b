//! The holder of the virtual IP tells the other replicas who is connected to it, so that its
//! successor can reset these connections.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _};
use kontiki_consensus::Consensus;
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use kontiki_rest::OpenConnections;
use tokio::time::{Instant, sleep_until, timeout};

/// The name of the call.
const METHOD: &str = "virtual-ip-clients";
/// Maximum number of connections that are shared. Others, and those opened just before the holder
/// failed, are closed by their clients' keep-alives.
const MAX_CLIENTS: usize = 4096;
/// How often the holder looks for changes.
const PERIOD: Duration = Duration::from_millis(200);
/// How often an unchanged list is sent again, for replicas that have missed it or restarted.
const REPEAT_PERIOD: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The list that the holder has sent last.
#[derive(Default)]
pub struct HolderClients(Mutex<Vec<SocketAddr>>);

impl HolderClients {
    /// Lets the other replicas send their lists.
    pub fn register(consensus: &Consensus) -> Arc<Self> {
        let clients = Arc::new(Self::default());
        consensus.handle_calls(METHOD, clients.clone());
        clients
    }

    pub fn take(&self) -> Vec<SocketAddr> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl CallHandler for HolderClients {
    fn call(
        &self,
        _: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let response = serde_json::from_slice(&payload)
            .map(|clients| *self.0.lock().unwrap_or_else(PoisonError::into_inner) = clients)
            .map(|()| futures::stream::empty().boxed())
            .map_err(|error| CallError::Refused(error.to_string()));
        std::future::ready(response).boxed()
    }
}

/// Keeps the other replicas informed of the clients of an address, until aborted.
pub async fn announce(consensus: Consensus, connections: OpenConnections, address: SocketAddrV4) {
    let (mut sent, mut repeat_at) = (Vec::new(), Instant::now());
    loop {
        let started = Instant::now();
        let clients = connections.clients_of(address.into(), MAX_CLIENTS);
        if clients != sent || started >= repeat_at {
            send(&consensus, &clients).await;
            (sent, repeat_at) = (clients, started + REPEAT_PERIOD);
        }
        sleep_until(started + PERIOD).await;
    }
}

/// Sends the clients of an address that this replica has just released. The successor may have
/// started since the last list was sent.
pub async fn announce_last(
    consensus: Consensus,
    connections: OpenConnections,
    address: SocketAddrV4,
) {
    send(&consensus, &connections.clients_of(address.into(), MAX_CLIENTS)).await;
}

async fn send(consensus: &Consensus, clients: &[SocketAddr]) {
    let payload = Bytes::from(serde_json::to_vec(clients).unwrap_or_default());
    let others = consensus.members().into_iter().filter(|it| it.id != consensus.id());
    let calls = others.map(|it| consensus.call(it.id, METHOD, payload.clone()));
    let _ = timeout(CALL_TIMEOUT, join_all(calls)).await;
}
