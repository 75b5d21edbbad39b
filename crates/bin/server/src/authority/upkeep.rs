//! Reacts to credentials that have become invalid. It closes their connections, replaces this
//! replica's administrator certificate after a revocation, and signs a CA again if its dates are
//! not valid.

use std::time::Duration;

use anyhow::Result;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::{RESOURCE, voiding_record};
use kontiki_base::clock::SystemClock;
use kontiki_base::ticks;
use kontiki_consensus::Consensus;
use kontiki_pki::rotation::Rotation;
use kontiki_pki::{CertKeyPair, Subject};
use kontiki_replication::{Changes, Fenced, ReplicatedStore as _, while_leader};
use kontiki_state::Snapshot;
use tokio::time::{sleep, timeout};

use super::{Authorities, rotation};

/// How often the validity dates of certificates are checked.
const PERIOD: Duration = Duration::from_secs(2);
/// Pause after a failure to repair the CAs.
const RETRY: Duration = Duration::from_secs(30);

impl Authorities {
    /// Runs until it is aborted.
    pub async fn maintain(&self, consensus: &Consensus) {
        let repair = |store| self.repair_dates(store);
        let repairing = while_leader(consensus.clone(), consensus.leadership(), repair);
        tokio::join!(self.enforce_revocations(consensus), self.close_expired(), repairing);
    }

    async fn enforce_revocations(&self, consensus: &Consensus) {
        let changes = Changes::of_resource(consensus.store(), RESOURCE);
        loop {
            let snapshot = consensus.store().snapshot();
            self.clients.connections().close_if(|cert| voiding_record(&snapshot, cert).is_some());
            let replaced = self.replace_revoked_admin(&snapshot);
            drop(snapshot);
            match replaced {
                Ok(()) => changes.next().await,
                Err(error) => {
                    tracing::error!("failed to replace the administrator's certificate: {error:#}");
                    let _ = timeout(RETRY, changes.next()).await;
                }
            }
        }
    }

    /// Keeps the kubeconfig in the data directory working, so that no revocation can lock everybody
    /// out.
    fn replace_revoked_admin(&self, snapshot: &Snapshot) -> Result<()> {
        let Some(admin) = CertKeyPair::load(&self.dir, "admin")? else {
            return self.write_kubeconfig();
        };
        let PeerCert(cert) = PeerCert::new(kontiki_pki::first_der(&admin.cert_pem)?.into());
        if voiding_record(snapshot, &cert).is_none() {
            return Ok(());
        }
        let subject = Subject::admin().issued_at(snapshot.revision());
        let admin = self.current().api.issue(&subject)?;
        admin.save(&self.dir, "admin")?;
        tracing::info!("the administrator's certificate was revoked; writing a new kubeconfig");
        self.write_kubeconfig()
    }

    async fn close_expired(&self) {
        let clock = SystemClock::shared();
        loop {
            // Otherwise a node's session would stay open after its certificate has expired, while
            // the node's other calls are refused.
            let now_unix_ms = clock.unix_ms();
            self.clients.connections().close_if(|cert| !cert.is_current(now_unix_ms));
            ticks::next(PERIOD).await;
        }
    }

    async fn repair_dates(&self, store: Fenced<Consensus>) {
        loop {
            if let Err(error) = self.redate(&store).await {
                tracing::error!("failed to repair the certificate authorities: {error:#}");
                sleep(RETRY).await;
            }
            ticks::next(PERIOD).await;
        }
    }

    async fn redate(&self, consensus: &Fenced<Consensus>) -> Result<()> {
        let problem = || {
            let now = self.current();
            [&*now.api, &now.peers, &now.front_proxy]
                .into_iter()
                .find_map(|authority| kontiki_pki::check_dates(authority.cert_pem()).err())
        };
        if problem().is_none() {
            return Ok(());
        }
        // An earlier leader may have repaired the CAs already.
        consensus.read_barrier().await?;
        let snapshot = consensus.store().snapshot();
        self.follow(&snapshot)?;
        let Some(problem) = problem() else {
            return Ok(());
        };
        tracing::warn!("a certificate authority {problem}. Signing it again with the same key.");
        let redated = Rotation::redate(rotation::latest(&snapshot).as_ref(), self.files())?;
        Ok(rotation::propose(consensus, &snapshot, &redated).await?)
    }
}
