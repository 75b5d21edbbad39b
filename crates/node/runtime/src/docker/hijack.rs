//! HTTP connections that Docker upgrades to the streams of a process.
//!
//! This does not use bollard's implementation, which interprets the first byte of a terminal's
//! output as a frame header, and buffers whole frames. Here, the content of frames is passed on as
//! it arrives, that of consecutive frames together, and at most one read is buffered.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::UnixStream;

use crate::{Error, Output, Result, Streams};

const UPGRADE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of an error response.
const MESSAGE_BYTES: usize = 64 * 1024;
/// A frame's header: the stream, three unused bytes, the length.
const HEADER_BYTES: usize = 8;
const STDERR: u8 = 2;

/// Opens the streams at an API path. `is_raw` is for a terminal, whose output is not framed.
pub(super) async fn open(socket: &str, path: &str, body: String, is_raw: bool) -> Result<Streams> {
    let switched = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade(socket, path, body)).await;
    let (stream, early) = switched
        .unwrap_or_else(|_| Err(Error::Unreachable("the engine did not respond in time".into())))?;
    let (read, write) = stream.into_split();
    let reader =
        Reader { read, buffer: BytesMut::from(&*early), demux: (!is_raw).then(Demux::default) };
    Ok(Streams { input: Box::new(write), output: reader.into_stream() })
}

async fn upgrade(socket: &str, path: &str, body: String) -> Result<(UnixStream, Bytes)> {
    let unreachable = |error: &dyn std::fmt::Display| Error::Unreachable(error.to_string());
    let stream = UnixStream::connect(socket).await.map_err(|e| unreachable(&e))?;
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|e| unreachable(&e))?;
    // The task ends after the upgrade, or after the response that refuses it.
    drop(spawn(TaskKind::Request, connection.with_upgrades()));
    let request = Request::post(path)
        .header(HOST, "docker")
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| Error::Refused(error.to_string()))?;
    let response = sender.send_request(request).await.map_err(|e| unreachable(&e))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(refusal(response).await);
    }
    let upgraded = hyper::upgrade::on(response).await.map_err(|e| unreachable(&e))?;
    let parts = upgraded
        .downcast::<TokioIo<UnixStream>>()
        .map_err(|_| Error::Unreachable("unexpected type of the upgraded connection".into()))?;
    Ok((parts.io.into_inner(), parts.read_buf))
}

async fn refusal(response: Response<Incoming>) -> Error {
    let status = response.status();
    let body = Limited::new(response.into_body(), MESSAGE_BYTES)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let json: Option<serde_json::Value> = serde_json::from_slice(&body).ok();
    let message = json
        .as_ref()
        .and_then(|json| json["message"].as_str())
        .map_or_else(|| format!("the engine answered {status}"), str::to_owned);
    match status {
        StatusCode::NOT_FOUND => Error::NotFound(message),
        StatusCode::CONFLICT => Error::Conflict(message),
        _ => Error::Refused(message),
    }
}

struct Reader<R> {
    read: R,
    buffer: BytesMut,
    demux: Option<Demux>,
}

impl<R: AsyncRead + Send + Unpin + 'static> Reader<R> {
    fn into_stream(self) -> BoxStream<'static, Result<Output>> {
        stream::unfold(Some(self), |reader| async {
            let mut reader = reader?;
            match reader.next().await {
                Ok(Some(output)) => Some((Ok(output), Some(reader))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    async fn next(&mut self) -> Result<Option<Output>> {
        loop {
            let output = match &mut self.demux {
                Some(demux) => demux.take(&mut self.buffer),
                None if self.buffer.is_empty() => None,
                None => Some(Output::Stdout(self.buffer.split().freeze())),
            };
            if output.is_some() {
                return Ok(output);
            }
            self.buffer.reserve(TUNNEL_CHUNK_BYTES);
            let read = self.read.read_buf(&mut self.buffer).await;
            if read.map_err(|error| Error::Unreachable(error.to_string()))? == 0 {
                return Ok(None);
            }
        }
    }
}

/// Splits Docker's multiplexed stream into standard output and standard error.
#[derive(Default)]
struct Demux {
    stream: u8,
    /// Bytes of the present frame that are still to come.
    n_left: usize,
}

impl Demux {
    /// Takes the output of one stream from the beginning of the buffer. Consecutive frames are
    /// combined, because the engine creates small ones, and every piece has a cost on its way to
    /// the client. `None` if there is only an incomplete header.
    fn take(&mut self, buffer: &mut BytesMut) -> Option<Output> {
        // The range of the collected content, and the position up to which the buffer has been
        // parsed.
        let mut start = 0;
        let mut end = 0;
        let mut seen = 0;
        while seen < buffer.len() {
            if self.n_left == 0 {
                let Some(header) = buffer[seen..].first_chunk::<HEADER_BYTES>() else {
                    break;
                };
                let [stream, _, _, _, length @ ..] = *header;
                if start < end && stream != self.stream {
                    break;
                }
                self.stream = stream;
                self.n_left = u32::from_be_bytes(length) as usize;
                seen += HEADER_BYTES;
                continue;
            }
            let n_bytes = self.n_left.min(buffer.len() - seen);
            if start == end {
                start = seen;
                end = seen;
            } else {
                buffer.copy_within(seen..seen + n_bytes, end);
            }
            self.n_left -= n_bytes;
            seen += n_bytes;
            end += n_bytes;
        }
        let mut content = buffer.split_to(seen);
        content.truncate(end);
        content.advance(start);
        let content = content.freeze();
        (!content.is_empty()).then(|| match self.stream {
            STDERR => Output::Stderr(content),
            _ => Output::Stdout(content),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(stream: u8, content: &str) -> Vec<u8> {
        let mut frame = vec![stream, 0, 0, 0];
        frame.extend_from_slice(&(content.len() as u32).to_be_bytes());
        frame.extend_from_slice(content.as_bytes());
        frame
    }

    fn reader(bytes: Vec<u8>, is_raw: bool) -> Reader<std::io::Cursor<Vec<u8>>> {
        Reader {
            read: std::io::Cursor::new(bytes),
            buffer: BytesMut::new(),
            demux: (!is_raw).then(Demux::default),
        }
    }

    #[test]
    fn frames_are_demultiplexed_across_reads() {
        let all = [frame(1, "out"), frame(1, ""), frame(2, "error"), frame(1, "!")].concat();
        for step in 1..all.len() {
            let mut demux = Demux::default();
            let mut buffer = BytesMut::new();
            let mut out = Vec::new();
            let mut err = Vec::new();
            for part in all.chunks(step) {
                buffer.extend_from_slice(part);
                while let Some(output) = demux.take(&mut buffer) {
                    match output {
                        Output::Stdout(bytes) => out.extend_from_slice(&bytes),
                        Output::Stderr(bytes) => err.extend_from_slice(&bytes),
                    }
                }
            }
            assert_eq!((&out[..], &err[..]), (&b"out!"[..], &b"error"[..]), "{step}");
        }
    }

    #[tokio::test]
    async fn consecutive_frames_are_merged_in_order() {
        let all = [frame(1, "o"), frame(1, ""), frame(1, "ut"), frame(2, "error"), frame(1, "!")];
        let output = reader(all.concat(), false).into_stream();
        let pieces: Vec<Output> = output.map(Result::unwrap).collect().await;
        let expected = [
            Output::Stdout("out".into()),
            Output::Stderr("error".into()),
            Output::Stdout("!".into()),
        ];
        assert_eq!(pieces, expected);
    }

    #[tokio::test]
    async fn terminal_output_is_not_demultiplexed() {
        let text = vec![1, 0, 0, 0, 0, 0, 0, 9, b'$', b' '];
        let mut output = reader(text.clone(), true).into_stream();
        let first = output.next().await.unwrap().unwrap();
        assert_eq!(first, Output::Stdout(text.into()));
        assert!(output.next().await.is_none());
    }
}
