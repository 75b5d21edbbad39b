//! Runs a gateway in its own process: its certificate, its connection to the replicas, and its listener. It has no private keys
//! except its own and stores no objects.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_apiserver::relay::Replicas;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_grpc::remote::{Identity, Remote};
use kontiki_proto::cluster::{RenewCertificateRequest, RenewCertificateResponse};
use kontiki_rest::tls::ClientCerts;
use kontiki_rest::{ListenerState, OpenConnections, relay, tls};
use tokio::sync::watch;

use crate::config::GatewayConfig;
use crate::renewal::{GatewayRepair, Kept, Signer, Trusted, supersedes};
use crate::server::listen::Port;
use crate::serving::{places, replica_picker, told_to_end};
use crate::{join, pki};

/// How often the replicas are asked which authorities to trust: gateways are few, nothing else tells them, and a rotation
/// waits for them.
const RENEW_PERIOD: Duration = Duration::from_secs(2);

/// Runs until SIGTERM or SIGINT.
pub async fn run(config: GatewayConfig) -> Result<()> {
    // Bound before anything else: a taken port is found at once and changes nothing.
    let port = Port::bind(config.listen, false)?;
    let picker = replica_picker(&config.servers, &config.data_dir);
    if let Some(from) = &config.join {
        picker.learn(&join::gateway(&config, from).await?);
    }
    let servers = picker.candidates();
    let kept = Kept {
        dir: config.data_dir.join("pki"),
        name: "gateway",
    };
    let identity = identity(&kept)?;
    show_end(&identity.cert_pem)?;
    let cert = tls::ServerCert::from_pem(&identity.cert_pem, &identity.key_pem)?;
    let clients = ClientCerts::under(&identity.ca_pem)?;
    let shown = identity.cert_pem.clone();
    let tls = Arc::new(tls::server_config(cert.clone(), clients.clone())?);
    let remote = Arc::new(Remote::new(picker.clone(), identity));
    let (report, unavailable) = watch::channel(false);
    let following = spawn(TaskKind::Housekeeping, remote.clone().follow(report));
    let (repair, connections) = (GatewayRepair::new(&config, picker), clients.connections());
    let renewal = spawn(
        TaskKind::Housekeeping,
        renew(kept, remote.clone(), cert, shown, clients, repair),
    );
    let revocations = relay::follow_revocations(remote.clone(), connections.clone());
    let revocations = spawn(TaskKind::Housekeeping, revocations);
    let router = relay::router(remote as Arc<dyn Replicas>);
    let listener = port.listen()?;
    tracing::info!(name = config.name, listen = %config.listen, ?servers, "serving");
    let end = told_to_end()?;
    let shutdown = async {
        end.await;
        tracing::info!("stopping");
    };
    let state = ListenerState {
        places: places()?,
        connections: OpenConnections::default(),
        unavailable,
    };
    let faces = kontiki_rest::Faces::from(router).tracking(connections);
    kontiki_rest::serve(listener, tls, faces, state, Box::pin(shutdown)).await;
    following.abort();
    renewal.abort();
    revocations.abort();
    Ok(())
}

fn identity(kept: &Kept) -> Result<Identity> {
    let Some(trusted) = kept.load()? else {
        bail!(
            "this gateway has no certificate in {}; join with --join and --token-file (see `kontiki token create --role gateway`)",
            kept.dir.display()
        );
    };
    Ok(shown(trusted))
}

fn shown(trusted: Trusted) -> Identity {
    Identity {
        ca_pem: trusted.ca_pem,
        cert_pem: trusted.pair.cert_pem,
        key_pem: trusted.pair.key_pem,
    }
}

impl Signer for Arc<Remote> {
    async fn renew(
        &self,
        trusted: &Trusted,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse> {
        // The connections that are open may show an older certificate.
        self.show(shown(trusted.clone()));
        let asked = kontiki_proto::api::RenewCertificateRequest {
            csr_pem: request.csr_pem,
            ca_digest: request.ca_digest,
        };
        let answer = self.renew_certificate(asked).await?;
        Ok(RenewCertificateResponse {
            certificate_pem: answer.certificate_pem,
            ca_pem: answer.ca_pem,
            server_endpoints: answer.server_endpoints,
        })
    }
}

/// Reports when the certificate ends, for the alert that it was not renewed.
fn show_end(cert_pem: &str) -> Result<()> {
    let end_unix_s = pki::expires_unix_s(cert_pem)?.unsigned_abs();
    METRICS.certificate_expires_seconds.set(end_unix_s);
    Ok(())
}

/// Renews the certificate in time, and follows the rotation of the cluster's authorities, until it is aborted.
async fn renew(
    kept: Kept,
    remote: Arc<Remote>,
    cert: Arc<tls::ServerCert>,
    mut shown: String,
    clients: ClientCerts,
    mut repair: GatewayRepair,
) {
    loop {
        repair.run(&kept, &remote).await;
        if let Err(error) = renew_once(&kept, &remote, &cert, &mut shown, &clients).await {
            tracing::warn!("the certificate cannot be renewed: {error:#}");
        }
        tokio::time::sleep(RENEW_PERIOD).await;
    }
}

async fn renew_once(
    kept: &Kept,
    remote: &Arc<Remote>,
    cert: &tls::ServerCert,
    shown_cert: &mut String,
    clients: &ClientCerts,
) -> Result<()> {
    let apply = |trusted: &Trusted| {
        if supersedes(trusted, shown_cert)? {
            cert.renew(&trusted.pair.cert_pem, &trusted.pair.key_pem)?;
            shown_cert.clone_from(&trusted.pair.cert_pem);
        }
        clients.renew(&trusted.ca_pem)?;
        show_end(&trusted.pair.cert_pem)
    };
    let (trusted, servers) = kept.follow(remote, apply).await?;
    remote.learn(&servers);
    remote.show(shown(trusted));
    Ok(())
}
