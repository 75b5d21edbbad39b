//! Renews certificates and follows the rotation of the cluster's CAs, without a restart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_apiserver::extensions::outbound::Identity;
use kontiki_apiserver::{ApiServer, KUBELET_CLIENT, Kubelets};
use kontiki_base::metrics::METRICS;
use kontiki_config::ServerConfig;
use kontiki_consensus::Consensus;
use kontiki_pki::{CertKeyPair, ClockSteps, Subject};
use kontiki_replication::Changes;
use kontiki_rest::tls::ServerCert;
use kontiki_state::command::CONFIGURATION;
use tokio::time::{sleep, timeout};

use super::authority::Authorities;
use super::directory::Addresses;

const PERIOD: Duration = Duration::from_secs(6 * 3600);
const RETRY: Duration = Duration::from_secs(10);

/// Keeps this replica's certificates up to date until the task is aborted.
pub async fn run(
    config: ServerConfig,
    authorities: Arc<Authorities>,
    cert: Arc<ServerCert>,
    consensus: Consensus,
    api: ApiServer,
    kubelets: Arc<Kubelets>,
) {
    let changes = Changes::of_resource(consensus.store(), CONFIGURATION);
    let mut clock_steps = ClockSteps::start();
    let renewing = async {
        loop {
            // Renew right at startup too: a rotation step may have been interrupted, or taken while
            // this replica was down.
            let renewed = renew(&config, &authorities, &cert, &consensus, &api, &kubelets);
            if let Err(error) = renewed {
                tracing::error!("failed to renew the certificates: {error:#}");
                sleep(RETRY).await;
                continue;
            }
            tokio::select! {
                _ = timeout(PERIOD, changes.next()) => {}
                () = clock_steps.next() => {}
            }
        }
    };
    // Both run in one task, because both write the kubeconfig.
    tokio::select! {
        () = renewing => {}
        () = authorities.maintain(&consensus) => {}
    }
}

fn renew(
    config: &ServerConfig,
    authorities: &Authorities,
    cert: &ServerCert,
    consensus: &Consensus,
    api: &ApiServer,
    kubelets: &Kubelets,
) -> Result<()> {
    authorities.follow(&consensus.store().snapshot())?;
    authorities.set_addresses(Addresses::current(config, consensus));
    let signers = authorities.current();
    let gateway = authorities.server_pair(config)?;
    cert.renew(&gateway.cert_pem, &gateway.key_pem)?;
    consensus.renew_peer_tls(&authorities.peer_tls(consensus.id())?)?;
    authorities.write_kubeconfig()?;
    set_client_identities(authorities, api, kubelets)?;
    authorities.mark_in_use(&signers);
    let earliest = authorities.expiries().map(|(_, unix_s)| unix_s).min();
    METRICS.certificate_expires_seconds.set(earliest.unwrap_or(0).unsigned_abs());
    Ok(())
}

/// Sets the client certificates that the API server presents to aggregated API servers and to
/// kubelets. The latter is only kept in memory.
pub fn set_client_identities(
    authorities: &Authorities,
    api: &ApiServer,
    kubelets: &Kubelets,
) -> Result<()> {
    let load =
        |pair: CertKeyPair| Identity::from_pem(pair.cert_pem.as_bytes(), pair.key_pem.as_bytes());
    let front_proxy = load(authorities.front_proxy_pair()?)
        .context("failed to load the client certificate for aggregated API servers")?;
    api.aggregation().set_identity(front_proxy);
    let subject = Subject { name: KUBELET_CLIENT.to_owned(), client: true, ..Subject::default() };
    let identity = load(authorities.current().api.issue(&subject)?)
        .context("failed to load the client certificate for kubelets")?;
    kubelets.set_identity(&identity).context("failed to use the client certificate for kubelets")
}
