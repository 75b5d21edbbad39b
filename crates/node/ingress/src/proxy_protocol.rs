//! Reads the header of the PROXY protocol, version 1 or 2, in which a load balancer names the
//! client of a connection.
//!
//! No bytes beyond the header are consumed, so the caller can go on using the plain socket.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How the headers of the versions 1 and 2 begin.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];
/// The maximum size of a header. This leaves ample room for the version 2 extensions that load
/// balancers send.
const MAX_HEADER_BYTES: usize = 4096;
/// The time limit for receiving the rest of a header after its first byte has arrived.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check for the rest of a partly received signature. Waiting for readiness would not
/// work, because a socket with peeked bytes is always readable.
const SIGNATURE_POLL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the PROXY protocol header is invalid")]
    Invalid,
    #[error("the PROXY protocol header is longer than {MAX_HEADER_BYTES} bytes")]
    TooLong,
    #[error("the PROXY protocol header is incomplete")]
    Incomplete,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Consumes the header of a connection, and returns the client that it names.
///
/// Returns `None` for the balancer's own connections, such as health checks. That is the case if
/// the header says so, if there is no header, or if the connection stays silent for `max_silence`.
pub async fn read_header(
    stream: &mut TcpStream,
    max_silence: Duration,
) -> Result<Option<IpAddr>, Error> {
    match timeout(max_silence, stream.peek(&mut [0])).await {
        Err(_) | Ok(Ok(0)) => return Ok(None),
        Ok(peeked) => peeked?,
    };
    let reading = async {
        if has_signature(stream).await? { consume_header(stream).await } else { Ok(None) }
    };
    timeout(HEADER_TIMEOUT, reading).await.unwrap_or(Err(Error::Incomplete))
}

async fn has_signature(stream: &TcpStream) -> io::Result<bool> {
    let mut buffer = [0; SIGNATURES[1].len()];
    loop {
        let n_peeked = stream.peek(&mut buffer).await?;
        let start = &buffer[..n_peeked];
        if SIGNATURES.iter().any(|signature| start.starts_with(signature)) {
            return Ok(true);
        }
        if !SIGNATURES.iter().any(|signature| signature.starts_with(start)) {
            return Ok(false);
        }
        sleep(SIGNATURE_POLL).await;
    }
}

async fn consume_header(stream: &mut TcpStream) -> Result<Option<IpAddr>, Error> {
    let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
    let mut buffer = vec![0; MAX_HEADER_BYTES];
    let mut n_consumed = 0;
    while n_consumed < MAX_HEADER_BYTES {
        let end = match stream.peek(&mut buffer[n_consumed..]).await? {
            0 => return Err(Error::Incomplete),
            n_peeked => n_consumed + n_peeked,
        };
        match ProxyHeader::parse(&buffer[..end], config) {
            Ok((header, length)) => {
                let client = header.proxied_address().map(|it| it.source.ip().to_canonical());
                let rest = buffer.get_mut(n_consumed..length).ok_or(Error::Invalid)?;
                stream.read_exact(rest).await?;
                return Ok(client);
            }
            Err(proxy_header::Error::BufferTooShort) => {
                n_consumed += stream.read_exact(&mut buffer[n_consumed..end]).await?;
            }
            Err(_) => return Err(Error::Invalid),
        }
    }
    Err(Error::TooLong)
}
