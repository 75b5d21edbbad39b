//! The client of `pods/exec` and `pods/attach`, over Kubernetes' WebSocket protocols.
//!
//! [`connect`] opens a connection. Callers should split it and run [`send`] and [`receive`]
//! concurrently, because a command can stop reading input until its output has been read.

mod websocket;

use anyhow::{Context as _, Result, bail};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::websocket::Forbidden;
use self::websocket::Message;
use crate::api::ApiClient;
use crate::typed::Decode as _;

/// The channel numbers of the protocols. The first byte of each message is a channel number.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

pub type Stream = TokioIo<Upgraded>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    V4,
    /// Adds [`Input::CloseStdin`]. Clusters before Kubernetes 1.30 lack it.
    V5,
}

#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub protocol: Protocol,
    pub stdin: bool,
    /// With a terminal, all output arrives as [`Output::Stdout`].
    pub tty: bool,
}

/// A message to the server.
#[derive(Debug)]
pub enum Input {
    Stdin(Vec<u8>),
    CloseStdin,
    /// The terminal's new size, in JSON.
    Resize(String),
    Pong(Vec<u8>),
}

/// A message from the server.
#[derive(Debug)]
pub enum Output {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
    /// The caller must answer with an [`Input::Pong`] with the same data, or a proxy may close the
    /// connection.
    Ping(Vec<u8>),
    /// The command has ended. This is the last message.
    Ended(Status),
}

/// Opens a connection. `path` is the path of a pod's `exec` or `attach` subresource, and its query
/// must name the container. `attach` takes no command.
pub async fn connect(
    api: &ApiClient,
    path: &str,
    command: &[impl AsRef<str>],
    Options { protocol, stdin, tty }: Options,
) -> Result<Stream> {
    let mut path = format!("{path}&stdin={stdin}&stdout=true&stderr={}&tty={tty}", !tty);
    for word in command {
        path += &format!("&command={}", utf8_percent_encode(word.as_ref(), NON_ALPHANUMERIC));
    }
    let protocol = match protocol {
        Protocol::V4 => "v4.channel.k8s.io",
        Protocol::V5 => "v5.channel.k8s.io",
    };
    websocket::connect(api, &path, protocol).await
}

pub async fn send(writer: &mut (impl AsyncWrite + Unpin), input: Input) -> Result<()> {
    let message = match input {
        Input::Stdin(data) => Message::Data([&[STDIN], data.as_slice()].concat()),
        Input::CloseStdin => Message::Data(vec![CLOSE, STDIN]),
        Input::Resize(size) => Message::Data([&[RESIZE], size.as_bytes()].concat()),
        Input::Pong(data) => Message::Pong(data),
    };
    websocket::write(writer, &message).await
}

/// Reads the next message that is not empty. The end of the connection is an error.
pub async fn receive(reader: &mut (impl AsyncRead + Unpin)) -> Result<Output> {
    const LOST: &str = "the connection ended before the command did";
    loop {
        let data = match websocket::read(reader).await.context(LOST)? {
            Message::Data(data) => data,
            Message::Ping(data) => return Ok(Output::Ping(data)),
            Message::Pong(_) => continue,
            Message::Close => bail!(LOST),
        };
        match data.split_first() {
            Some((_, [])) => {}
            Some((&STDOUT, output)) => return Ok(Output::Stdout(output.to_vec())),
            Some((&STDERR, output)) => return Ok(Output::Stderr(output.to_vec())),
            Some((&STATUS, status)) => {
                let status: Value =
                    serde_json::from_slice(status).context("the command's status is not JSON")?;
                return Status::decode(&status).map(Output::Ended);
            }
            _ => {}
        }
    }
}
