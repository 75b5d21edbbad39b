//! Joins again when the certificate of a node or gateway can no longer be renewed.
//!
//! An expired certificate is replaced with any valid token. A certificate that the cluster refuses
//! is only replaced with a token that this machine has not used yet. Otherwise, two machines with
//! the same name would keep taking that name from each other.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_client::grpc;
use kontiki_config::{AgentConfig, GatewayConfig, JoinConfig};
use kontiki_failover::ReplicaPicker;
use kontiki_pki::{Subject, Token};
use kontiki_proto::cluster::RenewCertificateRequest;
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{Machine, Rejection, pinned, record_token, used_token};
use crate::renewal::{CertificateFiles, Credentials};

/// How often the token file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a transient failure.
const RETRY: Duration = Duration::from_secs(5);
/// Delay before a rejected token is tried again. Replicas block an address after 20 wrong tokens in
/// a minute.
const RETRY_REJECTED: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(45);

/// Replaces the certificate of a machine with the help of its join token.
pub struct Rejoin {
    machine: Machine,
    /// The settings for joining. Each attempt replaces the endpoint with that of a replica that
    /// answers.
    join: JoinConfig,
    picker: Arc<ReplicaPicker>,
    /// The token at the last check.
    checked: Option<String>,
    /// When to repeat a failed attempt with the same token.
    retry_at: Option<Instant>,
}

impl Rejoin {
    /// For a node; `None` if it is not configured to join.
    pub fn node(config: &AgentConfig, picker: Arc<ReplicaPicker>) -> Option<Self> {
        Some(Self::new(Machine::node(config), config.join.clone()?, picker))
    }

    /// For a gateway; `None` if it is not configured to join.
    pub fn gateway(config: &GatewayConfig, picker: Arc<ReplicaPicker>) -> Option<Self> {
        Some(Self::new(Machine::Gateway(config.clone()), config.join.clone()?, picker))
    }

    fn new(machine: Machine, join: JoinConfig, picker: Arc<ReplicaPicker>) -> Self {
        Self { machine, join, picker, checked: None, retry_at: None }
    }

    /// Waits until the token changes, or a failed attempt is due again.
    pub async fn due(&self) {
        while self.join.token().ok() == self.checked
            && self.retry_at.is_none_or(|at| Instant::now() < at)
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Joins again if that is necessary and possible. Returns whether the files have been replaced.
    /// Failures are logged.
    pub async fn if_needed(&mut self, cert_files: &CertificateFiles) -> bool {
        let text = self.join.token().ok();
        if text == self.checked && self.retry_at.is_some_and(|at| Instant::now() < at) {
            return false;
        }
        self.checked = text.clone();
        self.retry_at = None;
        // The token file may be deleted after the first join.
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return false;
        };
        let attempt = timeout(ATTEMPT_TIMEOUT, self.attempt(cert_files, &text)).await;
        match attempt.context("the attempt timed out").flatten() {
            Ok(has_joined) => has_joined,
            Err(error) => {
                tracing::warn!("failed to join again: {error:#}");
                let is_final = Rejection::code_of(&error).is_some_and(|code| {
                    matches!(code, Code::Unauthenticated | Code::PermissionDenied)
                });
                let pause =
                    if is_final || Token::parse(&text).is_err() { RETRY_REJECTED } else { RETRY };
                self.retry_at = Some(Instant::now() + pause);
                false
            }
        }
    }

    async fn attempt(&mut self, cert_files: &CertificateFiles, text: &str) -> Result<bool> {
        let token = Token::parse(text)?;
        let credentials = cert_files.load()?.context("the certificate is missing")?;
        let is_new_token = used_token(&cert_files.dir).is_none_or(|id| id != token.id);
        let der = kontiki_pki::first_der(&credentials.pair.cert_pem)?;
        let current = Subject::from_client_cert(&der)?;
        let desired = self.machine.subject();
        let dates = kontiki_pki::check_dates(&credentials.pair.cert_pem);
        if dates.is_ok() && !is_new_token {
            return Ok(false);
        }
        let dial = |endpoint: String| {
            let token = &token;
            async move { pinned::channel(&endpoint, token).await }
        };
        self.join.endpoint = self.picker.connect(dial).await?.endpoint;

        if let Err(problem) = dates {
            tracing::info!("joining again, because the certificate {problem}");
            // Keep the key. Replicas recognize the node by its key, even while its Node object
            // still looks alive.
            if matches!(self.machine, Machine::Node { .. }) && current.name == desired.name {
                let key_pem = Some(credentials.pair.key_pem.as_str());
                match self.machine.join(&cert_files.dir, &self.join, key_pem).await {
                    Err(error)
                        if is_new_token
                            && Rejection::code_of(&error) == Some(Code::PermissionDenied) => {}
                    joined => return joined.map(|_| true),
                }
            }
        } else if current.name != desired.name || !current.missing_hosts(&desired.hosts).is_empty()
        {
            tracing::info!(
                "joining again, because the certificate's names do not match the config"
            );
        } else {
            match self.is_accepted(&credentials).await {
                Some(true) => return record_token(&cert_files.dir, &token).map(|()| false),
                None if is_issued_by(&der, &credentials.ca_pem, &token) => {
                    self.retry_at = Some(Instant::now() + RETRY);
                    return Ok(false);
                }
                _ => tracing::info!("joining again, because the cluster refuses the certificate"),
            }
        }
        self.machine.join(&cert_files.dir, &self.join, None).await?;
        Ok(true)
    }

    /// Whether the cluster accepts the certificate; `None` if no replica answers, which includes a
    /// failed handshake.
    async fn is_accepted(&self, credentials: &Credentials) -> Option<bool> {
        let channel = grpc::replica(&self.join.endpoint, &credentials.ca_pem, &credentials.pair);
        let mut client = JoinServiceClient::new(channel.await.ok()?);
        match client.renew_certificate(RenewCertificateRequest::default()).await {
            Ok(_) => Some(true),
            Err(status) => (status.code() == Code::Unauthenticated).then_some(false),
        }
    }
}

/// Returns whether the CA that a token pins has signed the certificate. If not, this machine has
/// missed a rotation.
fn is_issued_by(cert_der: &[u8], ca_pem: &str, token: &Token) -> bool {
    kontiki_pki::each_pem(ca_pem).any(|ca| {
        kontiki_pki::digest_of_pem(ca).is_ok_and(|digest| digest == token.ca_digest)
            && kontiki_pki::is_signed_by(cert_der, ca).unwrap_or(false)
    })
}
