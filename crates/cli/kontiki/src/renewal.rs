//! Renews the certificates of machines that hold no authority's key: before they expire, and when the cluster rotates its
//! authorities. The private key is kept, so that only one file has to be replaced.

mod gateway;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::OptionFuture;
use kontiki_agent::{Identity, TlsConfig};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_failover::ReplicaPicker;
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use kontiki_proto::cluster::{RenewCertificateRequest, RenewCertificateResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

pub use self::gateway::{GatewayRepair, supersedes};
use crate::join::{self, Rejoin};
use crate::pki::{self, ClockSteps, Pair};
use crate::{client, files};

/// How often a certificate is looked at.
const PERIOD: Duration = Duration::from_secs(6 * 3600);
const RETRY: Duration = Duration::from_secs(2);
/// Nodes request new certificates after a random delay up to this one, because they all learn of new authorities at the same
/// time.
const SPREAD_MS: u64 = 2000;

/// What answers for a certificate and the authorities.
pub trait Signer {
    /// One request.
    fn renew(
        &self,
        trusted: &Trusted,
        request: RenewCertificateRequest,
    ) -> impl Future<Output = Result<RenewCertificateResponse>> + Send;
}

/// A certificate with its key, and the authorities that are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trusted {
    /// Certificate and key.
    pub pair: Pair,
    /// The authorities, the one that signs first.
    pub ca_pem: String,
}

/// `NAME.crt`, `NAME.key` and `ca.crt` of a folder.
pub struct Kept {
    /// The folder.
    pub dir: PathBuf,
    /// The name.
    pub name: &'static str,
}

impl Kept {
    /// Reads the files; none before the machine joined.
    pub fn load(&self) -> Result<Option<Trusted>> {
        let Some(pair) = Pair::load(&self.dir, self.name)? else {
            return Ok(None);
        };
        let ca_pem = files::read(&self.dir.join("ca.crt"))?;
        Ok(Some(Trusted { pair, ca_pem }))
    }

    /// Learns the authorities, gets a certificate of the first of them if the present one is not, or ends soon, and puts both
    /// to use with `apply`. Only then it tells the cluster, which may take the next step of a rotation at once. Answers what is
    /// kept, and which replicas there are.
    pub async fn follow(
        &self,
        signer: &impl Signer,
        apply: impl FnOnce(&Trusted) -> Result<()>,
    ) -> Result<(Trusted, Vec<String>)> {
        let mut trusted = self.load()?.context("there is no certificate to renew")?;
        let ask = |trusted: &Trusted, csr_pem| RenewCertificateRequest {
            csr_pem,
            ca_digest: digest(&trusted.ca_pem),
        };
        let answer = signer.renew(&trusted, ask(&trusted, String::new())).await;
        let mut answer = answer.map_err(|error| self.explain(&trusted, error))?;
        let learnt = answer.ca_pem != trusted.ca_pem;
        if learnt {
            // The server has authenticated with a certificate of an authority that is already trusted.
            ensure!(
                pki::first_der(&answer.ca_pem).is_ok(),
                "the answer names no authority"
            );
            files::write_private(&self.dir.join("ca.crt"), answer.ca_pem.as_bytes())?;
            trusted.ca_pem = answer.ca_pem.clone();
        }
        let due = pki::is_due(&trusted.pair.cert_pem, &trusted.ca_pem)?;
        if due {
            let csr_pem = pki::request_for(&trusted.pair.key_pem)?;
            answer = signer.renew(&trusted, ask(&trusted, csr_pem)).await?;
            let cert_pem = answer.certificate_pem;
            self.save_renewed(&cert_pem)?;
            trusted.pair.cert_pem = cert_pem;
        }
        apply(&trusted)?;
        if learnt || due {
            answer = signer.renew(&trusted, ask(&trusted, String::new())).await?;
        }
        Ok((trusted, answer.server_endpoints))
    }

    fn save_renewed(&self, cert_pem: &str) -> Result<()> {
        pki::first_der(cert_pem).context("the answer holds no certificate")?;
        join::check_issued(cert_pem)?;
        let path = self.dir.join(format!("{}.crt", self.name));
        files::write_private(&path, cert_pem.as_bytes())?;
        tracing::info!("the certificate was renewed");
        Ok(())
    }

    /// Names the cause if a request failed because the certificate is out of date. The TLS handshake does not tell.
    fn explain(&self, trusted: &Trusted, error: anyhow::Error) -> anyhow::Error {
        let Err(problem) = pki::check_dates(&trusted.pair.cert_pem) else {
            return error;
        };
        let role = self.name;
        anyhow::anyhow!(
            "this {role}'s certificate {problem}; correct the clock if it is wrong, or else pass a new join token (`kontiki \
             token create --role {role}`) with --join and --token-file"
        )
    }
}

/// SHA-256 of authorities, as the cluster publishes it.
pub fn digest(ca_pem: &str) -> String {
    pki::digest_of_der(ca_pem.as_bytes())
}

/// Whichever replica serves.
struct Replicas(Arc<ReplicaPicker>);

impl Signer for Replicas {
    async fn renew(
        &self,
        trusted: &Trusted,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse> {
        let dial = |endpoint: String| async move {
            client::replica(&endpoint, &trusted.ca_pem, &trusted.pair).await
        };
        ask(self.0.connect(dial).await?.channel, request).await
    }
}

/// One request on a connection that shows the certificate.
pub async fn ask(
    channel: Channel,
    request: RenewCertificateRequest,
) -> Result<RenewCertificateResponse> {
    let answer = JoinServiceClient::new(channel)
        .renew_certificate(request)
        .await;
    Ok(answer.map_err(client::refused)?.into_inner())
}

/// The identity of a node as an agent takes it.
pub fn node_tls(trusted: Trusted) -> TlsConfig {
    TlsConfig {
        ca_pem: trusted.ca_pem.into(),
        cert_pem: trusted.pair.cert_pem.into(),
        key_pem: trusted.pair.key_pem.into(),
        server_name: client::SERVER_NAME.into(),
    }
}

/// Keeps a node's identity good until aborted.
pub async fn keep_node(
    pki: PathBuf,
    picker: Arc<ReplicaPicker>,
    identity: Identity,
    mut rejoin: Option<Rejoin>,
) {
    let kept = Kept {
        dir: pki,
        name: "node",
    };
    let replicas = Replicas(picker);
    let mut published = identity.published();
    let mut clock_steps = ClockSteps::of_system();
    loop {
        if let Some(rejoin) = &mut rejoin
            && rejoin.if_needed(&kept).await
            && let Ok(Some(trusted)) = kept.load()
        {
            identity.renew(node_tls(trusted));
        }
        let wanted = published.borrow_and_update().clone();
        if let Err(error) = keep(&kept, &replicas, &identity, &wanted).await {
            tracing::warn!("the certificate cannot be renewed: {error:#}");
            sleep(RETRY).await;
            continue;
        }
        tokio::select! {
            _ = timeout(PERIOD, published.changed()) => {}
            () = clock_steps.next() => {}
            Some(()) = OptionFuture::from(rejoin.as_ref().map(Rejoin::due)) => {}
        }
        sleep(Duration::from_millis(SystemRandom.below(SPREAD_MS))).await;
    }
}

async fn keep(kept: &Kept, replicas: &Replicas, identity: &Identity, wanted: &str) -> Result<()> {
    let Some(now) = kept.load()? else {
        bail!("{} holds no certificate any more", kept.dir.display());
    };
    // Nothing to ask for, as nearly always.
    if wanted.is_empty() && !pki::is_due(&now.pair.cert_pem, &now.ca_pem)? {
        return Ok(());
    }
    let apply = |trusted: &Trusted| {
        identity.renew(node_tls(trusted.clone()));
        Ok(())
    };
    let (trusted, _) = kept.follow(replicas, apply).await?;
    let lags = !wanted.is_empty() && digest(&trusted.ca_pem) != wanted;
    ensure!(
        !lags,
        "the replica that was asked does not know the new authorities yet"
    );
    Ok(())
}
