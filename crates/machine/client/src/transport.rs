//! Opens TLS connections to an API server, directly or through a proxy, for the clients that
//! `kube-client` cannot replace: gRPC and the bare HTTPS client.

use std::sync::Arc;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use percent_encoding::percent_decode_str;
use rustls::pki_types::ServerName;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::ServiceExt as _;

use crate::config::ClientConfig;

/// rustls reads 4 KiB at a time, which would be one system call for every three watch events.
const READ_BUFFER_BYTES: usize = 64 << 10;

pub(crate) async fn connect_tcp(config: &ClientConfig) -> Result<TcpStream> {
    let Some(proxy) = &config.options.proxy else {
        return Ok(kontiki_outbound::tcp::connect(config.endpoint()).await?);
    };
    let server = config.server.parse()?;
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    // The connector divides this timeout among the addresses of the proxy.
    connector.set_connect_timeout(Some(kontiki_base::limits::HANDSHAKE_TIMEOUT));
    if proxy.scheme_str() != Some("http") {
        let socks = SocksV5::new(proxy.clone(), connector);
        return Ok(socks.oneshot(server).await?.into_inner());
    }
    let mut tunnel = Tunnel::new(proxy.clone(), connector);
    let authority = proxy.authority().map_or("", |it| it.as_str());
    if let Some((user_info, _)) = authority.split_once('@') {
        let user_info: Vec<u8> = percent_decode_str(user_info).collect();
        tunnel = tunnel.with_auth(format!("Basic {}", STANDARD.encode(user_info)).parse()?);
    }
    Ok(tunnel.oneshot(server).await?.into_inner())
}

pub(crate) async fn connect_tls(
    config: &ClientConfig,
    tls: Arc<rustls::ClientConfig>,
    tcp: TcpStream,
) -> Result<TlsStream<BufReader<TcpStream>>> {
    let name = config.options.tls_server_name.as_deref();
    let name = ServerName::try_from(name.unwrap_or(config.host()).to_owned())?;
    tcp.set_nodelay(true)?;
    let tcp = BufReader::with_capacity(READ_BUFFER_BYTES, tcp);
    Ok(TlsConnector::from(tls).connect(name, tcp).await?)
}
