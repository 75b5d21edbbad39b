//! Renews the certificates of nodes and gateways, which have no CA key and must ask a replica. A
//! certificate is renewed before it expires, and when the cluster rotates its CAs. The private key
//! is kept, so that only one file has to be replaced.

mod gateway;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::OptionFuture;
use kontiki_base::metrics::FAMILIES;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::grpc;
use kontiki_failover::ReplicaPicker;
use kontiki_io::files;
use kontiki_pki::{CertKeyPair, ClockSteps, Identity, TlsConfig};
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use kontiki_proto::cluster::{RenewCertificateRequest, RenewCertificateResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

pub use self::gateway::{GatewayRepair, supersedes};
use crate::Rejoin;

/// How often a certificate is checked.
const CHECK_PERIOD: Duration = Duration::from_secs(6 * 3600);
const RETRY: Duration = Duration::from_secs(2);
/// Nodes request new certificates after a random delay up to this one, because they all learn of
/// new authorities at the same time.
const JITTER_MS: u64 = 2000;

/// A connection to the replicas that can renew a certificate.
pub trait Signer {
    fn renew(
        &self,
        credentials: &Credentials,
        request: RenewCertificateRequest,
    ) -> impl Future<Output = Result<RenewCertificateResponse>> + Send;
}

/// A certificate with its key, and the authorities that are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    pub pair: CertKeyPair,
    /// The CA bundle. Its first authority is the one that signs.
    pub ca_pem: String,
}

/// The files `NAME.crt`, `NAME.key` and `ca.crt` in a directory.
pub struct CertificateFiles {
    pub dir: PathBuf,
    pub name: &'static str,
}

impl CertificateFiles {
    /// Reads the files; `None` if the machine has not joined yet.
    pub fn load(&self) -> Result<Option<Credentials>> {
        let Some(pair) = CertKeyPair::load(&self.dir, self.name)? else {
            return Ok(None);
        };
        let ca_pem = files::read(&self.dir.join("ca.crt"))?;
        Ok(Some(Credentials { pair, ca_pem }))
    }

    /// Fetches the CA bundle, renews the certificate if it expires soon or is not from the signing
    /// authority, and activates both with `apply`. Only then does it report the new bundle to the
    /// cluster, which may take the next step of a rotation at once. Returns the current credentials
    /// and the replicas' endpoints.
    pub async fn follow(
        &self,
        signer: &impl Signer,
        apply: impl FnOnce(&Credentials) -> Result<()>,
    ) -> Result<(Credentials, Vec<String>)> {
        let mut credentials = self.load()?.context("there is no certificate to renew")?;
        let renew = async |credentials: &Credentials, csr_pem| {
            let ca_digest = kontiki_pki::bundle_digest(&credentials.ca_pem);
            signer.renew(credentials, RenewCertificateRequest { csr_pem, ca_digest }).await
        };
        let mut response = renew(&credentials, String::new())
            .await
            .map_err(|error| self.explain(&credentials, error))?;
        let has_new_bundle = response.ca_pem != credentials.ca_pem;
        if has_new_bundle {
            // The server has authenticated with a certificate of an authority that is already
            // trusted.
            ensure!(
                kontiki_pki::first_der(&response.ca_pem).is_ok(),
                "the response contains no certificate authority"
            );
            files::write_private(&self.dir.join("ca.crt"), response.ca_pem.as_bytes())?;
            credentials.ca_pem = response.ca_pem.clone();
        }
        let due = kontiki_pki::is_due(&credentials.pair.cert_pem, &credentials.ca_pem)?;
        if due {
            let csr_pem = kontiki_pki::request_for(&credentials.pair.key_pem)?;
            response = renew(&credentials, csr_pem).await?;
            let cert_pem = response.certificate_pem;
            self.save_renewed(&cert_pem)?;
            credentials.pair.cert_pem = cert_pem;
        }
        apply(&credentials)?;
        if has_new_bundle || due {
            response = renew(&credentials, String::new()).await?;
        }
        Ok((credentials, response.server_endpoints))
    }

    fn save_renewed(&self, cert_pem: &str) -> Result<()> {
        kontiki_pki::first_der(cert_pem).context("the response contains no certificate")?;
        crate::check_issued(cert_pem)?;
        let path = self.dir.join(format!("{}.crt", self.name));
        files::write_private(&path, cert_pem.as_bytes())?;
        tracing::info!("the certificate was renewed");
        Ok(())
    }

    /// Explains a failure that is caused by the certificate's dates, which the TLS error does not
    /// reveal.
    fn explain(&self, credentials: &Credentials, error: anyhow::Error) -> anyhow::Error {
        let Err(problem) = kontiki_pki::check_dates(&credentials.pair.cert_pem) else {
            return error;
        };
        let role = self.name;
        anyhow::anyhow!(
            "this {role}'s certificate {problem}. If the clock of this machine is wrong, correct \
             it. Otherwise, create a join token with `kontiki token create --role {role}`, and \
             pass it with --join and --token-file."
        )
    }
}

/// Renews through any serving replica.
struct Replicas(Arc<ReplicaPicker>);

impl Signer for Replicas {
    async fn renew(
        &self,
        credentials: &Credentials,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse> {
        let dial = |endpoint: String| async move {
            grpc::replica(&endpoint, &credentials.ca_pem, &credentials.pair).await
        };
        request_renewal(self.0.connect(dial).await?.channel, request).await
    }
}

/// Sends a renewal request on a channel that presents the current certificate.
pub async fn request_renewal(
    channel: Channel,
    request: RenewCertificateRequest,
) -> Result<RenewCertificateResponse> {
    grpc::call(JoinServiceClient::new(channel).renew_certificate(request)).await
}

/// Converts a node's credentials to the agent's type.
pub fn node_tls(credentials: Credentials) -> TlsConfig {
    TlsConfig {
        ca_pem: credentials.ca_pem.into(),
        cert_pem: credentials.pair.cert_pem.into(),
        key_pem: credentials.pair.key_pem.into(),
        server_name: grpc::SERVER_NAME.into(),
    }
}

/// Keeps a node's certificate valid until the task is aborted.
pub async fn renew_node_certificate(
    pki: PathBuf,
    picker: Arc<ReplicaPicker>,
    identity: Identity,
    mut rejoin: Option<Rejoin>,
) {
    let cert_files = CertificateFiles { dir: pki, name: "node" };
    let replicas = Replicas(picker);
    let mut published = identity.published();
    let mut clock_steps = ClockSteps::start();
    loop {
        if let Some(rejoin) = &mut rejoin
            && rejoin.if_needed(&cert_files).await
            && let Ok(Some(credentials)) = cert_files.load()
        {
            identity.renew(node_tls(credentials));
        }
        let published_digest = published.borrow_and_update().clone();
        if let Err(error) =
            renew_if_needed(&cert_files, &replicas, &identity, &published_digest).await
        {
            tracing::warn!("failed to renew the certificate: {error:#}");
            FAMILIES.client_certificate_renewal_errors.with_labels(&[]).inc();
            sleep(RETRY).await;
            continue;
        }
        tokio::select! {
            _ = timeout(CHECK_PERIOD, published.changed()) => {}
            () = clock_steps.next() => {}
            Some(()) = OptionFuture::from(rejoin.as_ref().map(Rejoin::due)) => {}
        }
        sleep(Duration::from_millis(SystemRandom.below(JITTER_MS))).await;
    }
}

async fn renew_if_needed(
    cert_files: &CertificateFiles,
    replicas: &Replicas,
    identity: &Identity,
    published_digest: &str,
) -> Result<()> {
    let Some(current) = cert_files.load()? else {
        bail!("the certificate in {} is missing", cert_files.dir.display());
    };
    // The common case: there has been no rotation, and the certificate is still fresh.
    if published_digest.is_empty() && !kontiki_pki::is_due(&current.pair.cert_pem, &current.ca_pem)?
    {
        return Ok(());
    }
    let apply = |credentials: &Credentials| {
        identity.renew(node_tls(credentials.clone()));
        Ok(())
    };
    let (credentials, _) = cert_files.follow(replicas, apply).await?;
    let is_behind = !published_digest.is_empty()
        && kontiki_pki::bundle_digest(&credentials.ca_pem) != published_digest;
    ensure!(!is_behind, "the connected replica does not know the new CAs yet");
    Ok(())
}
