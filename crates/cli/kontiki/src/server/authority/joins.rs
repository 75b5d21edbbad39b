//! Join tokens, and the decision which machines may join with them.
//!
//! A token is a Secret in `kube-system`: role, end, and the SHA-256 of its secret, never the secret.

mod names;
mod renew;
mod rotate;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_apimachinery::meta::names::dns1123_subdomain;
use kontiki_apiserver::revocation::{OpenConnections, Record};
use kontiki_apiserver::{
    Answer, ApiServer, Context, DeleteOptions, GetOptions, ListOptions, Target, User, WriteOptions,
};
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_grpc::{
    ClientIdentity, JoinAuthority, JoinGateway, JoinNode, JoinServer, Renew, Role, RotationStep,
    ServerIdentity, TokenInfo,
};
use kontiki_kinds::built_in::by_resource;
use kontiki_proto::cluster as proto;
use kontiki_replication::Member;
use serde_json::{Value, json};
use sha2::Digest as _;

use self::names::ValidToken;
use super::{Authorities, Rotation};
use crate::config::ServerConfig;
use crate::join::Token;
use crate::pki::{self, ADMIN_GROUP, Subject};
use crate::renewal;

const NAMESPACE: &str = "kube-system";
const SECRET_TYPE: &str = "kontiki.io/join-token";
const SECRET_PREFIX: &str = "join-token-";
const TOKENS: u64 = 1000;
/// A gateway that has not asked for this long has stopped, or asks another replica.
const GATEWAY_SILENCE_MS: u64 = 30_000;

/// Decides on joining.
pub struct Joins {
    consensus: Consensus,
    api: ApiServer,
    authorities: Arc<Authorities>,
    /// What replicas have to agree on.
    settings: BTreeMap<String, String>,
    /// By this address pods know the replicas.
    service_ip: String,
    /// Gateways that asked for the authorities, by name.
    gateways: Mutex<BTreeMap<String, Heard>>,
}

/// A gateway's last request for the authorities.
struct Heard {
    unix_ms: u64,
    /// The digest of the authorities that it followed then. After the next step of a rotation, it is behind until it asks again.
    followed: Option<String>,
}

impl Heard {
    fn is_recent(&self, now_unix_ms: u64) -> bool {
        // Also in the other direction, because the clock may have been set back.
        self.unix_ms.abs_diff(now_unix_ms) < GATEWAY_SILENCE_MS
    }
}

impl Joins {
    /// With the store that keeps tokens.
    pub fn new(
        config: &ServerConfig,
        consensus: &Consensus,
        api: &ApiServer,
        authorities: Arc<Authorities>,
    ) -> Self {
        Self {
            consensus: consensus.clone(),
            api: api.clone(),
            authorities,
            settings: config.shared(),
            service_ip: config.kubernetes_service_ip(),
            gateways: Mutex::default(),
        }
    }

    fn now_unix_s(&self) -> i64 {
        (self.api.options().clock.unix_ms() / 1000) as i64
    }

    async fn create(&self, resource: &str, object: Value) -> Result<(), Status> {
        let target = target(resource, "")?;
        let options = WriteOptions::default();
        self.api
            .create(&context(), &target, object.into(), &options)
            .await
            .map(|_| ())
    }

    /// The token with this id, if it is valid for `role` and its secret is right.
    async fn admit(&self, text: &str, role: Role) -> Result<ValidToken, Status> {
        let refused = || {
            Status::new(
                Reason::Unauthorized,
                "the join token is not valid here, or has ended",
            )
        };
        let token = Token::parse(text).map_err(|_| refused())?;
        let target = target("secrets", &format!("{SECRET_PREFIX}{}", token.id))?;
        let stored = self
            .api
            .get(&context(), &target, &GetOptions::default())
            .await;
        let (stored, created) = match stored {
            Ok(Answer::Object(object)) => (object.value(), object.created),
            Ok(Answer::Rendered(_)) => return Err(refused()),
            Err(status) if status.reason == Reason::NotFound => return Err(refused()),
            Err(status) => return Err(status),
        };
        let info = info(&stored).ok_or_else(refused)?;
        let hash = field(&stored, "hash").unwrap_or_default();
        if info.role != role || !same(&hash, &hash_of(&token.secret)) {
            return Err(refused());
        }
        let now = self.now_unix_s();
        if let Some(end) = info.expires_unix_s.filter(|end| *end <= now) {
            let (end, now) = (pki::date(end), pki::date(now));
            let why = format!(
                "the join token expired at {end} (the replica's clock shows {now}); create a new one with `kontiki token create`"
            );
            return Err(Status::new(Reason::Unauthorized, why));
        }
        let id = token.id;
        Ok(ValidToken { id, created })
    }

    async fn node(&self, request: JoinNode) -> Result<ClientIdentity, Status> {
        let token = self.admit(&request.token, Role::Node).await?;
        let name = &request.node_name;
        let bad = |why: String| Status::bad_request(format!("node name \"{name}\": {why}"));
        if let Some(why) = dns1123_subdomain(name).into_iter().next() {
            return Err(bad(why));
        }
        self.claim_node_name(&request, &token).await
    }

    async fn gateway(&self, request: JoinGateway) -> Result<ClientIdentity, Status> {
        let token = self.admit(&request.token, Role::Gateway).await?;
        let why_not = dns1123_subdomain(&request.name).into_iter().next();
        if let Some(why) = why_not {
            let name = &request.name;
            return Err(Status::bad_request(format!(
                "gateway name \"{name}\": {why}"
            )));
        }
        for host in &request.hosts {
            check_host(host, &self.service_ip)
                .map_err(|why| Status::bad_request(format!("host \"{host}\": {why}")))?;
        }
        let snapshot = self.consensus.store().snapshot();
        let subject = Subject::remote_gateway(&request.name, request.hosts);
        token.check_newer_than(Record::find(&snapshot, &subject.name).as_deref())?;
        self.signed(&request.csr_pem, &subject.issued_at(snapshot.revision()))
    }

    fn gateways(&self) -> MutexGuard<'_, BTreeMap<String, Heard>> {
        self.gateways.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Signs a certificate request, and returns it with everything else that the joining machine needs.
    fn signed(&self, csr_pem: &str, subject: &Subject) -> Result<ClientIdentity, Status> {
        let signers = self.authorities.now();
        let signed = signers.api.sign_request(csr_pem, subject);
        Ok(self.identity(signed.map_err(bad_request)?))
    }

    fn identity(&self, certificate_pem: String) -> ClientIdentity {
        let members = self.consensus.members();
        ClientIdentity {
            certificate_pem,
            ca_pem: self.authorities.now().api.cert_pem().to_owned(),
            server_endpoints: members
                .into_iter()
                .map(|member| member.api_endpoint)
                .collect(),
        }
    }

    async fn server(&self, request: JoinServer) -> Result<ServerIdentity, Status> {
        self.admit(&request.token, Role::Server).await?;
        check_peers(&self.consensus.members(), &request.peer_endpoint)?;
        let id = self.consensus.next_replica_id().await;
        let id = id.map_err(|error| {
            let why = format!("no id can be given to the replica: {error}");
            Status::new(Reason::ServiceUnavailable, why)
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
        if self.tokens().await?.len() as u64 >= TOKENS {
            return Err(Status::new(
                Reason::TooManyRequests,
                "too many join tokens; delete some",
            ));
        }
        let digest = self
            .authorities
            .shown_digest()
            .map_err(|error| Status::internal(format!("{error:#}")))?;
        let token = Token::generate(digest);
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
        self.create("secrets", secret).await?;
        Ok((
            token.to_string(),
            TokenInfo {
                id: token.id,
                role,
                expires_unix_s,
            },
        ))
    }

    async fn tokens(&self) -> Result<Vec<TokenInfo>, Status> {
        let target = target("secrets", "")?;
        let options = ListOptions {
            field_selector: Some(format!("type={SECRET_TYPE}")),
            ..ListOptions::default()
        };
        let page = self.api.list(&context(), &target, &options).await?;
        Ok(page
            .items
            .iter()
            .filter_map(|object| info(&object.value()))
            .collect())
    }

    async fn end_token(&self, id: &str) -> Result<(), Status> {
        let target = target("secrets", &format!("{SECRET_PREFIX}{id}"))?;
        self.api
            .delete(&context(), &target, &DeleteOptions::default())
            .await
            .map(|_| ())
    }
}

impl JoinAuthority for Joins {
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
        async move { self.end_token(&id).await }.boxed()
    }

    fn join_node(&self, request: JoinNode) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.node(request).boxed()
    }

    fn join_gateway(&self, request: JoinGateway) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.gateway(request).boxed()
    }

    fn renew(&self, request: Renew) -> BoxFuture<'_, Result<ClientIdentity, Status>> {
        self.renewed(request).boxed()
    }

    fn certificates(&self) -> proto::ReplicaCertificates {
        let ca_digest = self.authorities.digest_in_use();
        let now_ms = self.api.options().clock.unix_ms();
        let ends = self.authorities.ends();
        let gateways = self.gateways();
        let behind = gateways.iter().filter(|(_, heard)| {
            heard.is_recent(now_ms) && heard.followed.as_ref() != Some(&ca_digest)
        });
        proto::ReplicaCertificates {
            certificates: ends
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
        let rotation = Rotation::of(&self.consensus.store().snapshot())?;
        Some(RotationStep {
            name: rotation.step.as_str().to_owned(),
            ca_digest: renewal::digest(rotation.files.get("api-ca.crt")?),
        })
    }

    fn rotate(&self) -> BoxFuture<'_, Result<String, Status>> {
        async move { Ok(self.advance_rotation().await?.as_str().to_owned()) }.boxed()
    }

    fn connections(&self) -> OpenConnections {
        self.authorities.clients.connections()
    }

    fn is_client(&self, cert_der: &[u8]) -> bool {
        let now_unix_ms = self.api.options().clock.unix_ms();
        self.authorities.clients.verifies(cert_der, now_unix_ms)
    }

    fn join_server(&self, request: JoinServer) -> BoxFuture<'_, Result<ServerIdentity, Status>> {
        self.server(request).boxed()
    }
}

/// Nobody on another machine reaches a replica at a loopback address.
fn check_peers(members: &[Member], joining: &str) -> Result<(), Status> {
    let is_loopback = |endpoint: &str| {
        let address = endpoint.parse::<SocketAddr>();
        address.is_ok_and(|address| address.ip().is_loopback())
    };
    let mut members = members.iter();
    match members.find(|member| is_loopback(&member.peer_endpoint)) {
        Some(member) if !is_loopback(joining) => Err(Status::bad_request(format!(
            "replica {} is at {} for its peers, which no other machine reaches; set listen, peer-listen, advertise \
             and advertise-peer on that replica to addresses that others reach, and restart it",
            member.id, member.peer_endpoint
        ))),
        _ => Ok(()),
    }
}

/// Whether a node is heard of: the node controller says of all others that nobody knows how they are.
fn is_alive(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] != "Unknown")
}

/// A host that a gateway may serve. By the names and the address of the Service `kubernetes` agents and pods know the
/// replicas.
fn check_host(host: &str, service_ip: &str) -> Result<(), String> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return if address.to_canonical().to_string() == service_ip {
            Err("is an address of the replicas".to_owned())
        } else {
            Ok(())
        };
    }
    if host == "kubernetes" || host.starts_with("kubernetes.") {
        return Err("is a name of the replicas".to_owned());
    }
    match dns1123_subdomain(host).into_iter().next() {
        Some(why) => Err(why),
        None => Ok(()),
    }
}

/// The server itself asks, with all rights.
fn context() -> Context {
    Context {
        user: User {
            name: "system:kontiki".into(),
            groups: vec![ADMIN_GROUP.into()],
            ..User::default()
        },
        user_agent: "kontiki".into(),
        ..Context::default()
    }
}

fn target(resource: &str, name: &str) -> Result<Target, Status> {
    let kind = by_resource(resource).ok_or_else(|| Status::internal("a kind is missing"))?;
    Ok(Target {
        kind: kind.clone(),
        namespace: NAMESPACE.into(),
        name: name.into(),
        subresource: None,
    })
}

fn bad_request(error: anyhow::Error) -> Status {
    Status::bad_request(format!("{error:#}"))
}

fn field(secret: &Value, key: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
}

fn info(secret: &Value) -> Option<TokenInfo> {
    Some(TokenInfo {
        id: field(secret, "id")?,
        role: Role::parse(&field(secret, "role")?)?,
        expires_unix_s: field(secret, "expires")?
            .parse()
            .ok()
            .filter(|end| *end > 0),
    })
}

fn hash_of(secret: &str) -> String {
    sha2::Sha256::digest(secret)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Compares in a time that does not depend on where the texts differ.
fn same(left: &str, right: &str) -> bool {
    left.len() == right.len()
        && left
            .bytes()
            .zip(right.bytes())
            .fold(0, |sum, (l, r)| sum | (l ^ r))
            == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_cannot_pose_as_a_replica() {
        for good in ["api.example.com", "localhost", "10.0.0.1", "::1", "gw-1"] {
            assert_eq!(check_host(good, "10.96.0.1"), Ok(()), "{good}");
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
            assert!(check_host(bad, "10.96.0.1").is_err(), "{bad}");
        }
    }

    #[test]
    fn a_node_is_alive_until_its_controller_misses_it() {
        let node = |conditions: Value| json!({"status": {"conditions": conditions}});
        for (status, alive) in [("True", true), ("False", true), ("Unknown", false)] {
            let node = node(json!([{"type": "Ready", "status": status}]));
            assert_eq!(is_alive(&node), alive, "{status}");
        }
        assert!(!is_alive(&json!({})), "made by hand, and never seen");
    }

    #[test]
    fn no_machine_joins_a_replica_that_it_cannot_reach() {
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
    fn secrets_are_compared_whole() {
        let hash = hash_of("secret");
        assert!(same(&hash, &hash_of("secret")));
        assert!(!same(&hash, &hash_of("secreu")));
        assert!(!same(&hash, &hash[1..]));
        assert!(!same("", &hash));
    }
}
