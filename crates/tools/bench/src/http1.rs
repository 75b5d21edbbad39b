//! An HTTP/1.1 client that runs in its caller's task, and only reads the headers that delimit a
//! body. It sends the same requests as [`kontiki_client::https::Connection`], but needs no task per
//! connection, no channels and no header maps.

use std::io::Write as _;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use kontiki_client::https::{Client, Response, TlsConnection};
use memchr::memchr;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const JSON: &str = "application/json";
/// Room for the largest TLS record.
const READ_BYTES: usize = 16 << 10;
/// Size limit of a header, and of the line before a chunk.
const MAX_LINE_BYTES: usize = 64 << 10;
/// Size limit of a body that is read as a whole.
const MAX_BODY_BYTES: usize = 64 << 20;

/// Sends one request at a time. It must be dropped if a call fails or is cancelled.
pub struct Connection<S = TlsConnection> {
    stream: S,
    base_path: String,
    /// The lines of the headers that every request has.
    headers: Vec<u8>,
    outgoing: Vec<u8>,
    incoming: BytesMut,
    /// The unread bytes of the current chunk, or of a body that has a length.
    n_remaining: usize,
    has_more_chunks: bool,
}

impl Connection {
    pub async fn open(client: &Client) -> Result<Self> {
        let config = client.config();
        let mut headers = b"user-agent: kontiki\r\n".to_vec();
        for (name, value) in &config.auth_headers()? {
            write!(headers, "{name}: ")?;
            headers.extend_from_slice(value.as_bytes());
            headers.extend_from_slice(b"\r\n");
        }
        write!(headers, "host: {}\r\n", config.endpoint())?;
        let stream = client.connect_tls().await?;
        Ok(Self::new(stream, config.base_path().to_owned(), headers))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    fn new(stream: S, base_path: String, headers: Vec<u8>) -> Self {
        Self {
            stream,
            base_path,
            headers,
            outgoing: Vec::new(),
            incoming: BytesMut::new(),
            n_remaining: 0,
            has_more_chunks: false,
        }
    }

    /// Sends a JSON request and reads the whole response, except for its warnings.
    pub async fn send(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Response> {
        let code = self.request(method, path, JSON, body).await?;
        let mut body = BytesMut::new();
        while let Some(data) = self.next_data().await? {
            body.unsplit(data);
            ensure!(
                body.len() <= MAX_BODY_BYTES,
                "the response is longer than {MAX_BODY_BYTES} bytes"
            );
        }
        Ok(Response { code, body: Bytes::from(body), warnings: Vec::new() })
    }

    /// Sends a request and returns the status code. The caller has to read the body with
    /// [`Self::next_data`].
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        accept: &str,
        body: &[u8],
    ) -> Result<u16> {
        ensure!(
            path.bytes().all(|byte| byte.is_ascii_graphic()),
            "invalid character in the path {path:?}"
        );
        let content_type = match method {
            "PATCH" => "application/merge-patch+json",
            _ => JSON,
        };
        self.outgoing.clear();
        write!(
            self.outgoing,
            "{method} {}{path} HTTP/1.1\r\naccept: {accept}\r\ncontent-type: {content_type}\r\n",
            self.base_path
        )?;
        self.outgoing.extend_from_slice(&self.headers);
        if !body.is_empty() {
            write!(self.outgoing, "content-length: {}\r\n", body.len())?;
        }
        self.outgoing.extend_from_slice(b"\r\n");
        self.outgoing.extend_from_slice(body);
        self.stream.write_all(&self.outgoing).await?;
        self.stream.flush().await?;
        self.read_head().await
    }

    async fn read_head(&mut self) -> Result<u16> {
        let code = self
            .read_line(status_code)
            .await?
            .context("the response does not begin with a status line")?;
        let mut is_delimited = matches!(code, 204 | 304);
        loop {
            match self.read_line(Header::parse).await? {
                Header::Length(n_bytes) => (self.n_remaining, is_delimited) = (n_bytes, true),
                Header::Chunked => (self.has_more_chunks, is_delimited) = (true, true),
                Header::Other => {}
                Header::End if is_delimited => return Ok(code),
                Header::End => bail!("the response ({code}) has neither a length nor chunks"),
            }
        }
    }

    /// The next part of the body; `None` at its end.
    pub async fn next_data(&mut self) -> Result<Option<BytesMut>> {
        while self.n_remaining == 0 {
            if !self.has_more_chunks {
                return Ok(None);
            }
            self.begin_chunk().await?;
        }
        if self.incoming.is_empty() {
            self.fill().await?;
        }
        let n_bytes = self.n_remaining.min(self.incoming.len());
        self.n_remaining -= n_bytes;
        Ok(Some(self.incoming.split_to(n_bytes)))
    }

    async fn begin_chunk(&mut self) -> Result<()> {
        // An empty line is the end of the previous chunk.
        let size = |line: &[u8]| (!line.is_empty()).then(|| chunk_size(line));
        if let Some(size) = self.read_line(size).await? {
            self.n_remaining = size.context("invalid size of a chunk")?;
            if self.n_remaining == 0 {
                self.has_more_chunks = false;
                // Skips the trailers.
                while !self.read_line(<[u8]>::is_empty).await? {}
            }
        }
        Ok(())
    }

    /// Passes the next line to `parse`, without its line ending.
    async fn read_line<T>(&mut self, parse: impl FnOnce(&[u8]) -> T) -> Result<T> {
        loop {
            if let Some(end) = memchr(b'\n', &self.incoming) {
                let parsed = parse(self.incoming[..end].trim_ascii_end());
                self.incoming.advance(end + 1);
                return Ok(parsed);
            }
            ensure!(
                self.incoming.len() <= MAX_LINE_BYTES,
                "a line of the response is longer than {MAX_LINE_BYTES} bytes"
            );
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Result<()> {
        self.incoming.reserve(READ_BYTES);
        let n_bytes = self.stream.read_buf(&mut self.incoming).await?;
        ensure!(n_bytes > 0, "the server closed the connection");
        Ok(())
    }
}

/// A line of a response's head.
enum Header {
    Length(usize),
    Chunked,
    Other,
    End,
}

impl Header {
    fn parse(line: &[u8]) -> Self {
        if line.is_empty() {
            return Self::End;
        }
        let value = |name: &[u8]| {
            let (start, value) = line.split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name).then(|| value.trim_ascii())
        };
        if value(b"transfer-encoding:").is_some_and(|it| it.eq_ignore_ascii_case(b"chunked")) {
            return Self::Chunked;
        }
        value(b"content-length:")
            .and_then(|digits| str::from_utf8(digits).ok()?.parse().ok())
            .map_or(Self::Other, Self::Length)
    }
}

fn status_code(line: &[u8]) -> Option<u16> {
    let digits = line.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

fn chunk_size(line: &[u8]) -> Option<usize> {
    let digits = line.split(|byte| *byte == b';').next()?;
    usize::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{Join, duplex, join};

    use super::*;

    fn connection<R: AsyncRead + Unpin>(responses: R) -> Connection<Join<R, Vec<u8>>> {
        let stream = join(responses, Vec::new());
        Connection::new(stream, "/base".into(), b"host: h\r\n".to_vec())
    }

    #[tokio::test]
    async fn request_has_a_length_only_with_a_body() {
        let responses = "HTTP/1.1 204 No Content\r\n\r\n".repeat(2);
        let mut connection = connection(responses.as_bytes());
        connection.send("GET", "/a", b"").await.unwrap();
        connection.send("PATCH", "/b", b"{}").await.unwrap();
        assert!(connection.send("GET", "/a b", b"").await.is_err());
        let expected = "GET /base/a HTTP/1.1\r\naccept: application/json\r\n\
            content-type: application/json\r\nhost: h\r\n\r\n\
            PATCH /base/b HTTP/1.1\r\naccept: application/json\r\n\
            content-type: application/merge-patch+json\r\nhost: h\r\ncontent-length: 2\r\n\r\n{}";
        assert_eq!(str::from_utf8(connection.stream.writer()), Ok(expected));
    }

    #[tokio::test]
    async fn responses_are_read_however_they_are_split() {
        let responses = b"HTTP/1.1 201 Created\r\nContent-Length: 3\r\nDate: now\r\n\r\na\nb\
            HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n\
            2\r\n\r\n\r\nA;x=y\r\n0123456789\r\n0\r\ntrailer: t\r\n\r\n\
            HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n";
        for n_bytes in 1..=responses.len() {
            let (reader, mut writer) = duplex(n_bytes);
            let receiving = async {
                let mut connection = connection(reader);
                for (code, body) in [(201, "a\nb"), (200, "\r\n0123456789"), (429, "")] {
                    let response = connection.send("GET", "/", b"").await.unwrap();
                    assert_eq!((response.code, &*response.body), (code, body.as_bytes()));
                }
            };
            let (written, ()) = tokio::join!(writer.write_all(responses), receiving);
            written.unwrap();
        }
    }

    #[tokio::test]
    async fn malformed_and_truncated_responses_are_errors() {
        for response in [
            "",
            "hello\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\nbody",
            "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nbody",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nx\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n",
        ] {
            let outcome = connection(response.as_bytes()).send("GET", "/", b"").await;
            assert!(outcome.is_err(), "{response}");
        }
    }
}
