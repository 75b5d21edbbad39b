//! Connects to ports of a pod: on its loopback interface for port-forward, and on its address for
//! the proxy subresource.

use std::net::IpAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_base::status::Reason;
use kontiki_proto::node::tunnel_response::Message;
use kontiki_proto::node::{PodDialRequest, PortForwardRequest};
use kontiki_runtime::labels;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::outbound::Outbound;
use super::{Failure, INPUT_TIMEOUT, Inbound, StreamServer, containers};

/// The timeout of upstream's dialer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Input up to this size fits into the pod's receive buffer, even if the pod does not read it.
const RECEIVE_BUFFER_BYTES: usize = 32 << 10;
/// How much output of a pod is read and discarded after the client has disconnected.
const MAX_DISCARDED_BYTES: u64 = 64 << 20;

pub(super) async fn forward(
    server: &StreamServer,
    request: &PortForwardRequest,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let port = port(request.port)?;
    let sandbox = containers::running(server, &request.pod_uid, labels::PAUSE).await?;
    let stream = server.pod_network.dial_within(sandbox.pid, port).await.map_err(|error| {
        let uid = &request.pod_uid;
        let reason = format!(
            "failed to execute portforward in network namespace of pod {uid}: \
             failed to connect to localhost:{port} inside namespace: {error}"
        );
        Failure::new(Reason::InternalError, reason)
    })?;
    let (read, write) = stream.into_split();
    copy_streams(read, write, inbound, outbound).await
}

pub(super) async fn dial(
    cache: &ObjectCache,
    request: &PodDialRequest,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let port = port(request.port)?;
    let address = address(cache, &request.pod_uid)?;
    let failed = |reason: String| {
        Failure::new(Reason::ServiceUnavailable, format!("dial tcp {address}:{port}: {reason}"))
    };
    let stream = tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect((address, port)))
        .await
        .map_err(|_| failed("i/o timeout".into()))?
        .map_err(|error| failed(format!("connect: {error}")))?;
    // Do not delay small requests.
    let _ = stream.set_nodelay(true);
    let (read, write) = stream.into_split();
    copy_streams(read, write, inbound, outbound).await
}

fn port(port: u32) -> Result<u16, Failure> {
    u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| {
        Failure::new(Reason::BadRequest, format!("invalid port {port}: expected 1 to 65535"))
    })
}

/// The address of a pod, according to its status. Users may be able to write a status, so addresses
/// that only this machine can reach, such as loopback, are refused.
fn address(cache: &ObjectCache, pod_uid: &str) -> Result<IpAddr, Failure> {
    let pods = cache.pods();
    let status = pods.get(pod_uid).and_then(|pod| pod.status.as_ref());
    let address = status.and_then(|status| status.pod_ip.as_deref());
    let address: Option<IpAddr> = address.and_then(|address| address.parse().ok());
    let address = address
        .ok_or_else(|| Failure::new(Reason::ServiceUnavailable, "the pod has no IP address"))?;
    if is_refused(address) {
        return Err(Failure::new(Reason::BadRequest, "address not allowed"));
    }
    Ok(address)
}

/// Whether the proxy must not connect to this address (the opposite of upstream's `IsProxyableIP`).
fn is_refused(address: IpAddr) -> bool {
    let is_link_local = match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let address = address.to_canonical();
    is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast()
}

/// Copies bytes in both directions until the client disconnects. Either side may close its
/// direction first.
pub(super) async fn copy_streams(
    mut read: impl AsyncRead + Unpin,
    write: impl AsyncWrite + Unpin,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    if outbound.ready().await.is_err() {
        return Ok(());
    }
    let reading = async {
        let ended = read_all(&mut read, outbound).await;
        outbound.end(ended.map_err(|it| Failure::new(Reason::InternalError, it.to_string()))).await;
        std::future::pending().await
    };
    let n_written = tokio::select! {
        never = reading => never,
        n_written = write_all(write, inbound) => n_written,
    };
    // Keep the socket open while some input may still be in transit. If the pod wrote to a closed
    // socket, the kernel would discard the input that it has not yet delivered to the pod.
    if n_written > RECEIVE_BUFFER_BYTES {
        let mut rest = read.take(MAX_DISCARDED_BYTES);
        let mut sink = tokio::io::sink();
        let _ = tokio::time::timeout(INPUT_TIMEOUT, tokio::io::copy(&mut rest, &mut sink)).await;
    }
    Ok(())
}

/// Sends the pod's output to the client. If the tunnel is closed, keeps reading and discards the
/// output, because a pod whose writes block may also stop reading its input.
async fn read_all(mut stream: impl AsyncRead + Unpin, outbound: &Outbound) -> std::io::Result<()> {
    let mut buffer = BytesMut::with_capacity(TUNNEL_CHUNK_BYTES);
    while stream.read_buf(&mut buffer).await? > 0 {
        let _ = outbound.data(0, buffer.split().freeze()).await;
        buffer.reserve(TUNNEL_CHUNK_BYTES);
    }
    let _ = outbound.close(0).await;
    Ok(())
}

/// Writes the client's input to the pod. When the client closes its side, closes that direction of
/// the connection. Returns the number of bytes received once the client disconnects.
async fn write_all(stream: impl AsyncWrite + Unpin, inbound: &mut Inbound) -> usize {
    let mut stream = Some(stream);
    let mut n_bytes = 0;
    while let Some(Ok(message)) = inbound.next().await {
        let (data, is_end) = match message.message {
            Some(Message::Data(data)) => (data, false),
            Some(Message::Channel(channel)) if channel.channel == 0 => (channel.data, channel.end),
            Some(Message::End(_)) => (Bytes::new(), true),
            Some(Message::Channel(_)) | None => continue,
        };
        n_bytes += data.len();
        if let Some(open) = &mut stream
            && open.write_all(&data).await.is_err()
        {
            // The pod has closed the connection. `read_all` notices that too, and ends the tunnel.
            stream = None;
        }
        if is_end && let Some(mut open) = stream.take() {
            let _ = open.shutdown().await;
        }
    }
    if let Some(mut open) = stream {
        let _ = open.shutdown().await;
    }
    n_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_pod_gets_all_input_whoever_closes_first() {
        for (pod_closes_first, buffer_bytes) in [(true, 64), (false, 1 << 20)] {
            let (near, mut pod) = tokio::io::duplex(buffer_bytes);
            let (read, write) = tokio::io::split(near);
            let (sender, _server) = tokio::sync::mpsc::channel(8);
            let mut inbound = Inbound::repeating("0123456789", 5000);
            let outbound = Outbound::new(sender);
            let serving = async move {
                tokio::time::sleep(INPUT_TIMEOUT / 2).await;
                pod.write_all(b"hello").await.expect("the connection is still open");
                if pod_closes_first {
                    pod.shutdown().await.unwrap();
                }
                assert_eq!(pod.read_to_end(&mut Vec::new()).await.unwrap(), 50_000);
            };
            tokio::join!(copy_streams(read, write, &mut inbound, &outbound), serving).0.unwrap();
        }
    }

    #[test]
    fn host_local_addresses_are_not_proxied() {
        for (address, refused) in [
            ("10.244.0.7", false),
            ("192.168.1.1", false),
            ("fd00::7", false),
            ("127.0.0.1", true),
            ("::ffff:127.0.0.1", true),
            ("::1", true),
            ("0.0.0.0", true),
            ("169.254.169.254", true),
            ("::ffff:169.254.169.254", true),
            ("fe80::1", true),
            ("224.0.0.1", true),
        ] {
            assert_eq!(is_refused(address.parse().unwrap()), refused, "{address}");
        }
    }
}
