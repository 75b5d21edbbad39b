//! Reacts to credentials that have become invalid: closes their connections, replaces this
//! replica's own administrator certificate after a revocation, and repairs authorities that are out
//! of date.

use std::time::Duration;

use anyhow::Result;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::{RESOURCE, voiding_record};
use kontiki_base::clock::SystemClock;
use kontiki_consensus::Consensus;
use kontiki_pki::rotation::Rotation;
use kontiki_pki::{CertKeyPair, Subject};
use kontiki_state::Snapshot;
use tokio::time::{Instant, timeout};

use super::{Authorities, rotation};
use crate::{setting, ticks};

/// How often dates are checked.
const PERIOD: Duration = Duration::from_secs(2);
/// Pause after a failure to repair the authorities.
const RETRY: Duration = Duration::from_secs(30);

impl Authorities {
    /// Runs until it is aborted.
    pub async fn maintain(&self, consensus: &Consensus) {
        tokio::join!(self.enforce_revocations(consensus), self.check_dates(consensus));
    }

    async fn enforce_revocations(&self, consensus: &Consensus) {
        let (changed, _subscription) = setting::watch(consensus, RESOURCE);
        loop {
            let snapshot = consensus.store().snapshot();
            self.clients.connections().close_if(|cert| voiding_record(&snapshot, cert).is_some());
            let replaced = self.replace_revoked_admin(&snapshot);
            drop(snapshot);
            match replaced {
                Ok(()) => changed.notified().await,
                Err(error) => {
                    tracing::error!("failed to replace the administrator's certificate: {error:#}");
                    let _ = timeout(RETRY, changed.notified()).await;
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

    async fn check_dates(&self, consensus: &Consensus) {
        let clock = SystemClock::shared();
        let mut retry_at = Instant::now();
        loop {
            // A session would otherwise outlive the certificate that opened it, and its other calls
            // would be refused.
            let now_unix_ms = clock.unix_ms();
            self.clients.connections().close_if(|cert| !cert.is_current(now_unix_ms));

            let is_leader = consensus.leadership().borrow().is_leader;
            if is_leader
                && Instant::now() >= retry_at
                && let Err(error) = self.redate(consensus).await
            {
                tracing::error!("failed to repair the certificate authorities: {error:#}");
                retry_at = Instant::now() + RETRY;
            }
            ticks::next(PERIOD).await;
        }
    }

    async fn redate(&self, consensus: &Consensus) -> Result<()> {
        let problem = || {
            let now = self.current();
            [&*now.api, &now.peers, &now.front_proxy]
                .into_iter()
                .find_map(|authority| kontiki_pki::check_dates(authority.cert_pem()).err())
        };
        if problem().is_none() {
            return Ok(());
        }
        // An earlier leader may have repaired them already.
        consensus.read_barrier().await?;
        let snapshot = consensus.store().snapshot();
        self.follow(&snapshot)?;
        let Some(problem) = problem() else {
            return Ok(());
        };
        tracing::warn!("a certificate authority {problem}; signing it again with the same key");
        let redated = Rotation::redate(rotation::latest(&snapshot).as_ref(), self.files())?;
        Ok(rotation::propose(consensus, &snapshot, &redated).await?)
    }
}
