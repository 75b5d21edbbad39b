//! The gRPC client of the administrative commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use http::{HeaderMap, Uri};
use hyper_util::rt::TokioIo;
use kontiki_internal_proto::cluster as v2;
pub use kontiki_internal_proto::cluster::StoreUsage;
use kontiki_internal_proto::v1::cluster::status_from_v1;
use kontiki_pki::CertKeyPair;
use kontiki_proto::cluster::backup_service_client::BackupServiceClient;
use kontiki_proto::cluster::cluster_service_client::ClusterServiceClient;
use kontiki_proto::cluster::{GetStatusRequest, GetStatusResponse};
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Request, Response, Status};

use crate::config::ClientConfig;
use crate::transport;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A host name that the certificates of all replicas contain.
pub const SERVER_NAME: &str = "kubernetes";

/// A channel that sends the client's token and impersonation with each call.
pub type AuthorizedChannel = InterceptedService<Channel, AuthHeaders>;
pub type Cluster = ClusterServiceClient<AuthorizedChannel>;
/// Free bytes by replica. Replicas that are unreachable or do not report the value are missing.
pub type FreeBytes = BTreeMap<u64, u64>;

/// Opens a channel to an API server. It presents the client certificate, but no token.
pub async fn channel(config: &ClientConfig) -> Result<Channel> {
    let mut tls = config.tls_config()?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = Arc::new(tls);
    let target = Arc::new(config.clone());
    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        let target = target.clone();
        async move {
            let tcp = transport::connect_tcp(&target).await?;
            transport::connect_tls(&target, tls, tcp).await.map(TokioIo::new)
        }
    });
    // The scheme `http` keeps tonic from adding TLS on top of the connector's.
    Channel::from_shared(format!("http://{}", config.endpoint()))?
        .origin(config.server.parse()?)
        .connect_timeout(CONNECT_TIMEOUT)
        .connect_with_connector(connector)
        .await
        // tonic's own layers only add "transport error" and repeat the cause.
        .map_err(|error| anyhow::anyhow!("{}", anyhow::Error::new(error).root_cause()))
        .with_context(|| config.unreachable_hint())
}

/// Like `channel`, to another `host:port`.
pub async fn channel_to(config: &ClientConfig, endpoint: String) -> Result<Channel> {
    channel(&config.at(&endpoint)).await
}

/// Opens a channel to a replica, and verifies it by `SERVER_NAME` instead of its address.
pub async fn replica(endpoint: &str, ca_pem: &str, pair: &CertKeyPair) -> Result<Channel> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca_pem))
        .identity(Identity::from_pem(&pair.cert_pem, &pair.key_pem))
        .timeout(kontiki_base::limits::HANDSHAKE_TIMEOUT)
        .domain_name(SERVER_NAME);
    Channel::from_shared(format!("https://{endpoint}"))?
        .tls_config(tls)?
        .connect_timeout(CONNECT_TIMEOUT)
        .connect()
        .await
        .with_context(|| format!("no replica answers at {endpoint}"))
}

/// Adds the client's token and impersonation to the metadata of each call.
#[derive(Clone)]
pub struct AuthHeaders(HeaderMap);

impl Interceptor for AuthHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let mut headers = std::mem::take(request.metadata_mut()).into_headers();
        headers.extend(self.0.clone());
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        Ok(request)
    }
}

pub fn authorize(channel: Channel, config: &ClientConfig) -> Result<AuthorizedChannel> {
    let headers = AuthHeaders(config.auth_headers()?);
    Ok(InterceptedService::new(channel, headers))
}

/// Connects a generated client, given by its `with_origin` constructor, which honours a path in the
/// server's URL.
pub async fn connect<T>(
    config: &ClientConfig,
    with_origin: fn(AuthorizedChannel, Uri) -> T,
) -> Result<T> {
    let channel = authorize(channel(config).await?, config)?;
    Ok(with_origin(channel, config.server.parse()?))
}

pub async fn cluster(config: &ClientConfig) -> Result<Cluster> {
    connect(config, ClusterServiceClient::with_origin).await
}

/// The status of the cluster, the free disk space of its replicas, and the store's usage if the
/// store has a quota.
pub async fn status(
    config: &ClientConfig,
) -> Result<(GetStatusResponse, FreeBytes, Option<StoreUsage>)> {
    let channel = authorize(channel(config).await?, config)?;
    let origin: Uri = config.server.parse()?;
    let mut client = v2::cluster_service_client::ClusterServiceClient::with_origin(
        channel.clone(),
        origin.clone(),
    );
    let response = match client.get_status(v2::GetStatusRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let mut client = ClusterServiceClient::with_origin(channel, origin);
            client.get_status(GetStatusRequest {}).await.map(status_from_v1)
        }
        response => response,
    };
    let response = response.map_err(status_error)?.into_inner();
    let summary = response.summary.context("the replica's response has no status")?;
    Ok((summary, response.free_bytes, response.store))
}

pub async fn backups(config: &ClientConfig) -> Result<BackupServiceClient<AuthorizedChannel>> {
    connect(config, BackupServiceClient::with_origin).await
}

/// Awaits a call and returns its message, or the error of [`status_error`].
pub async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    call.await.map(Response::into_inner).map_err(status_error)
}

/// Converts a failed call to an error that only consists of the server's message.
pub fn status_error(status: Status) -> anyhow::Error {
    anyhow::anyhow!("{}", status.message())
}
