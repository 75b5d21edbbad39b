//! Sends the agent's messages on a tunnel to the server. Data is split into chunks of limited size.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_proto::node::tunnel_request::Message;
use kontiki_proto::node::{ChannelData, TunnelEnd, TunnelReady, TunnelRequest};
use tokio::sync::mpsc;

use super::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TunnelClosed;

/// The sending side of a tunnel. Sending waits while the server is busy.
pub(super) struct Outbound {
    sender: mpsc::Sender<TunnelRequest>,
    has_ended: AtomicBool,
}

impl Outbound {
    pub(super) fn new(sender: mpsc::Sender<TunnelRequest>) -> Self {
        Self { sender, has_ended: AtomicBool::new(false) }
    }

    async fn send(&self, message: Message) -> Result<(), TunnelClosed> {
        if self.has_ended.load(Ordering::Relaxed) {
            return Err(TunnelClosed);
        }
        self.sender.send(TunnelRequest { message: Some(message) }).await.map_err(|_| TunnelClosed)
    }

    /// Reports that the request was accepted and that data follows.
    pub(super) async fn ready(&self) -> Result<(), TunnelClosed> {
        self.send(Message::Ready(TunnelReady {})).await
    }

    /// Sends data of a channel. Streams without channels use 0.
    pub(super) async fn data(&self, channel: u8, mut data: Bytes) -> Result<(), TunnelClosed> {
        while !data.is_empty() {
            let part = data.split_to(data.len().min(TUNNEL_CHUNK_BYTES));
            let message = match channel {
                0 => Message::Data(part),
                channel => Message::Channel(ChannelData {
                    channel: channel.into(),
                    data: part,
                    end: false,
                }),
            };
            self.send(message).await?;
        }
        Ok(())
    }

    pub(super) async fn close(&self, channel: u8) -> Result<(), TunnelClosed> {
        let end = ChannelData { channel: channel.into(), data: Bytes::new(), end: true };
        self.send(Message::Channel(end)).await
    }

    /// Sends the final result of the tunnel, unless a result has already been sent or the server
    /// has closed the tunnel.
    pub(super) async fn end(&self, ended: Result<(), Failure>) {
        let end = match ended {
            Ok(()) => TunnelEnd::default(),
            Err(failure) => {
                TunnelEnd { error: failure.message, code: u32::from(failure.reason.http_code()) }
            }
        };
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            let _ = self.sender.send(TunnelRequest { message: Some(Message::End(end)) }).await;
        }
    }
}
