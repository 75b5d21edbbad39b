//! Port-forward over the channels of a WebSocket: the n-th port uses channel 2n for data and 2n+1 for errors. The first message of
//! each channel contains the port's number.

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_apiserver::{Frame, Tunnel};
use kontiki_base::limits::TUNNEL_CHUNKS;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::Dial;
use crate::streams::websocket::channels::{self, Said};
use crate::streams::websocket::{Answer, Incoming, Reader, Writer, both_ways, code};

type Saying = (u8, Bytes);

/// Serves a client until it disconnects, or until the connections to all ports have ended.
pub(super) async fn run<D: Dial>(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    early: &[u8],
    is_base64: bool,
    ports: &[u16],
    pod: D,
) {
    let (read, write) = tokio::io::split(io);
    let (answers, asked) = mpsc::channel(1);
    let (said, sayings) = mpsc::channel(TUNNEL_CHUNKS);
    let mut queues = Vec::new();
    let mut connections = Vec::new();
    for (idx, port) in ports.iter().enumerate() {
        let (queue, from_client) = mpsc::channel(TUNNEL_CHUNKS);
        queues.push(queue);
        // There are fewer ports than half the channels.
        let data = 2 * idx as u8;
        connections.push(connection(
            pod.clone(),
            *port,
            data,
            said.clone(),
            from_client,
        ));
    }
    drop(said);
    let incoming = Incoming::new(Reader::new(read, early), is_base64);
    let inwards = from_client(incoming, queues, answers);
    let outwards = to_client(Writer::new(write), is_base64, sayings, asked);
    let connections = futures::future::join_all(connections);
    tokio::join!(both_ways(inwards, outwards), connections);
}

async fn from_client<R: AsyncRead + Unpin>(
    mut incoming: Incoming<R>,
    queues: Vec<mpsc::Sender<Frame>>,
    answers: mpsc::Sender<Answer>,
) {
    let close = loop {
        match incoming.next(&answers).await {
            Ok(Said::Data(channel, data)) if channel % 2 == 0 => {
                if let Some(queue) = queues.get(usize::from(channel / 2)) {
                    // If this fails, the connection to the port has ended.
                    let _ = queue.send(Frame::data(0, data)).await;
                }
            }
            Ok(_) => {}
            Err(code) => break code,
        }
    };
    drop(queues);
    let _ = answers.send(Answer::Close(close)).await;
}

async fn to_client<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    is_base64: bool,
    mut sayings: mpsc::Receiver<Saying>,
    mut asked: mpsc::Receiver<Answer>,
) {
    loop {
        let goes_on = tokio::select! {
            biased;
            answer = asked.recv() => writer.answer(answer).await,
            saying = sayings.recv() => match saying {
                Some((channel, data)) => {
                    let written = channels::write(&mut writer, is_base64, channel, &data).await;
                    written.map(|()| true)
                }
                None => writer.close(code::NORMAL).await.map(|()| false),
            },
        };
        if !matches!(goes_on, Ok(true)) {
            break;
        }
    }
    writer.shutdown().await;
}

/// Serves one port until the pod closes the connection or the client disconnects.
async fn connection(
    pod: impl Dial,
    port: u16,
    data: u8,
    said: mpsc::Sender<Saying>,
    mut from_client: mpsc::Receiver<Frame>,
) {
    let error = data + 1;
    for channel in [data, error] {
        let number = Bytes::copy_from_slice(&port.to_le_bytes());
        if said.send((channel, number)).await.is_err() {
            return;
        }
    }
    let Tunnel {
        to_node,
        mut from_node,
    } = match pod.dial(port).await {
        Ok(tunnel) => tunnel,
        Err(status) => {
            let _ = said.send((error, status.message.into())).await;
            return;
        }
    };
    let inwards = async {
        while let Some(frame) = from_client.recv().await {
            let _ = to_node.send(frame).await;
        }
    };
    let outwards = async {
        while let Some(frame) = from_node.next().await {
            let saying = match frame {
                Ok(frame) if frame.data.is_empty() => continue,
                Ok(frame) => (data, frame.data),
                Err(status) => (error, status.message.into()),
            };
            if said.send(saying).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = inwards => {}
        () = outwards => {}
    }
}
