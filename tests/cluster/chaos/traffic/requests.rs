//! What the clients of the application send. None of them retries.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::StreamExt as _;
use http::header::{CONNECTION, HOST};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use tokio::net::{TcpStream, UdpSocket};

use super::load::Client;

type Connection = SendRequest<Empty<Bytes>>;

/// An address of the application.
#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    pub ip: Ipv4Addr,
}

#[derive(Clone)]
pub enum Work {
    /// Requests at a steady pace, however long the earlier ones take.
    NewConnections(Target),
    /// Requests on one connection, until a response announces its end.
    KeepAlive(Target),
    /// One endless response, of which each part counts as a request.
    LongResponse(Target),
    Queries {
        server: SocketAddr,
        name: String,
        expected: Ipv4Addr,
    },
}

impl Work {
    /// Runs until the client is stopped and its last request has ended.
    pub async fn run(&self, client: &Client) {
        let mut ticks = pin!(client.ticks());
        match self {
            Self::NewConnections(target) => {
                let request = |()| client.record(async { target.fetch(&mut None).await });
                ticks.for_each_concurrent(None, request).await;
            }
            Self::KeepAlive(target) => {
                let mut connection = None;
                while ticks.next().await.is_some() {
                    client.record(target.fetch(&mut connection)).await;
                }
            }
            Self::LongResponse(target) => {
                let mut response = None;
                while ticks.next().await.is_some() {
                    client.record(target.read_part(&mut response)).await;
                }
            }
            Self::Queries { server, name, expected } => {
                let query = |()| client.record(resolve(*server, name, *expected));
                ticks.for_each_concurrent(None, query).await;
            }
        }
    }
}

impl Target {
    pub fn host(name: &str) -> String {
        format!("{name}.test")
    }

    async fn connect(&self) -> Result<Connection> {
        let stream = TcpStream::connect((self.ip, 80)).await.context("failed to connect")?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        spawn(TaskKind::Command, driver);
        Ok(connection)
    }

    async fn get(&self, connection: &mut Connection, path: &str) -> Result<Response<Incoming>> {
        let request = Request::get(path).header(HOST, Self::host(self.name)).body(Empty::new())?;
        connection.ready().await.context("the connection was closed without notice")?;
        let response = connection.send_request(request).await.context("no response")?;
        ensure!(response.status() == 200, "status {}", response.status());
        Ok(response)
    }

    /// Returns the page, which names its pod. `kept` keeps the connection if it can be used again.
    async fn fetch(&self, kept: &mut Option<Connection>) -> Result<Bytes> {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let response = self.get(&mut connection, "/").await?;
        let is_last = response.headers().get(CONNECTION).is_some_and(|it| it == "close");
        let page = response.into_body().collect().await.context("the page was cut")?.to_bytes();
        *kept = (!is_last).then_some(connection);
        Ok(page)
    }

    /// Reads the next part of the endless response, which it requests first if `kept` is empty.
    async fn read_part(&self, kept: &mut Option<(Connection, Incoming)>) -> Result<Bytes> {
        let (connection, mut body) = match kept.take() {
            Some(open) => open,
            None => {
                let mut connection = self.connect().await?;
                let body = self.get(&mut connection, "/stream").await?.into_body();
                (connection, body)
            }
        };
        let frame = body.frame().await.context("the response has ended")?;
        let part = frame.context("the response was cut")?.into_data().ok().context("trailers")?;
        *kept = Some((connection, body));
        Ok(part)
    }
}

/// Sends one query for an A record, whose address ends the response.
async fn resolve(server: SocketAddr, name: &str, expected: Ipv4Addr) -> Result<Bytes> {
    let mut query = vec![0_u8, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut response = Vec::with_capacity(512);
    socket.recv_buf(&mut response).await?;
    ensure!(response.ends_with(&expected.octets()), "wrong response {response:02x?}");
    Ok(response.into())
}
