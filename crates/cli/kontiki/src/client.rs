//! The gRPC client of the administrative commands.

use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_proto::cluster::backup_service_client::BackupServiceClient;
use kontiki_proto::cluster::cluster_service_client::ClusterServiceClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Request, Status};

use crate::kubeconfig::Access;
use crate::pki::Pair;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a channel to the API server of a kubeconfig.
pub async fn channel(access: &Access) -> Result<Channel> {
    let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&access.ca_pem));
    if let Some(pair) = &access.identity {
        tls = tls.identity(Identity::from_pem(&pair.cert_pem, &pair.key_pem));
    }
    Channel::from_shared(format!("https://{}", access.endpoint()))?
        .tls_config(tls)?
        .connect_timeout(CONNECT_TIMEOUT)
        .connect()
        .await
        .with_context(|| access.silence())
}

/// As `channel`, to another `host:port`.
pub async fn channel_to(access: &Access, endpoint: String) -> Result<Channel> {
    channel(&access.at(&endpoint)).await
}

/// A name that the certificates of all replicas carry.
pub const SERVER_NAME: &str = "kubernetes";

/// Opens a channel to a replica, whatever its address is called.
pub async fn replica(endpoint: &str, ca_pem: &str, pair: &Pair) -> Result<Channel> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca_pem))
        .identity(Identity::from_pem(&pair.cert_pem, &pair.key_pem))
        .domain_name(SERVER_NAME);
    Channel::from_shared(format!("https://{endpoint}"))?
        .tls_config(tls)?
        .connect_timeout(CONNECT_TIMEOUT)
        .connect()
        .await
        .with_context(|| format!("no replica answers at {endpoint}"))
}

/// The administrative service, asked in a kubeconfig's name.
pub type Cluster = ClusterServiceClient<InterceptedService<Channel, Bearer>>;

/// Shows a kubeconfig's token, if it has one, with each call.
#[derive(Clone)]
pub struct Bearer(pub Option<MetadataValue<Ascii>>);

impl Bearer {
    /// The token of a kubeconfig.
    pub fn of(access: &Access) -> Result<Self> {
        let shown = |token: &String| format!("Bearer {token}").parse::<MetadataValue<Ascii>>();
        let shown = access.token.as_ref().map(shown).transpose();
        Ok(Self(shown.context("the kubeconfig's token is malformed")?))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(shown) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", shown.clone());
        }
        Ok(request)
    }
}

/// Opens a channel to the administrative service.
pub async fn cluster(access: &Access) -> Result<Cluster> {
    Ok(ClusterServiceClient::new(authorized(access).await?))
}

/// Opens a channel to the service that reports on backups.
pub async fn backups(
    access: &Access,
) -> Result<BackupServiceClient<InterceptedService<Channel, Bearer>>> {
    Ok(BackupServiceClient::new(authorized(access).await?))
}

/// Opens a channel that carries the token of a kubeconfig.
pub async fn authorized(access: &Access) -> Result<InterceptedService<Channel, Bearer>> {
    let shown = Bearer::of(access)?;
    let channel = channel(access).await?;
    Ok(InterceptedService::new(channel, shown))
}

/// A refused call, in one line.
pub fn refused(status: Status) -> anyhow::Error {
    anyhow::anyhow!("{}", status.message())
}
