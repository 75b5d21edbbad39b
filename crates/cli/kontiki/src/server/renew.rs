//! Renews certificates and follows the rotation of the cluster's authorities, without a restart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::outbound::Identity;
use kontiki_base::metrics::METRICS;
use kontiki_consensus::{Consensus, PeerTls};
use kontiki_rest::tls::ServerCert;
use kontiki_state::Interest;
use kontiki_state::command::CONFIGURATION;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::authority::Authorities;
use super::directory::Addresses;
use crate::config::ServerConfig;
use crate::pki::ClockSteps;

const PERIOD: Duration = Duration::from_secs(6 * 3600);
/// After a failure.
const RETRY: Duration = Duration::from_secs(10);

/// Looks after certificates until aborted.
pub async fn run(
    config: ServerConfig,
    authorities: Arc<Authorities>,
    cert: Arc<ServerCert>,
    consensus: Consensus,
    api: ApiServer,
) {
    let changed = Arc::new(Notify::new());
    let waker = changed.clone();
    let _subscription = consensus.store().subscribe(
        &Interest::resource(CONFIGURATION),
        Arc::new(move || waker.notify_one()),
    );
    let mut clock_steps = ClockSteps::of_system();
    let renewing = async {
        loop {
            // At once at the start: a step of a rotation may have been cut off, or taken while this replica was away.
            let renewed = renew(&config, &authorities, &cert, &consensus, &api);
            if let Err(error) = renewed {
                tracing::error!("certificates cannot be renewed: {error:#}");
                sleep(RETRY).await;
                continue;
            }
            tokio::select! {
                _ = timeout(PERIOD, changed.notified()) => {}
                () = clock_steps.next() => {}
            }
        }
    };
    // In one task, because both write the kubeconfig.
    tokio::select! {
        () = renewing => {}
        () = authorities.keep_up(&consensus) => {}
    }
}

fn renew(
    config: &ServerConfig,
    authorities: &Authorities,
    cert: &ServerCert,
    consensus: &Consensus,
    api: &ApiServer,
) -> Result<()> {
    authorities.follow(&consensus.store().snapshot())?;
    authorities.set_addresses(Addresses::current(config, consensus));
    let signers = authorities.now();
    let gateway = authorities.gateway_pair(config)?;
    cert.renew(&gateway.cert_pem, &gateway.key_pem)?;
    let peer = authorities.peer_pair(consensus.id())?;
    consensus.renew_peer_tls(&PeerTls {
        ca_pem: authorities.now().peers.cert_pem().to_owned(),
        cert_pem: peer.cert_pem,
        key_pem: peer.key_pem,
    })?;
    authorities.write_kubeconfig()?;
    show_to_extensions(authorities, api)?;
    authorities.note_in_use(&signers);
    let first = authorities.ends().map(|(_, unix_s)| unix_s).min();
    METRICS
        .certificate_expires_seconds
        .set(first.unwrap_or(0).unsigned_abs());
    Ok(())
}

/// Gives the API server the certificate that aggregated API servers are shown.
pub fn show_to_extensions(authorities: &Authorities, api: &ApiServer) -> Result<()> {
    let pair = authorities.front_proxy_pair()?;
    let identity = Identity::from_pem(pair.cert_pem.as_bytes(), pair.key_pem.as_bytes())
        .map_err(anyhow::Error::msg)?;
    api.aggregation().set_identity(identity);
    Ok(())
}
