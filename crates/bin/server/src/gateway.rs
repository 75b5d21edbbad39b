//! Runs a standalone gateway: its certificate, its connection to the replicas, and its listener. A
//! gateway stores no objects and holds no private key but its own.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::LocalBoxFuture;
use kontiki_apiserver::watch::relay::Replicas;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::GatewayConfig;
use kontiki_failover::replica_picker;
use kontiki_grpc::remote::{Identity, RemoteReplicas};
use kontiki_io::signal::shutdown_signal;
use kontiki_join::renewal::{CertificateFiles, Credentials, GatewayRepair, Signer, supersedes};
use kontiki_proto::cluster::{RenewCertificateRequest, RenewCertificateResponse};
use kontiki_rest::tls::ClientCerts;
use kontiki_rest::{ListenerState, OpenConnections, relay, tls};
use tokio::sync::watch;

use crate::listen::Port;
use crate::process::connection_limits;

/// How often the gateway polls the replicas for the trusted CAs. The period is short, because
/// gateways are not notified and a rotation waits for them. The load is small, because a cluster
/// has few gateways.
const RENEW_PERIOD: Duration = Duration::from_secs(2);

/// Runs until SIGTERM or SIGINT.
pub fn run(config: GatewayConfig) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(run_gateway(config))
}

async fn run_gateway(config: GatewayConfig) -> Result<()> {
    // Bind first, so that a port conflict fails before anything is changed.
    let port = Port::bind(config.listen, false)?;
    let picker = replica_picker(&config.servers, &config.data_dir);
    if let Some(from) = &config.join {
        picker.set_members(&kontiki_join::gateway(&config, from).await?);
    }
    let servers = picker.candidates();
    let cert_files = CertificateFiles { dir: config.data_dir.join("pki"), name: "gateway" };
    let identity = identity(&cert_files)?;
    export_expiry(&identity.cert_pem)?;
    let cert = tls::ServerCert::from_pem(&identity.cert_pem, &identity.key_pem)?;
    let clients = ClientCerts::from_pem(&identity.ca_pem)?;
    let served_cert = identity.cert_pem.clone();
    let tls = Arc::new(tls::server_config(cert.clone(), clients.clone())?);
    let remote = Arc::new(RemoteReplicas::new(picker.clone(), identity));
    let (report, unavailable) = watch::channel(false);
    let following = spawn(TaskKind::Housekeeping, remote.clone().follow(report));
    let certificate = CertificateFiles { dir: cert_files.dir.clone(), ..cert_files };
    let is_unavailable = unavailable.clone();
    let upgrades = kontiki_upgrade::serve_requests(picker.clone(), certificate, move || {
        !*is_unavailable.borrow()
    });
    let repair = GatewayRepair::new(&config, picker);
    let connections = clients.connections();
    let renewal =
        renew(cert_files, remote.clone(), cert, served_cert, clients, repair, unavailable.clone());
    let renewal = spawn(TaskKind::Housekeeping, renewal);
    let revocations = relay::follow_revocations(remote.clone(), connections.clone());
    let revocations = spawn(TaskKind::Housekeeping, revocations);
    let max_watches = config.watch_limit()?;
    let router =
        relay::router(remote as Arc<dyn Replicas>, config.watch_history_bytes()?, max_watches);
    let router = kontiki_dashboard::mount_on_gateway(router, config.dashboard);
    let listener = port.listen()?;
    tracing::info!(name = config.name, listen = %config.listen, ?servers, "serving");
    let end = shutdown_signal()?;
    let upgrades = spawn(TaskKind::Housekeeping, upgrades);
    let shutdown = async {
        end.await;
        tracing::info!("stopping");
    };
    let state = ListenerState {
        limiter: connection_limits(max_watches)?,
        connections: OpenConnections::default(),
        unavailable,
    };
    let routers = kontiki_rest::Routers::from(router).track_connections(connections);
    kontiki_rest::serve(listener, tls, routers, state, Box::pin(shutdown)).await;
    following.abort();
    upgrades.abort();
    renewal.abort();
    revocations.abort();
    Ok(())
}

fn identity(cert_files: &CertificateFiles) -> Result<Identity> {
    let Some(credentials) = cert_files.load()? else {
        bail!(
            "this gateway has no certificate in {}. Create a token with `kontiki token create \
             --role gateway`, and join with --join and --token-file.",
            cert_files.dir.display()
        );
    };
    Ok(remote_identity(credentials))
}

fn remote_identity(credentials: Credentials) -> Identity {
    Identity {
        ca_pem: credentials.ca_pem,
        cert_pem: credentials.pair.cert_pem,
        key_pem: credentials.pair.key_pem,
    }
}

/// Renews through the gateway's existing connection to the replicas.
struct RemoteSigner(Arc<RemoteReplicas>);

impl Signer for RemoteSigner {
    async fn renew(
        &self,
        credentials: &Credentials,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse> {
        // Open connections may still present an older certificate.
        self.0.set_identity(remote_identity(credentials.clone()));
        let request = kontiki_proto::api::RenewCertificateRequest {
            csr_pem: request.csr_pem,
            ca_digest: request.ca_digest,
        };
        let response = self.0.renew_certificate(request).await?;
        Ok(RenewCertificateResponse {
            certificate_pem: response.certificate_pem,
            ca_pem: response.ca_pem,
            server_endpoints: response.server_endpoints,
        })
    }
}

/// Exports the certificate's expiry as a metric, for alerts on failed renewals.
fn export_expiry(cert_pem: &str) -> Result<()> {
    let expiry_unix_s = kontiki_pki::expires_unix_s(cert_pem)?.unsigned_abs();
    METRICS.certificate_expires_seconds.set(expiry_unix_s);
    Ok(())
}

/// Renews the certificate in time, and follows the rotation of the cluster's CAs, until it is
/// aborted.
async fn renew(
    cert_files: CertificateFiles,
    remote: Arc<RemoteReplicas>,
    cert: Arc<tls::ServerCert>,
    mut served_cert: String,
    clients: ClientCerts,
    mut repair: GatewayRepair,
    mut unavailable: watch::Receiver<bool>,
) {
    // Wait until a replica is picked, or until none can be reached. Otherwise the gateway might
    // poll another replica just once. That replica would keep listing the gateway as behind, and
    // delay the next step of a rotation.
    let _ = unavailable.changed().await;
    loop {
        repair.run(&cert_files, &RemoteSigner(remote.clone())).await;
        if let Err(error) =
            renew_once(&cert_files, &remote, &cert, &mut served_cert, &clients).await
        {
            tracing::warn!("failed to renew the certificate: {error:#}");
        }
        tokio::time::sleep(RENEW_PERIOD).await;
    }
}

async fn renew_once(
    cert_files: &CertificateFiles,
    remote: &Arc<RemoteReplicas>,
    cert: &tls::ServerCert,
    served_cert: &mut String,
    clients: &ClientCerts,
) -> Result<()> {
    let apply = |credentials: &Credentials| {
        if supersedes(credentials, served_cert)? {
            cert.renew(&credentials.pair.cert_pem, &credentials.pair.key_pem)?;
            served_cert.clone_from(&credentials.pair.cert_pem);
        }
        clients.renew(&credentials.ca_pem)?;
        export_expiry(&credentials.pair.cert_pem)
    };
    let (credentials, servers) = cert_files.follow(&RemoteSigner(remote.clone()), apply).await?;
    remote.learn_endpoints(&servers);
    remote.set_identity(remote_identity(credentials));
    Ok(())
}
