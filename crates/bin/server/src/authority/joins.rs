//! The server side of joining: manages join tokens, and issues certificates to the machines that
//! present them.
//!
//! Each token is stored as a Secret in `kube-system`. The Secret holds the role, the expiry and the
//! SHA-256 of the token's secret part, but not that part itself.

mod names;
mod renew;
mod rotate;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_apimachinery::names::dns1123_subdomain;
use kontiki_apiserver::authn::revocation::{OpenConnections, Record};
use kontiki_apiserver::server_context;
use kontiki_apiserver::{
    ApiServer, DeleteOptions, GetOptions, ListOptions, ResponseObject, Target, WriteOptions,
};
use kontiki_base::resources::{ResourceId, SECRETS};
use kontiki_base::status::{Reason, Status};
use kontiki_client::json::items;
use kontiki_config::ServerConfig;
use kontiki_consensus::Consensus;
use kontiki_grpc::{
    CertificateRenewal, ClientIdentity, JoinAuthority, JoinGateway, JoinNode, JoinServer, Role,
    RotationStep, ServerIdentity, TokenInfo,
};
use kontiki_kinds::built_in::by_resource;
use kontiki_pki::{Subject, Token};
use kontiki_proto::cluster as proto;
use kontiki_replication::Member;
use serde_json::{Value, json};

use self::names::ValidToken;
use super::{Authorities, lock};
use crate::address::is_loopback;

const NAMESPACE: &str = "kube-system";
const SECRET_TYPE: &str = "kontiki.io/join-token";
const SECRET_PREFIX: &str = "join-token-";
const MAX_TOKENS: u64 = 1000;
/// A gateway that has not polled for this long has stopped, or uses another replica.
const GATEWAY_TIMEOUT_MS: u64 = 30_000;

/// Serves joins, renewals and rotations for the gRPC API.
pub struct JoinService {
    consensus: Consensus,
    api: ApiServer,
    authorities: Arc<Authorities>,
    /// The settings that must be equal on all replicas.
    settings: BTreeMap<String, String>,
    /// The cluster IP of `default/kubernetes`.
    service_ip: IpAddr,
    /// The gateways that poll this replica for the CAs, by name.
    gateways: Mutex<BTreeMap<String, GatewayPoll>>,
}

/// A gateway's last poll.
struct GatewayPoll {
    unix_ms: u64,
    /// The digest of the gateway's CA bundle, if the bundle was current at that poll. After the
    /// next rotation step, the gateway counts as behind until it polls again.
    followed: Option<String>,
}

impl GatewayPoll {
    fn is_recent(&self, now_unix_ms: u64) -> bool {
        // A poll may also be dated in the future, if the clock has been set back.
        self.unix_ms.abs_diff(now_unix_ms) < GATEWAY_TIMEOUT_MS
    }
}

impl JoinService {
    pub fn new(
        config: &ServerConfig,
        consensus: &Consensus,
        api: &ApiServer,
        authorities: Arc<Authorities>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            consensus: consensus.clone(),
            api: api.clone(),
            authorities,
            settings: config.shared(),
            service_ip: config.service_network()?.kubernetes_ip().into(),
            gateways: Mutex::default(),
        })
    }

    fn now_unix_s(&self) -> i64 {
        (self.api.options().clock.unix_ms() / 1000) as i64
    }

    /// Checks that a token exists, has the right secret and role, and has not expired.
    async fn admit(&self, text: &str, role: Role) -> Result<ValidToken, Status> {
        let reason = "the join token is not valid for this cluster and role, or has been deleted";
        let invalid = || Status::new(Reason::Unauthorized, reason);
        let token = Token::parse(text).map_err(|_| invalid())?;
        let target = target(SECRETS, &format!("{SECRET_PREFIX}{}", token.id))?;
        let context = server_context();
        let options = GetOptions::default();
        let stored = self.api.get(&context, &target, &options).await;
        let (stored, created) = match stored {
            Ok(ResponseObject::Object(object)) => (object.value(), object.created),
            Ok(ResponseObject::Rendered(_)) => return Err(invalid()),
            Err(status) if status.reason == Reason::NotFound => return Err(invalid()),
            Err(status) => return Err(status),
        };
        let info = info(&stored).ok_or_else(invalid)?;
        let hash = field(&stored, "hash").unwrap_or_default();
        if info.role != role || !constant_time_eq(&hash, &hash_of(&token.secret)) {
            return Err(invalid());
        }
        let now = self.now_unix_s();
        if let Some(end) = info.expires_unix_s.filter(|end| *end <= now) {
            let end = kontiki_pki::date(end);
            let now = kontiki_pki::date(now);
            let reason = format!(
                "the join token expired at {end} (the replica's clock shows {now}). Create a new \
                 one with `kontiki token create`."
            );
            return Err(Status::new(Reason::Unauthorized, reason));
        }
        let id = token.id;
        Ok(ValidToken { id, created })
    }

    async fn node(&self, request: JoinNode) -> Result<ClientIdentity, Status> {
        let token = self.admit(&request.token, Role::Node).await?;
        check_name("node", &request.node_name)?;
        self.claim_node_name(&request, &token).await
    }

    async fn gateway(&self, request: JoinGateway) -> Result<ClientIdentity, Status> {
        let token = self.admit(&request.token, Role::Gateway).await?;
        check_name("gateway", &request.name)?;
        for host in &request.hosts {
            check_host(host, self.service_ip)
                .map_err(|reason| Status::bad_request(format!("host \"{host}\": {reason}")))?;
        }
        let snapshot = self.consensus.store().snapshot();
        let subject = Subject::standalone_gateway(&request.name, request.hosts);
        token.check_newer_than(Record::find(&snapshot, &subject.name).as_deref())?;
        self.signed(&request.csr_pem, &subject.issued_at(snapshot.revision()))
    }

    fn gateways(&self) -> MutexGuard<'_, BTreeMap<String, GatewayPoll>> {
        lock(&self.gateways)
    }

    /// Signs a certificate request, and returns it with everything else that the joining machine
    /// needs.
    fn signed(&self, csr_pem: &str, subject: &Subject) -> Result<ClientIdentity, Status> {
        let signers = self.authorities.current();
        let signed = signers.api.sign_request(csr_pem, subject);
        Ok(self.identity(signed.map_err(bad_request)?))
    }

    fn identity(&self, certificate_pem: String) -> ClientIdentity {
        let members = self.consensus.members().into_iter();
        ClientIdentity {
            certificate_pem,
            ca_pem: self.authorities.current().api.cert_pem().to_owned(),
            server_endpoints: members.map(|member| member.api_endpoint).collect(),
        }
    }

    async fn server(&self, request: JoinServer) -> Result<ServerIdentity, Status> {
        self.admit(&request.token, Role::Server).await?;
        check_peers(&self.consensus.members(), &request.peer_endpoint)?;
        let id = self.consensus.next_replica_id().await.map_err(|error| {
            let reason = format!("failed to assign an id to the replica: {error}");
            Status::new(Reason::ServiceUnavailable, reason)
        })?;
        Ok(ServerIdentity {
            id,
            cluster_id: self.consensus.cluster_id().to_owned(),
            pki_files: self.authorities.files().into_iter().collect(),
            members: self.consensus.members(),
            settings: self.settings.clone().into_iter().collect(),
        })
    }

    async fn new_token(
        &self,
        role: Role,
        ttl: Option<Duration>,
    ) -> Result<(String, TokenInfo), Status> {
        if self.tokens().await?.len() as u64 >= MAX_TOKENS {
            let reason = "there are too many join tokens. Delete some with `kontiki token delete`.";
            return Err(Status::new(Reason::TooManyRequests, reason));
        }
        let token = Token::generate(self.authorities.pinned_digest().map_err(internal)?);
        let expires_unix_s = ttl.map(|ttl| self.now_unix_s() + ttl.as_secs() as i64);
        let text = |text: &str| STANDARD.encode(text);
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE,
            "metadata": { "name": format!("{SECRET_PREFIX}{}", token.id), "namespace": NAMESPACE },
            "data": {
                "id": text(&token.id),
                "role": text(role.as_str()),
                "hash": text(&hash_of(&token.secret)),
                "expires": text(&expires_unix_s.unwrap_or(0).to_string()),
            },
        });
        let context = server_context();
        let target = target(SECRETS, "")?;
        let options = WriteOptions::default();
        self.api.create(&context, &target, secret.into(), &options).await?;
        let info = TokenInfo { id: token.id.clone(), role, expires_unix_s };
        Ok((token.to_string(), info))
    }

    async fn tokens(&self) -> Result<Vec<TokenInfo>, Status> {
        let target = target(SECRETS, "")?;
        let options = ListOptions {
            field_selector: Some(format!("type={SECRET_TYPE}")),
            ..ListOptions::default()
        };
        let page = self.api.list(&server_context(), &target, &options).await?;
        Ok(page.items.iter().filter_map(|it| info(&it.value())).collect())
    }

    async fn remove_token(&self, id: &str) -> Result<(), Status> {
        let target = target(SECRETS, &format!("{SECRET_PREFIX}{id}"))?;
        let options = DeleteOptions::default();
        self.api.delete(&server_context(), &target, &options).await?;
        Ok(())
    }
}

impl JoinAuthority for JoinService {
    fn keys(&self) -> BTreeMap<String, String> {
        self.authorities.files()
    }

    fn create_token(
        &self,
        role: Role,
        ttl: Option<Duration>,
    ) -> BoxFuture<'_, Result<(String, TokenInfo), Status>> {
        self.new_token(role, ttl).boxed()
    }

    fn list_tokens(&self) -> BoxFuture<'_, Result<Vec<TokenInfo>, Status>> {
        self.tokens().boxed()
    }

    fn delete_token(&self, id: &str) -> BoxFuture<'_, Result<(), Status>> {
        let id = id.to_owned();
        async move { self.remove_token(&id).await }.boxed()
    }

    fn join_node(&self, request: JoinNode) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.node(request).boxed()
    }

    fn join_gateway(&self, request: JoinGateway) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.gateway(request).boxed()
    }

    fn renew(&self, request: CertificateRenewal) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.renew_client(request).boxed()
    }

    fn recent_gateways(&self) -> Vec<String> {
        let now_ms = self.api.options().clock.unix_ms();
        let gateways = self.gateways();
        let recent = gateways.iter().filter(|(_, poll)| poll.is_recent(now_ms));
        recent.map(|(name, _)| name.clone()).collect()
    }

    fn certificates(&self) -> proto::ReplicaCertificates {
        let ca_digest = self.authorities.digest_in_use();
        let now_ms = self.api.options().clock.unix_ms();
        let expiries = self.authorities.expiries();
        let gateways = self.gateways();
        let behind = gateways.iter().filter(|(_, poll)| {
            poll.is_recent(now_ms) && poll.followed.as_ref() != Some(&ca_digest)
        });
        proto::ReplicaCertificates {
            certificates: expiries
                .map(|(name, expires_unix_s)| proto::Certificate {
                    name: name.to_owned(),
                    expires_unix_s,
                })
                .collect(),
            gateways_behind: behind.map(|(name, _)| name.clone()).collect(),
            ca_digest,
            ..proto::ReplicaCertificates::default()
        }
    }

    fn rotation_step(&self) -> Option<RotationStep> {
        let rotation = super::rotation::latest(&self.consensus.store().snapshot())?;
        Some(RotationStep {
            name: rotation.step.as_str().to_owned(),
            ca_digest: kontiki_pki::bundle_digest(rotation.files.get("api-ca.crt")?),
        })
    }

    fn rotate(&self) -> BoxFuture<'_, Result<String, Status>> {
        async move { Ok(self.advance_rotation().await?.as_str().to_owned()) }.boxed()
    }

    fn connections(&self) -> OpenConnections {
        self.authorities.clients.connections()
    }

    fn is_trusted_client(&self, cert_der: &[u8]) -> bool {
        let now_unix_ms = self.api.options().clock.unix_ms();
        self.authorities.clients.verifies(cert_der, now_unix_ms)
    }

    fn join_server(&self, request: JoinServer) -> BoxFuture<'_, Result<ServerIdentity, Status>> {
        self.server(request).boxed()
    }
}

/// Rejects a replica on another machine if a member advertises a loopback address. The new replica
/// could not reach that member.
fn check_peers(members: &[Member], joining: &str) -> Result<(), Status> {
    match members.iter().find(|member| is_loopback(&member.peer_endpoint)) {
        Some(member) if !is_loopback(joining) => Err(Status::bad_request(format!(
            "replica {} advertises the peer address {}, which another machine cannot reach. Set \
             listen, peer-listen, advertise and advertise-peer on that replica to reachable \
             addresses, and restart it.",
            member.id, member.peer_endpoint
        ))),
        _ => Ok(()),
    }
}

fn check_name(kind: &str, name: &str) -> Result<(), Status> {
    let invalid = |reason| Status::bad_request(format!("{kind} name \"{name}\": {reason}"));
    let problem = dns1123_subdomain(name).into_iter().next();
    problem.map(invalid).map_or(Ok(()), Err)
}

/// Whether a node sends heartbeats. The node controller sets `Ready` to `Unknown` on those that do
/// not.
fn is_alive(node: &Value) -> bool {
    let mut conditions = items(&node["status"]["conditions"]).iter();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] != "Unknown")
}

/// Validates a host for a gateway's certificate. Agents and pods recognize replicas by the names
/// and the address of the `kubernetes` Service, so a gateway must not get those.
fn check_host(host: &str, service_ip: IpAddr) -> Result<(), String> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return if address.to_canonical() == service_ip {
            Err("this address is reserved for the replicas".to_owned())
        } else {
            Ok(())
        };
    }
    if host == "kubernetes" || host.starts_with("kubernetes.") {
        return Err("this name is reserved for the replicas".to_owned());
    }
    match dns1123_subdomain(host).into_iter().next() {
        Some(reason) => Err(reason),
        None => Ok(()),
    }
}

fn target(resource: &ResourceId, name: &str) -> Result<Target, Status> {
    let kind = by_resource(resource)
        .ok_or_else(|| Status::internal(format!("unknown resource {resource}")))?;
    Ok(Target::object(kind, NAMESPACE, name))
}

fn bad_request(error: anyhow::Error) -> Status {
    Status::bad_request(format!("{error:#}"))
}

pub(super) fn internal(error: anyhow::Error) -> Status {
    Status::internal(format!("{error:#}"))
}

fn field(secret: &Value, key: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
}

fn info(secret: &Value) -> Option<TokenInfo> {
    Some(TokenInfo {
        id: field(secret, "id")?,
        role: Role::parse(&field(secret, "role")?)?,
        expires_unix_s: field(secret, "expires")?.parse().ok().filter(|end| *end > 0),
    })
}

fn hash_of(secret: &str) -> String {
    kontiki_pki::digest_of_der(secret.as_bytes())
}

/// Compares in a time that does not depend on where the texts differ.
fn constant_time_eq(left: &str, right: &str) -> bool {
    left.len() == right.len()
        && left.bytes().zip(right.bytes()).fold(0, |sum, (l, r)| sum | (l ^ r)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_cannot_pose_as_a_replica() {
        for good in ["api.example.com", "localhost", "10.0.0.1", "::1", "gw-1"] {
            assert_eq!(check_host(good, [10, 96, 0, 1].into()), Ok(()), "{good}");
        }
        for bad in [
            "kubernetes",
            "kubernetes.default.svc",
            "10.96.0.1",
            "::ffff:10.96.0.1",
            "*.example.com",
            "",
            "A b",
        ] {
            assert!(check_host(bad, [10, 96, 0, 1].into()).is_err(), "{bad}");
        }
    }

    #[test]
    fn node_is_alive_unless_ready_is_unknown() {
        let node = |conditions: Value| json!({"status": {"conditions": conditions}});
        for (status, alive) in [("True", true), ("False", true), ("Unknown", false)] {
            let node = node(json!([{"type": "Ready", "status": status}]));
            assert_eq!(is_alive(&node), alive, "{status}");
        }
        assert!(!is_alive(&json!({})), "a Node that was created by hand is not alive");
    }

    #[test]
    fn remote_replica_cannot_join_a_loopback_member() {
        let members = |peer: &str| {
            [Member {
                id: 1,
                name: "a".into(),
                peer_endpoint: peer.into(),
                api_endpoint: "10.0.0.1:6443".into(),
                voter: true,
                leader: true,
                matched_index: None,
            }]
        };
        for (member, joining, may_join) in [
            ("10.0.0.1:6444", "10.0.0.2:6444", true),
            ("127.0.0.1:6444", "127.0.0.1:6454", true),
            ("127.0.0.1:6444", "10.0.0.2:6444", false),
        ] {
            let checked = check_peers(&members(member), joining);
            assert_eq!(checked.is_ok(), may_join, "{member} {joining}");
        }
    }

    #[test]
    fn hash_comparison_checks_every_byte() {
        let hash = hash_of("secret");
        assert!(constant_time_eq(&hash, &hash_of("secret")));
        assert!(!constant_time_eq(&hash, &hash_of("secreu")));
        assert!(!constant_time_eq(&hash, &hash[1..]));
        assert!(!constant_time_eq("", &hash));
    }
}
