//! Lets a test play the client and the pod byte by byte. In its texts, `|` stands for CRLF.

use tokio::io::{AsyncRead, AsyncWrite};

use super::*;

pub const OK: &str = "HTTP/1.1 200 OK|content-length: 2||ok";

pub async fn write(stream: &mut (impl AsyncWrite + Unpin), text: &str) {
    stream.write_all(text.replace('|', "\r\n").as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
}

/// Opens a connection, and sends a text.
pub async fn open(address: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    write(&mut stream, text).await;
    stream
}

/// Reads up to the end of a text, or to the end of the stream.
pub async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end)
        && let Ok(byte) = stream.read_u8().await
    {
        match byte {
            b'\r' => {}
            b'\n' => text.push('|'),
            other => text.push(char::from(other)),
        }
    }
    text
}

pub async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> String {
    read_until(stream, "\0").await
}

/// Reads a head, and a body of the length that it names.
pub async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let head = read_until(stream, "||").await;
    let lower = head.to_ascii_lowercase();
    let length = lower.split('|').find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    format!("{head}{}", String::from_utf8(body).unwrap())
}

/// Accepts a connection as a pod, and reads a request.
pub async fn accept(pod: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = pod.accept().await.unwrap();
    let request = read_message(&mut stream).await;
    (stream, request)
}

/// Starts a proxy for `web.io`, and returns the listener of its pod and the proxy's address.
pub async fn site() -> (TcpListener, SocketAddr) {
    let (pod, address) = listen().await;
    (pod, proxy(vec![("web", vec![address], false)]).await.1)
}

/// Keeps a paused clock from advancing by itself while the test waits for sockets, until the result
/// is dropped. tokio does not advance it while a blocking task runs.
pub fn freeze_clock() -> std::sync::mpsc::Sender<()> {
    let (frozen, thawed) = std::sync::mpsc::channel();
    tokio::task::spawn_blocking(move || thawed.recv());
    frozen
}
