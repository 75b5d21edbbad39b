//! Reads the response to an HTTP probe.
//!
//! The status code alone decides the result. Like a kubelet, this also reads the start of the body,
//! because servers log an error if the connection closes while they write.

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::Error;

/// Includes informational responses. Further headers are ignored.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// The kubelet's limit.
const MAX_BODY_BYTES: usize = 10 << 10;

pub(super) struct Response {
    pub code: u16,
    pub location: Option<String>,
    length: Option<usize>,
    is_chunked: bool,
    /// What has been received after the headers.
    received: Vec<u8>,
}

impl Response {
    /// Reads up to the end of the final response's headers.
    pub(super) async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> Result<Self, Error> {
        let mut buffer = Vec::with_capacity(1024);
        let mut n_read = 0;
        loop {
            while let Some(end) = end_of_head(&buffer) {
                let received = buffer.split_off(end);
                let response = Self::parse(&buffer)?;
                if !matches!(response.code, 100 | 102..200) {
                    return Ok(Self { received, ..response });
                }
                buffer = received;
            }
            if n_read >= MAX_HEAD_BYTES {
                return Self::parse(&buffer);
            }
            match stream.read_buf(&mut buffer).await {
                Ok(0) => return Self::parse(&buffer),
                Ok(n_bytes) => n_read += n_bytes,
                // The status line is enough.
                Err(_) if buffer.contains(&b'\n') => return Self::parse(&buffer),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn parse(head: &[u8]) -> Result<Self, Error> {
        let head = String::from_utf8_lossy(head);
        let code = head
            .strip_prefix("HTTP/")
            .and_then(|rest| rest.split_ascii_whitespace().nth(1)?.parse::<u16>().ok())
            .ok_or(Error::MalformedResponse)?;
        let header = |wanted: &str| {
            let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
            let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
            Some(value.trim().to_owned())
        };
        let length = match code {
            101 | 204 | 304 => Some(0),
            _ => header("content-length").and_then(|length| length.parse().ok()),
        };
        let is_chunked = header("transfer-encoding").is_some_and(|it| it.contains("chunked"));
        Ok(Self { code, location: header("location"), length, is_chunked, received: Vec::new() })
    }

    /// Reads until the body is complete, reaches its limit, or the connection ends.
    pub(super) async fn read_body(&mut self, stream: &mut (impl AsyncRead + Unpin)) {
        let wanted = self.length.unwrap_or(MAX_BODY_BYTES).min(MAX_BODY_BYTES);
        while self.received.len() < wanted && !self.has_last_chunk() {
            if !matches!(stream.read_buf(&mut self.received).await, Ok(1..)) {
                return;
            }
        }
    }

    fn has_last_chunk(&self) -> bool {
        self.is_chunked && decode_chunks(&self.received).1
    }

    /// The part of the body that has been read.
    pub(super) fn body(&self) -> String {
        let mut body =
            if self.is_chunked { decode_chunks(&self.received).0 } else { self.received.clone() };
        body.truncate(MAX_BODY_BYTES);
        String::from_utf8_lossy(&body).into_owned()
    }
}

/// The position after the first empty line. Like Go, this accepts lines without a carriage return.
fn end_of_head(buffer: &[u8]) -> Option<usize> {
    (0..buffer.len()).find_map(|idx| match &buffer[idx..] {
        [b'\n', b'\n', ..] => Some(idx + 2),
        [b'\n', b'\r', b'\n', ..] => Some(idx + 3),
        _ => None,
    })
}

/// The content of the complete chunks, and whether the body ends with them.
fn decode_chunks(mut rest: &[u8]) -> (Vec<u8>, bool) {
    let mut content = Vec::new();
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(&rest[..end]);
        let digits = line.split(';').next().unwrap_or_default().trim();
        let size = usize::from_str_radix(digits, 16);
        rest = &rest[end + 1..];
        match size {
            // The line break after a chunk.
            _ if digits.is_empty() => {}
            Ok(0) | Err(_) => return (content, true),
            Ok(size) => {
                let Some((chunk, after)) = rest.split_at_checked(size) else {
                    break;
                };
                content.extend_from_slice(chunk);
                rest = after;
            }
        }
    }
    (content, false)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Reads a response from a server that leaves the connection open.
    async fn read(sent: &str) -> (u16, String) {
        let (mut client, mut server) = tokio::io::duplex(1 << 20);
        server.write_all(sent.as_bytes()).await.unwrap();
        let mut response = Response::read_head(&mut client).await.unwrap();
        response.read_body(&mut client).await;
        (response.code, response.body())
    }

    #[tokio::test]
    async fn response_ends_with_its_body_or_at_the_limit() {
        let hints =
            "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        assert_eq!(read(hints).await, (200, "ok".to_owned()));
        let chunked =
            "HTTP/1.1 302 Found\nTransfer-Encoding: chunked\n\n2\r\nab\r\n1;x\r\nc\r\n0\r\n\r\n";
        assert_eq!(read(chunked).await, (302, "abc".to_owned()));
        assert_eq!(read("HTTP/1.1 204\r\n\r\n").await, (204, String::new()));
        let long = format!("HTTP/1.0 200 OK\r\n\r\n{}", "x".repeat(5 * MAX_BODY_BYTES));
        assert_eq!(read(&long).await.1.len(), MAX_BODY_BYTES);
    }
}
