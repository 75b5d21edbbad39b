//! Replaces the certificate of a gateway in the cases that an ordinary renewal cannot handle: the
//! certificate lacks a host, has expired, or is refused by the cluster.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use kontiki_config::GatewayConfig;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::Subject;
use kontiki_proto::cluster::RenewCertificateRequest;

use super::{CertificateFiles, Signer};
use crate::Rejoin;

/// The state of the repairs of one gateway.
pub struct GatewayRepair {
    config: GatewayConfig,
    rejoin: Option<Rejoin>,
    /// The hosts for which a replica has last been asked.
    requested_hosts: Vec<String>,
}

impl GatewayRepair {
    pub fn new(config: &GatewayConfig, picker: Arc<ReplicaPicker>) -> Self {
        Self {
            config: config.clone(),
            rejoin: Rejoin::gateway(config, picker),
            requested_hosts: Vec::new(),
        }
    }

    /// Replaces the files of the certificate if necessary. The next renewal puts them to use.
    pub async fn run(&mut self, cert_files: &CertificateFiles, signer: &impl Signer) {
        if let Some(rejoin) = &mut self.rejoin {
            rejoin.if_needed(cert_files).await;
        }
        let hosts = self.config.certificate_hosts();
        if hosts != self.requested_hosts {
            match request_hosts(cert_files, signer, &hosts).await {
                Ok(()) => self.requested_hosts = hosts,
                // The renewal that follows reports the same cause.
                Err(error) => {
                    tracing::debug!("failed to request a certificate for the new hosts: {error:#}")
                }
            }
        }
    }
}

/// Asks for the hosts that the certificate lacks. Without a token, replicas only add the address
/// that the request comes from.
async fn request_hosts(
    cert_files: &CertificateFiles,
    signer: &impl Signer,
    hosts: &[String],
) -> Result<()> {
    let missing = |cert_pem: &str| {
        anyhow::Ok(
            Subject::from_client_cert(&kontiki_pki::first_der(cert_pem)?)?.missing_hosts(hosts),
        )
    };
    let credentials = cert_files.load()?.context("the certificate is missing")?;
    let before = missing(&credentials.pair.cert_pem)?;
    if before.is_empty() {
        return Ok(());
    }
    let request = RenewCertificateRequest {
        csr_pem: kontiki_pki::request_for_hosts(&credentials.pair.key_pem, hosts)?,
        ca_digest: kontiki_pki::bundle_digest(&credentials.ca_pem),
    };
    let cert_pem = signer.renew(&credentials, request).await?.certificate_pem;
    let after = missing(&cert_pem)?;
    if after != before {
        cert_files.save_renewed(&cert_pem)?;
    }
    if !after.is_empty() {
        tracing::warn!(
            hosts = after.join(", "),
            "the certificate lacks these hosts. To add them, give this gateway a new join token \
             from `kontiki token create --role gateway`."
        );
    }
    Ok(())
}

/// Returns whether a gateway has to start serving the certificate in `latest`. After an ordinary
/// renewal, it keeps the old certificate for as long as possible, because clients may not trust the
/// newest CA yet.
pub fn supersedes(latest: &super::Credentials, served_cert_pem: &str) -> Result<bool> {
    let hosts =
        |pem: &str| anyhow::Ok(Subject::from_client_cert(&kontiki_pki::first_der(pem)?)?.hosts);
    let with_latest_key = kontiki_pki::CertKeyPair {
        cert_pem: served_cert_pem.to_owned(),
        key_pem: latest.pair.key_pem.clone(),
    };
    Ok(kontiki_pki::is_outdated(served_cert_pem, &latest.ca_pem)?
        || hosts(served_cert_pem)? != hosts(&latest.pair.cert_pem)?
        || !with_latest_key.is_consistent())
}
