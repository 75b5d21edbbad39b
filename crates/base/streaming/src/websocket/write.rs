//! Writes frames to a client: one for each message, without a mask.

use bytes::Buf as _;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::{BINARY, CLOSE, ControlFrame, PONG, TEXT};

/// The writing side of a connection.
pub struct Writer<W> {
    io: W,
    /// The frame's header and short parts, which are written together with the payload.
    head: Vec<u8>,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub fn new(io: W) -> Self {
        Self { io, head: Vec::new() }
    }

    /// Sends a binary message, given in parts. Only the last part may be long, because the others
    /// are copied.
    pub async fn binary(&mut self, parts: &[&[u8]]) -> std::io::Result<()> {
        self.send(BINARY, parts).await
    }

    /// Like `binary`, for a text message.
    pub async fn text(&mut self, parts: &[&[u8]]) -> std::io::Result<()> {
        self.send(TEXT, parts).await
    }

    pub async fn pong(&mut self, data: &[u8]) -> std::io::Result<()> {
        self.send(PONG, &[data]).await
    }

    pub async fn close(&mut self, code: u16) -> std::io::Result<()> {
        self.send(CLOSE, &[&code.to_be_bytes()]).await
    }

    /// Sends the control frame that the reading side asks for. Returns whether the connection stays
    /// open.
    pub async fn send_control(&mut self, frame: Option<ControlFrame>) -> std::io::Result<bool> {
        match frame {
            Some(ControlFrame::Pong(data)) => self.pong(&data).await.map(|()| true),
            Some(ControlFrame::Close(code)) => self.close(code).await.map(|()| false),
            None => Ok(false),
        }
    }

    pub async fn shutdown(&mut self) {
        // If this fails, the client has disconnected.
        let _ = self.io.shutdown().await;
    }

    async fn send(&mut self, opcode: u8, parts: &[&[u8]]) -> std::io::Result<()> {
        let n_bytes: usize = parts.iter().map(|part| part.len()).sum();
        self.head.clear();
        self.head.push(0x80 | opcode);
        match n_bytes {
            short @ 0..=125 => self.head.push(short as u8),
            medium @ 126..=0xFFFF => {
                self.head.push(126);
                self.head.extend_from_slice(&(medium as u16).to_be_bytes());
            }
            long => {
                self.head.push(127);
                self.head.extend_from_slice(&(long as u64).to_be_bytes());
            }
        }
        let (payload, before) = match parts {
            [before @ .., payload] => (*payload, before),
            [] => (&[][..], parts),
        };
        for part in before {
            self.head.extend_from_slice(part);
        }
        let mut frame = self.head.as_slice().chain(payload);
        self.io.write_all_buf(&mut frame).await?;
        self.io.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lengths_are_written_in_their_shortest_form() {
        for (n_bytes, header) in [
            (0, vec![0x82, 0]),
            (125, vec![0x82, 125]),
            (126, vec![0x82, 126, 0, 126]),
            (65_535, vec![0x82, 126, 0xFF, 0xFF]),
            (65_536, vec![0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
        ] {
            let mut written = Vec::new();
            let payload = vec![1; n_bytes];
            let parts = payload.split_at(n_bytes / 2);
            Writer::new(&mut written).binary(&[parts.0, parts.1]).await.unwrap();
            assert_eq!(written[..header.len()], header);
            assert_eq!(written[header.len()..], payload);
        }
    }
}
