//! A connection between two processes of the same user, which carries frames and sockets.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nix::unistd::{Pid, geteuid};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::protocol::{self, Message};
use crate::socket::Socket;
use crate::state::Change;

/// A peer that neither answers nor reads for this long counts as hung.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(15);
/// The size of a read, and roughly that of a write.
const CHUNK_BYTES: usize = 32 << 10;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(1));
/// The sockets of one message: a TCP and a UDP socket for each port.
const MAX_SOCKETS: usize = 2 << 16;

pub struct Connection {
    pub reader: Reader,
    pub writer: Writer,
    /// The process at the other end, unless that is this one or is in another PID namespace.
    pub peer: Option<Pid>,
}

pub struct Frame {
    pub message: Message,
    pub body: Bytes,
    pub sockets: Vec<Socket>,
}

impl Connection {
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        let credentials = stream.peer_cred()?;
        if credentials.uid() != geteuid().as_raw() {
            let reason = format!("the peer belongs to user {}", credentials.uid());
            return Err(io::Error::new(ErrorKind::PermissionDenied, reason));
        }
        let peer = credentials.pid().filter(|pid| *pid > 0).map(Pid::from_raw);
        let stream = Arc::new(stream);
        Ok(Self {
            writer: Writer { stream: Arc::clone(&stream) },
            reader: Reader { stream, buffer: BytesMut::new(), descriptors: Vec::new(), n_due: 0 },
            peer: peer.filter(|pid| *pid != Pid::this()),
        })
    }
}

pub struct Reader {
    stream: Arc<UnixStream>,
    buffer: BytesMut,
    /// The received descriptors. A descriptor arrives with the first byte of its frame.
    descriptors: Vec<OwnedFd>,
    /// How many of the received descriptors belong to the next message.
    n_due: usize,
}

impl Reader {
    /// The next message. The end of the connection is an error. Cancel safe.
    pub async fn receive(&mut self) -> io::Result<Frame> {
        loop {
            match protocol::decode(&mut self.buffer)? {
                None => self.fill().await?,
                Some((Message::Socket, _)) => self.n_due += 1,
                Some((message, body)) => {
                    return Ok(Frame { message, body, sockets: self.take_sockets()? });
                }
            }
        }
    }

    fn take_sockets(&mut self) -> io::Result<Vec<Socket>> {
        let n_due = std::mem::take(&mut self.n_due);
        if n_due > self.descriptors.len() {
            return Err(io::Error::other(
                "a socket was lost between the agent and the traffic process, possibly because too \
                 many files are open",
            ));
        }
        self.descriptors.drain(..n_due).map(Socket::from_fd).collect()
    }

    async fn fill(&mut self) -> io::Result<()> {
        let Self { stream, buffer, descriptors, .. } = self;
        if buffer.is_empty() {
            // This frees the memory of a large frame.
            *buffer = BytesMut::new();
        }
        let stream: &UnixStream = stream;
        let n_bytes =
            stream.async_io(Interest::READABLE, || read(stream, buffer, descriptors)).await?;
        if n_bytes == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed"));
        }
        if descriptors.len() > MAX_SOCKETS {
            return Err(io::Error::other("a message has too many sockets"));
        }
        Ok(())
    }
}

fn read(
    stream: &UnixStream,
    buffer: &mut BytesMut,
    descriptors: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut chunk = [0; CHUNK_BYTES];
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC;
    let n_bytes = recvmsg(stream, &mut [IoSliceMut::new(&mut chunk)], &mut control, flags)?.bytes;
    buffer.extend_from_slice(&chunk[..n_bytes]);
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    Ok(n_bytes)
}

/// Sending is not cancel safe.
pub struct Writer {
    stream: Arc<UnixStream>,
}

impl Writer {
    pub async fn send(&self, message: &Message) -> io::Result<()> {
        self.send_with(message, &[], &[]).await
    }

    pub async fn send_with(
        &self,
        message: &Message,
        body: &[u8],
        sockets: &[Socket],
    ) -> io::Result<()> {
        let mut frame = Vec::new();
        protocol::encode(&mut frame, &Message::Socket, &[])?;
        for socket in sockets {
            self.write_all(&frame, Some(socket.as_fd())).await?;
        }
        frame.clear();
        protocol::encode(&mut frame, message, body)?;
        self.write_all(&frame, None).await
    }

    /// Sends changes and commits them. Only a complete update has an id.
    pub async fn send_update(&self, changes: &[Change], id: Option<u64>) -> io::Result<()> {
        let mut frames = Vec::new();
        for change in changes {
            protocol::encode_change(&mut frames, change)?;
            if frames.len() >= CHUNK_BYTES {
                self.write_all(&frames, None).await?;
                frames.clear();
            }
        }
        protocol::encode(&mut frames, &Message::Commit { id }, &[])?;
        self.write_all(&frames, None).await
    }

    async fn write_all(
        &self,
        mut bytes: &[u8],
        mut descriptor: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            let attached = descriptor.take();
            let attempt = move || write(&self.stream, bytes, attached);
            let writing = self.stream.async_io(Interest::WRITABLE, attempt);
            let n_bytes = timeout(PEER_TIMEOUT, writing).await??;
            bytes = &bytes[n_bytes..];
        }
        Ok(())
    }
}

fn write(
    stream: &UnixStream,
    bytes: &[u8],
    descriptor: Option<BorrowedFd<'_>>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
    }
    Ok(sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::{Protocol, SocketKey};

    #[tokio::test]
    async fn sockets_and_large_bodies_arrive_with_their_messages() {
        let (near, far) = UnixStream::pair().unwrap();
        let near = Connection::new(near).unwrap();
        let mut far = Connection::new(far).unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        let sockets = [Protocol::Tcp, Protocol::Udp, Protocol::Tcp]
            .map(|protocol| Socket::bind(SocketKey { protocol, address }).unwrap());
        let large = vec![7_u8; 1 << 20];
        let sent: [(&[u8], &[Socket]); 3] =
            [(&large, &sockets[..2]), (b"", &[]), (b"x", &sockets[2..])];
        let sending = async move {
            for (body, sockets) in sent {
                near.writer.send_with(&Message::Port, body, sockets).await.unwrap();
            }
            drop(near);
        };
        let keys = |sockets: &[Socket]| Vec::from_iter(sockets.iter().map(|it| it.key));
        let receiving = async {
            for (body, sockets) in sent {
                let frame = far.reader.receive().await.unwrap();
                assert!(frame.body == body);
                assert_eq!(keys(&frame.sockets), keys(sockets));
            }
            assert!(far.reader.receive().await.is_err());
        };
        tokio::join!(sending, receiving);
    }
}
