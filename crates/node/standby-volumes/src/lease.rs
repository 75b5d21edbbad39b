//! The UDP protocol by which the writable copy of a volume (the owner) renews its lease with the
//! read-only copy on another node (the standby). The owner's pods can lose their network if the
//! lease expires. The datagrams therefore go directly from node to node, so that the pods keep
//! working while the control plane is down.
//!
//! ```text
//! request   HMAC("request" ‖ nonce ‖ handle) ‖ nonce ‖ handle
//! grant     HMAC("grant" ‖ nonce ‖ handle)
//! ```
//! `handle` is the name of the standby copy. If the standby refuses a request, it does not respond.
//! The nonce keeps an old grant from being replayed.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use kontiki_volume_copies::standby::protocol::Lease;
use ring::hmac;
use ring::rand::{SystemRandom, generate};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::{FileSystem, VolumeCopy};

const TAG_BYTES: usize = 32;
const NONCE_BYTES: usize = 16;
const MAX_DATAGRAM_BYTES: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST: &[u8] = b"request";
const GRANT: &[u8] = b"grant";

fn key(lease: &Lease) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, lease.key.as_bytes())
}

pub async fn request(lease: &Lease) -> Result<()> {
    // ring's error has no details.
    let nonce = generate(&SystemRandom::new()).map_err(|_| anyhow!("cannot get random bytes"))?;
    let nonce: [u8; NONCE_BYTES] = nonce.expose();
    let key = key(lease);
    let body = [&nonce, lease.handle.as_bytes()].concat();
    let exchange = async {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
        socket.connect(lease.address).await?;
        let tag = hmac::sign(&key, &[REQUEST, &body].concat());
        socket.send(&[tag.as_ref(), &body].concat()).await?;
        let mut tag = [0; TAG_BYTES];
        while hmac::verify(&key, &[GRANT, &body].concat(), &tag).is_err() {
            socket.recv(&mut tag).await?;
        }
        anyhow::Ok(())
    };
    let granted = timeout(TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
    granted.with_context(|| format!("the standby at {} has not granted the lease", lease.address))
}

/// Answers lease requests on `socket`. `find` looks up a copy by its handle. Never returns.
pub async fn serve<F: FileSystem>(
    socket: UdpSocket,
    find: impl Fn(&str) -> Option<Arc<VolumeCopy<F>>>,
) {
    let mut datagram = [0; MAX_DATAGRAM_BYTES];
    loop {
        if let Ok((length, peer)) = socket.recv_from(&mut datagram).await
            && let Some(grant) = respond(&datagram[..length], &find)
        {
            // The owner asks again if the grant is lost.
            let _ = socket.send_to(grant.as_ref(), peer).await;
        }
    }
}

fn respond<F: FileSystem>(
    datagram: &[u8],
    find: impl Fn(&str) -> Option<Arc<VolumeCopy<F>>>,
) -> Option<hmac::Tag> {
    let (tag, body) = datagram.split_at_checked(TAG_BYTES)?;
    let copy = find(str::from_utf8(body.get(NONCE_BYTES..)?).ok()?)?;
    let lease = copy.state().granted_lease?;
    hmac::verify(&key(&lease), &[REQUEST, body].concat(), tag).ok()?;
    copy.grant_lease(&lease.key).then(|| hmac::sign(&key(&lease), &[GRANT, body].concat()))
}
