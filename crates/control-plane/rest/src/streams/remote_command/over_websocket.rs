//! exec and attach over the channels of a WebSocket.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_apiserver::{Frame, Tunnel, channel};
use kontiki_base::status::Status;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::{Dialect, error_bytes, failure};
use crate::streams::resizes::Resizes;
use crate::streams::websocket::channels::{self, Said};
use crate::streams::websocket::{Answer, Incoming, Reader, Writer, both_ways, code};

/// Copies bytes in both directions until the process ends or the client disconnects.
pub(super) async fn run(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    early: &[u8],
    dialect: Dialect,
    tunnel: Tunnel,
) {
    let (read, write) = tokio::io::split(io);
    let (answers, asked) = mpsc::channel(1);
    let incoming = Incoming::new(Reader::new(read, early), dialect.is_base64);
    let inwards = from_client(incoming, dialect, tunnel.to_node, answers);
    let outwards = to_client(Writer::new(write), dialect, tunnel.from_node, asked);
    both_ways(inwards, outwards).await;
}

async fn from_client<R: AsyncRead + Unpin>(
    mut incoming: Incoming<R>,
    dialect: Dialect,
    to_node: mpsc::Sender<Frame>,
    answers: mpsc::Sender<Answer>,
) {
    let mut resizes = Resizes::default();
    let close = loop {
        let frame = match incoming.next(&answers).await {
            Ok(Said::Data(channel::STDIN, data)) if dialect.stdin => {
                Frame::data(channel::STDIN, data)
            }
            Ok(Said::Data(channel::RESIZE, data)) if dialect.tty => match resizes.take(&data) {
                Some(size) => Frame::data(channel::RESIZE, size),
                None => continue,
            },
            Ok(Said::Closed(channel::STDIN)) if dialect.has_close => Frame::end(channel::STDIN),
            // Like upstream, ignore data on channels that were not requested.
            Ok(_) => continue,
            Err(code) => break code,
        };
        // If this fails, the process has ended. `to_client` reports that.
        let _ = to_node.send(frame).await;
    };
    let _ = answers.send(Answer::Close(close)).await;
}

async fn to_client<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    dialect: Dialect,
    from_node: BoxStream<'static, Result<Frame, Status>>,
    asked: mpsc::Receiver<Answer>,
) {
    if let Err(error) = say_all(&mut writer, dialect, from_node, asked).await {
        tracing::debug!(%error, "a client's WebSocket broke off");
    }
    writer.shutdown().await;
}

async fn say_all<W: AsyncWrite + Unpin>(
    writer: &mut Writer<W>,
    dialect: Dialect,
    mut from_node: BoxStream<'static, Result<Frame, Status>>,
    mut asked: mpsc::Receiver<Answer>,
) -> std::io::Result<()> {
    // An empty message tells the client that its streams are ready.
    let lowest = match dialect {
        Dialect { stdout: true, .. } => channel::STDOUT,
        Dialect { stderr: true, .. } => channel::STDERR,
        _ => channel::ERROR,
    };
    channels::write(writer, dialect.is_base64, lowest, &[]).await?;
    loop {
        let said = tokio::select! {
            biased;
            answer = asked.recv() => if writer.answer(answer).await? { continue } else { return Ok(()) },
            said = from_node.next() => said,
        };
        let (number, data) = match said {
            None => return writer.close(code::NORMAL).await,
            Some(Ok(frame)) => (frame.channel, frame.data),
            Some(Err(status)) => (channel::ERROR, failure(&status)),
        };
        let wanted = match number {
            channel::STDOUT => dialect.stdout.then_some(data),
            channel::STDERR => dialect.stderr.then_some(data),
            channel::ERROR => error_bytes(dialect, data),
            _ => None,
        };
        if let Some(data) = wanted.filter(|data| !data.is_empty()) {
            channels::write(writer, dialect.is_base64, number, &data).await?;
        }
    }
}
