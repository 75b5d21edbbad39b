//! Certificates for the pods of this node (upstream `pkg/kubelet/podcertificate`): generates a key,
//! asks the signer with a PodCertificateRequest, and does both again at the refresh time that the
//! signer has set.
//!
//! Keys are kept in memory, so a restarted agent asks for new certificates. This module writes no
//! files: `projected` reads the cached credentials.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_agent_core::api_client::{self, Objects};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pem_blocks::{self, CERTIFICATE};
use kontiki_apimachinery::time::unix_ms;
use kontiki_base::retry::Policy;
use parking_lot::Mutex;

use super::projected::sources;
use super::{VolumeError, keys};

/// A new request is polled this often at first, so that a quick signer hardly delays the pod.
const POLL: Duration = Duration::from_millis(200);
const FIRST_POLLS: u32 = 10;
/// The pause after a signer has denied or failed a request.
const REFUSED_MS: u64 = 5 * 60_000;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("waiting for the signer {signer} to answer the PodCertificateRequest {request}")]
    Pending { signer: String, request: String },
    #[error("the signer did not issue a certificate: {0}")]
    Refused(String),
    #[error("no certificate has been issued yet")]
    Missing,
    #[error("failed to request a certificate: {0} \"{1}\" not found")]
    NotFound(&'static str, String),
    #[error("failed to request a certificate: {0}")]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    Key(#[from] keys::Error),
}

/// A private key and its certificate chain, in PEM.
#[derive(Clone)]
pub struct Credential {
    pub key: String,
    pub chain: String,
    /// In Unix milliseconds.
    refresh_ms: u64,
    expires_ms: u64,
}

#[derive(Clone, Default)]
struct State {
    current: Option<Credential>,
    attempt: Option<Attempt>,
}

#[derive(Clone)]
enum Attempt {
    Asked { request: String, key: String },
    Refused { reason: String, retry_ms: u64 },
}

/// Identifies a projected source: the uid of its pod, its volume, and its paths, which are unique
/// within the volume.
type SourceKey = (String, String, [Option<String>; 3]);

#[derive(Default)]
pub struct PodCertificates(Mutex<BTreeMap<SourceKey, State>>);

fn source_key(pod: &Pod, volume: &str, source: &PodCertificateProjection) -> SourceKey {
    let paths = [&source.credential_bundle_path, &source.key_path, &source.certificate_chain_path];
    (pod.uid().to_owned(), volume.to_owned(), paths.map(Clone::clone))
}

impl PodCertificates {
    /// Gets the certificates that are missing, and renews those that are due. Only fails if one is
    /// missing or has expired.
    pub async fn prepare(
        &self,
        api: &impl Objects,
        pod: &Pod,
        now_ms: u64,
    ) -> Result<(), VolumeError> {
        let mut all = Ok(());
        for (volume, source) in sources(pod, |source| source.pod_certificate.as_ref()) {
            let key = source_key(pod, volume, source);
            let mut state = self.0.lock().get(&key).cloned().unwrap_or_default();
            if state.current.as_ref().is_some_and(|it| now_ms < it.refresh_ms) {
                continue;
            }
            let advanced = state.advance(api, pod, source, now_ms).await;
            let is_valid = state.current.as_ref().is_some_and(|it| now_ms < it.expires_ms);
            self.0.lock().insert(key, state);
            match advanced {
                Ok(()) => {}
                Err(error) if is_valid => {
                    tracing::warn!(%error, pod = pod.name(), "failed to renew a certificate; retrying")
                }
                Err(error) => all = all.and(Err(VolumeError::new(volume, error))),
            }
        }
        all
    }

    pub fn get(
        &self,
        pod: &Pod,
        volume: &str,
        source: &PodCertificateProjection,
    ) -> Result<Credential, Error> {
        let states = self.0.lock();
        let state = states.get(&source_key(pod, volume, source));
        state.and_then(|it| it.current.clone()).ok_or(Error::Missing)
    }

    /// Drops the keys of a pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.0.lock().retain(|(uid, ..), _| uid != pod_uid);
    }
}

impl State {
    /// Makes a request unless there is one, and takes its certificate if it has been issued.
    async fn advance(
        &mut self,
        api: &impl Objects,
        pod: &Pod,
        source: &PodCertificateProjection,
        now_ms: u64,
    ) -> Result<(), Error> {
        let (request, key, n_polls) = match self.attempt.clone() {
            Some(Attempt::Refused { reason, retry_ms }) if now_ms < retry_ms => {
                return Err(Error::Refused(reason));
            }
            Some(Attempt::Asked { request, key }) => (request, key, 1),
            _ => {
                let (request, key) = ask(api, pod, source).await?;
                self.attempt = Some(Attempt::Asked { request: request.clone(), key: key.clone() });
                (request, key, FIRST_POLLS)
            }
        };
        let mut polls = Policy::attempts(n_polls).with_delay(POLL).start();
        while polls.next().await {
            let Some(found) = api.find::<PodCertificateRequest>(pod.namespace(), &request).await?
            else {
                self.attempt = None;
                break;
            };
            let status = found.status.unwrap_or_default();
            let Some(answer) = status.conditions.or_empty().first() else {
                continue;
            };
            if answer.type_ != "Issued" {
                let reason = format!("{} ({}): {}", answer.type_, answer.reason, answer.message);
                self.attempt = Some(Attempt::Refused {
                    reason: reason.clone(),
                    retry_ms: now_ms + REFUSED_MS,
                });
                return Err(Error::Refused(reason));
            }
            let blocks = pem_blocks::parse(status.certificate_chain.or_empty());
            self.current = Some(Credential {
                key,
                chain: blocks
                    .iter()
                    .map(|block| pem_blocks::format(CERTIFICATE, &block.der))
                    .collect(),
                refresh_ms: status.begin_refresh_at.as_ref().map_or(0, unix_ms),
                expires_ms: status.not_after.as_ref().map_or(0, unix_ms),
            });
            self.attempt = None;
            return Ok(());
        }
        let signer = source.signer_name.clone();
        Err(Error::Pending { signer, request })
    }
}

/// Generates a key and creates a request for it. Returns the request's name and the key.
async fn ask(
    api: &impl Objects,
    pod: &Pod,
    source: &PodCertificateProjection,
) -> Result<(String, String), Error> {
    let node_name = pod.spec().node_name.or_empty();
    let account_name = pod.spec().service_account_name.or_empty();
    let node = api
        .find::<Node>("", node_name)
        .await?
        .ok_or_else(|| Error::NotFound("node", node_name.to_owned()))?;
    let account = api
        .find::<ServiceAccount>(pod.namespace(), account_name)
        .await?
        .ok_or_else(|| Error::NotFound("serviceaccount", account_name.to_owned()))?;
    let key = keys::generate(&source.key_type).await?;
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.name().to_owned(),
        uid: pod.uid().to_owned(),
        ..OwnerReference::default()
    };
    let request = PodCertificateRequest {
        metadata: ObjectMeta {
            generate_name: Some("req-".to_owned()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: PodCertificateRequestSpec {
            signer_name: source.signer_name.clone(),
            pod_name: pod.name().to_owned(),
            pod_uid: pod.uid().to_owned(),
            service_account_name: account_name.to_owned(),
            service_account_uid: account.metadata.uid.unwrap_or_default(),
            node_name: node_name.to_owned(),
            node_uid: node.metadata.uid.unwrap_or_default(),
            max_expiration_seconds: source.max_expiration_seconds,
            stub_pkc_s10_request: ByteString(key.stub),
            unverified_user_annotations: source.user_annotations.clone(),
        },
        status: None,
    };
    let created = api.create(pod.namespace(), &request).await?;
    Ok((created.metadata.name.unwrap_or_default(), key.pem))
}
