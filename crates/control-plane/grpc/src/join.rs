//! `kontiki.cluster.v1.JoinService`: anyone can call it, but joining requires a token. Tokens and
//! certificates are implemented behind [`JoinAuthority`].

mod failures;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ConnectInfo;
use futures::future::BoxFuture;
use kontiki_apiserver::User;
use kontiki_apiserver::audit::{AuditContext, Auditor};
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::OpenConnections;
use kontiki_base::clock::SharedClock;
use kontiki_base::status::{Reason, Status};
use kontiki_proto::cluster as proto;
use kontiki_proto::cluster::join_service_server::JoinService;
use kontiki_replication::Member;
use tokio::sync::Semaphore;
use tonic::{Request, Response};

use self::failures::FailureLimiter;
use crate::audit;
use crate::cluster::member;
use crate::error::to_tonic;

/// The kind of process that a join token admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    Node,
    /// A replica of the control plane.
    Server,
    Gateway,
}

impl Role {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Server => "server",
            Self::Gateway => "gateway",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        [Self::Node, Self::Server, Self::Gateway].into_iter().find(|role| role.as_str() == text)
    }
}

/// The public information about a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenInfo {
    /// The public part of the token.
    pub id: String,
    pub role: Role,
    /// In seconds since the Unix epoch. `None` if the token never expires.
    pub expires_unix_s: Option<i64>,
}

/// An agent's request to join.
#[derive(Debug, Clone)]
pub struct JoinNode {
    pub token: String,
    pub node_name: String,
    /// Only the public key of the CSR is used.
    pub csr_pem: String,
    /// The caller's address, for rate limits and the audit log.
    pub peer: Option<SocketAddr>,
}

/// A gateway's request to join.
#[derive(Debug, Clone)]
pub struct JoinGateway {
    pub token: String,
    pub name: String,
    /// The DNS names and IP addresses for its serving certificate.
    pub hosts: Vec<String>,
    /// Only the public key of the CSR is used.
    pub csr_pem: String,
    pub peer: Option<SocketAddr>,
}

/// The credentials that an agent or a gateway receives.
#[derive(Debug, Clone)]
pub struct ClientIdentity {
    pub certificate_pem: String,
    /// The cluster's CA bundle.
    pub ca_pem: String,
    /// All servers, as `host:port`.
    pub server_endpoints: Vec<String>,
}

/// A client's request to renew its certificate.
#[derive(Debug, Clone)]
pub struct CertificateRenewal {
    /// The certificate that the client presented in the TLS handshake.
    pub cert_der: Vec<u8>,
    /// Empty if the client only wants the current CAs.
    pub csr_pem: String,
    /// The hex-encoded SHA-256 of the CAs that the client trusts.
    pub ca_digest: String,
    pub peer: Option<SocketAddr>,
}

/// A replica's request to join.
#[derive(Debug, Clone)]
pub struct JoinServer {
    pub token: String,
    pub name: String,
    /// `host:port` for peers.
    pub peer_endpoint: String,
    /// `host:port` for clients.
    pub api_endpoint: String,
    pub peer: Option<SocketAddr>,
}

/// The identity and configuration that a new replica receives.
#[derive(Debug, Clone)]
pub struct ServerIdentity {
    pub id: u64,
    pub cluster_id: String,
    /// The contents of its PKI directory, by file name.
    pub pki_files: HashMap<String, String>,
    /// The current replicas.
    pub members: Vec<Member>,
    /// The settings that all replicas have to agree on, by config key.
    pub settings: HashMap<String, String>,
}

/// A step in a rotation of the cluster's CAs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationStep {
    /// "trust", "sign" or "retire".
    pub name: String,
    /// The hex-encoded SHA-256 of the CAs that all components should trust after this step.
    pub ca_digest: String,
}

/// Manages join tokens and issues certificates. Invalid tokens fail with `Unauthorized`, without
/// any further detail.
pub trait JoinAuthority: Send + Sync + 'static {
    /// The keys that all replicas share, by file name. They are included in every snapshot.
    fn keys(&self) -> BTreeMap<String, String>;
    /// The names of the gateways that have recently asked this replica for the authorities.
    fn recent_gateways(&self) -> Vec<String> {
        Vec::new()
    }
    /// Creates a token. This is the only time that its secret is returned.
    fn create_token(
        &self,
        role: Role,
        ttl: Option<Duration>,
    ) -> BoxFuture<'_, Result<(String, TokenInfo), Status>>;
    /// All tokens, without their secrets.
    fn list_tokens(&self) -> BoxFuture<'_, Result<Vec<TokenInfo>, Status>>;
    fn delete_token(&self, id: &str) -> BoxFuture<'_, Result<(), Status>>;
    fn join_node(&self, request: JoinNode) -> BoxFuture<'_, Result<ClientIdentity, Status>>;
    fn join_gateway(&self, request: JoinGateway) -> BoxFuture<'_, Result<ClientIdentity, Status>>;
    /// Renews the certificate of a client that has authenticated with the current one, with the
    /// same name and hosts. Without a certificate request, only the authorities are returned.
    fn renew(&self, request: CertificateRenewal) -> BoxFuture<'_, Result<ClientIdentity, Status>>;
    /// This replica's certificates, and the gateways that are known to use outdated CAs.
    fn certificates(&self) -> proto::ReplicaCertificates;
    /// The latest step of a CA rotation, or `None` if the CAs have never been rotated.
    fn rotation_step(&self) -> Option<RotationStep>;
    /// Takes the next step of a CA rotation, and returns its name.
    fn rotate(&self) -> BoxFuture<'_, Result<String, Status>>;
    /// Whether the API port would accept this client certificate.
    fn is_trusted_client(&self, cert_der: &[u8]) -> bool;
    /// The open connections that are closed when their client certificate becomes invalid.
    fn connections(&self) -> OpenConnections;
    fn join_server(&self, request: JoinServer) -> BoxFuture<'_, Result<ServerIdentity, Status>>;
}

/// The limit on concurrent joins. Anyone can call the service, and each join costs a signature.
const MAX_CONCURRENT_JOINS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of hosts in a gateway's certificate.
const MAX_HOSTS: usize = 64;
/// The maximum length of names, tokens and certificate requests.
const MAX_FIELD_BYTES: usize = 16 * 1024;

pub struct Service {
    authority: Arc<dyn JoinAuthority>,
    in_flight: Semaphore,
    failures: FailureLimiter,
    auditor: Option<Auditor>,
}

impl Service {
    pub fn new(
        authority: Arc<dyn JoinAuthority>,
        auditor: Option<Auditor>,
        clock: SharedClock,
    ) -> Self {
        Self {
            authority,
            in_flight: Semaphore::new(MAX_CONCURRENT_JOINS),
            failures: FailureLimiter::new(clock),
            auditor,
        }
    }

    /// Begins the audit record of a join. The user is anonymous, and the token is not recorded.
    fn begin_audit<T>(&self, method: &str, request: &Request<T>) -> AuditContext {
        let anonymous = || User {
            name: "system:anonymous".into(),
            groups: vec!["system:unauthenticated".into()],
            ..User::default()
        };
        self.auditor.as_ref().map_or_else(AuditContext::default, |auditor| {
            auditor.begin_unknown(audit::received(method, request, Some(anonymous())))
        })
    }

    /// Runs a join under the per-address limit on failures, and completes its audit record.
    async fn run_throttled<T>(
        &self,
        trail: &AuditContext,
        peer: Option<SocketAddr>,
        fields: &[String],
        join: BoxFuture<'_, Result<T, Status>>,
    ) -> Result<T, tonic::Status> {
        let result = match self.failures.retry_after(peer) {
            Some(wait) => Err(throttled(wait)),
            None => self.run_limited(fields, join).await,
        };
        if matches!(&result, Err(status) if status.reason == Reason::Unauthorized) {
            self.failures.record(peer);
        }
        trail.complete_with(result.as_ref().map(|_| 200));
        result.map_err(|status| to_tonic(&status))
    }

    /// Runs a join under the limits on field size, concurrency and time.
    async fn run_limited<T>(
        &self,
        fields: &[String],
        join: BoxFuture<'_, Result<T, Status>>,
    ) -> Result<T, Status> {
        if fields.iter().any(|text| text.len() > MAX_FIELD_BYTES) {
            return Err(Status::bad_request("a field of the request is too long"));
        }
        let Ok(_permit) = self.in_flight.try_acquire() else {
            let status = Status::new(Reason::TooManyRequests, "too many concurrent joins");
            return Err(status.with_retry_after(1));
        };
        let result = tokio::time::timeout(TIMEOUT, join).await;
        let message = "timed out joining the cluster. Try again.";
        result.unwrap_or_else(|_| Err(Status::new(Reason::Timeout, message)))
    }
}

fn throttled(wait: Duration) -> Status {
    let message = "too many wrong join tokens came from this address. Try again later.";
    let seconds = u32::try_from(wait.as_secs()).unwrap_or(u32::MAX).max(1);
    Status::new(Reason::TooManyRequests, message).with_retry_after(seconds)
}

pub(crate) fn peer<T>(request: &Request<T>) -> Option<SocketAddr> {
    let ConnectInfo(peer) = request.extensions().get::<ConnectInfo<SocketAddr>>()?;
    Some(*peer)
}

#[tonic::async_trait]
impl JoinService for Service {
    async fn join_node(
        &self,
        request: Request<proto::JoinNodeRequest>,
    ) -> Result<Response<proto::JoinNodeResponse>, tonic::Status> {
        let trail = self.begin_audit("/kontiki.cluster.v1.JoinService/JoinNode", &request);
        let peer = peer(&request);
        let proto::JoinNodeRequest { token, node_name, csr_pem } = request.into_inner();
        let fields = [token.clone(), node_name.clone(), csr_pem.clone()];
        let join = self.authority.join_node(JoinNode { token, node_name, csr_pem, peer });
        let identity = self.run_throttled(&trail, peer, &fields, join).await?;
        Ok(Response::new(proto::JoinNodeResponse {
            certificate_pem: identity.certificate_pem,
            ca_pem: identity.ca_pem,
            server_endpoints: identity.server_endpoints,
        }))
    }

    async fn join_gateway(
        &self,
        request: Request<proto::JoinGatewayRequest>,
    ) -> Result<Response<proto::JoinGatewayResponse>, tonic::Status> {
        let trail = self.begin_audit("/kontiki.cluster.v1.JoinService/JoinGateway", &request);
        let peer = peer(&request);
        let request = request.into_inner();
        let mut fields = vec![request.token.clone(), request.name.clone(), request.csr_pem.clone()];
        if request.hosts.len() > MAX_HOSTS {
            let status = Status::bad_request(format!("hosts: must have at most {MAX_HOSTS} items"));
            trail.complete_with(Err(&status));
            return Err(to_tonic(&status));
        }
        fields.extend(request.hosts.iter().cloned());
        let join = self.authority.join_gateway(JoinGateway {
            token: request.token,
            name: request.name,
            hosts: request.hosts,
            csr_pem: request.csr_pem,
            peer,
        });
        let identity = self.run_throttled(&trail, peer, &fields, join).await?;
        Ok(Response::new(proto::JoinGatewayResponse {
            certificate_pem: identity.certificate_pem,
            ca_pem: identity.ca_pem,
            server_endpoints: identity.server_endpoints,
        }))
    }

    async fn join_server(
        &self,
        request: Request<proto::JoinServerRequest>,
    ) -> Result<Response<proto::JoinServerResponse>, tonic::Status> {
        let trail = self.begin_audit("/kontiki.cluster.v1.JoinService/JoinServer", &request);
        let peer = peer(&request);
        let request = request.into_inner();
        let join = self.authority.join_server(JoinServer {
            token: request.token.clone(),
            name: request.name.clone(),
            peer_endpoint: request.peer_endpoint.clone(),
            api_endpoint: request.api_endpoint.clone(),
            peer,
        });
        let fields = [request.token, request.name, request.peer_endpoint, request.api_endpoint];
        let identity = self.run_throttled(&trail, peer, &fields, join).await?;
        Ok(Response::new(proto::JoinServerResponse {
            id: identity.id,
            cluster_id: identity.cluster_id,
            pki_files: identity.pki_files,
            members: identity.members.into_iter().map(member).collect(),
            settings: identity.settings,
        }))
    }

    async fn renew_certificate(
        &self,
        request: Request<proto::RenewCertificateRequest>,
    ) -> Result<Response<proto::RenewCertificateResponse>, tonic::Status> {
        let trail = self.begin_audit("/kontiki.cluster.v1.JoinService/RenewCertificate", &request);
        let peer = peer(&request);
        let cert = request.extensions().get::<PeerCert>().cloned();
        let proto::RenewCertificateRequest { csr_pem, ca_digest } = request.into_inner();
        let fields = [csr_pem.clone(), ca_digest.clone()];
        let renew: BoxFuture<'_, _> = match cert {
            Some(PeerCert(cert)) => self.authority.renew(CertificateRenewal {
                cert_der: cert.der.to_vec(),
                csr_pem,
                ca_digest,
                peer,
            }),
            None => {
                let message = "renewal requires a client certificate";
                Box::pin(async move { Err(Status::new(Reason::Unauthorized, message)) })
            }
        };
        let identity = self.run_throttled(&trail, peer, &fields, renew).await?;
        Ok(Response::new(proto::RenewCertificateResponse {
            certificate_pem: identity.certificate_pem,
            ca_pem: identity.ca_pem,
            server_endpoints: identity.server_endpoints,
        }))
    }
}
