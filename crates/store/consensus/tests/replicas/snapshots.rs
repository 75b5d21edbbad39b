//! Transfers of encrypted snapshots over connections that break.

use std::net::SocketAddr;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_consensus::Retention;
use kontiki_replication::{Lane, Member};
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{Cluster, TIMEOUT, create_with_size};

/// The bytes after which the proxy breaks a connection. This exceeds the 4 MiB that the receiver
/// may have buffered, and loses when the connection breaks.
const CONNECTION_BYTES: u64 = 6 << 20;
const OBJECT_BYTES: usize = 256 << 10;
/// Encrypted objects do not compress, so the snapshot is twice as large as `CONNECTION_BYTES`.
const N_OBJECTS: usize = 48;

/// Starts a proxy to `target` that breaks each connection after `CONNECTION_BYTES`.
async fn start_breaking_proxy(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    spawn(TaskKind::Listener, async move {
        while let Ok((client, _)) = listener.accept().await {
            spawn(TaskKind::Connection, forward(client, target));
        }
    });
    address
}

async fn forward(mut client: TcpStream, target: SocketAddr) {
    let Ok(mut server) = TcpStream::connect(target).await else { return };
    let (from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let mut from_client = from_client.take(CONNECTION_BYTES);
    tokio::select! {
        _ = copy(&mut from_client, &mut to_server) => {}
        _ = copy(&mut from_server, &mut to_client) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_arrives_although_no_connection_can_carry_all_of_it() {
    let mut cluster = Cluster::with(1, Retention { snapshot_entries: 20, keep_entries: 5 }).await;
    for n in 0..N_OBJECTS {
        let create = create_with_size(&format!("c{n}"), OBJECT_BYTES);
        cluster.get(1).propose(create, Lane::User).await.unwrap();
    }
    cluster.purge_log(1).await;

    cluster.launch(2).await;
    let proxy = start_breaking_proxy(cluster.get(2).peer_address().unwrap()).await;
    let member = Member { peer_endpoint: proxy.to_string(), ..cluster.member(2) };
    let added = tokio::time::timeout(TIMEOUT, cluster.get(1).add_learner(member)).await;
    added.expect("the learner did not catch up").unwrap();
    cluster.assert_equal().await;
    cluster.wait_for_snapshot(2, N_OBJECTS as u64).await;
}
