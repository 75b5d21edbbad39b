//! `kontiki.cluster.v1.ClusterService`: administration of the control plane, only for
//! `system:masters`.

pub mod backups;
pub mod certificates;
mod encryption;
pub mod revocations;
mod status;
pub mod upgrades;

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{Stream, StreamExt as _};
use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_apiserver::{Context, User};
use kontiki_base::endpoint::check_endpoint;
use kontiki_base::resources::{NODES, PODS, ResourceId};
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::transport::Peer;
use kontiki_consensus::{Consensus, MembershipError};
use kontiki_internal_proto::cluster as v2;
use kontiki_internal_proto::v1::cluster::status_to_v1;
use kontiki_proto::cluster as proto;
use kontiki_proto::cluster::cluster_service_server::ClusterService;
use kontiki_replication::{CallError, Codec, Member, PeerMethod, ReplicaId};
use kontiki_state::Object;
use tonic::{Request, Response};

use crate::error::to_tonic;
use crate::interceptor::{CallInterceptor, RequestAttributes};
use crate::join::{JoinAuthority, Role, TokenInfo};

const MASTERS: &str = "system:masters";

/// The peer call that returns the matched index of each replica, which only the leader knows. It
/// also serves as a reachability check, because every replica responds to it.
const MATCHED: PeerMethod<(), HashMap<u64, u64>> =
    PeerMethod::new("matched", Codec::EMPTY, Codec::JSON);
/// A replica that does not respond in time is reported as unreachable.
const MATCHED_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves `MATCHED`.
async fn matched_indexes(
    consensus: Arc<Consensus>,
    (): (),
) -> Result<HashMap<u64, u64>, CallError> {
    let members = consensus.members().into_iter();
    Ok(members.filter_map(|member| Some((member.id, member.matched_index?))).collect())
}

pub struct Service {
    interceptor: CallInterceptor,
    consensus: Consensus,
    authority: Arc<dyn JoinAuthority>,
}

impl Service {
    /// Creates the service, and registers the handlers for calls from other replicas.
    pub fn new(
        interceptor: CallInterceptor,
        consensus: Consensus,
        authority: Arc<dyn JoinAuthority>,
    ) -> Self {
        MATCHED.serve(&consensus, Arc::new(consensus.clone()), matched_indexes);
        encryption::register_handler(&consensus);
        certificates::register_handler(&consensus, authority.clone());
        Self { interceptor, consensus, authority }
    }

    /// All replicas, with their reachability and their matched index as reported by the leader.
    async fn members(&self) -> Vec<proto::Member> {
        let status = self.consensus.status();
        let responses = join_all(status.members.iter().map(|member| self.matched(member.id))).await;
        let matched = status
            .members
            .iter()
            .zip(&responses)
            .find(|(member, _)| Some(member.id) == status.leadership.leader)
            .and_then(|(_, response)| response.as_ref());
        status
            .members
            .iter()
            .zip(&responses)
            .map(|(replica, response)| proto::Member {
                matched_index: matched.and_then(|indexes| indexes.get(&replica.id).copied()),
                away: response.is_none(),
                ..member(replica.clone())
            })
            .collect()
    }

    /// Asks a replica for the matched indexes that it knows. `None` if it does not respond.
    async fn matched(&self, replica: ReplicaId) -> Option<HashMap<u64, u64>> {
        MATCHED.call(&self.consensus, replica, &(), MATCHED_TIMEOUT).await.ok()
    }

    /// Adds a learner, and optionally promotes it to a voter.
    async fn add(&self, member: Member, promote: bool) -> Result<(), Status> {
        for (field, endpoint) in
            [("peer_endpoint", &member.peer_endpoint), ("api_endpoint", &member.api_endpoint)]
        {
            check_endpoint(endpoint).map_err(|error| {
                Status::bad_request(format!("invalid {field} {endpoint:?}: {error}"))
            })?;
        }
        let id = member.id;
        if promote {
            // The promotion checks this too, but by then a mistyped address would be in the
            // membership.
            let candidate = Peer { id, endpoint: member.peer_endpoint.clone() };
            let voters = running_voters(&self.members().await);
            self.consensus
                .check_connections(&candidate, &voters)
                .await
                .map_err(membership_error)?;
        }
        self.consensus.add_learner(member).await.map_err(membership_error)?;
        if promote {
            self.consensus.promote(id).await.map_err(membership_error)?;
        }
        Ok(())
    }

    async fn status(&self) -> proto::GetStatusResponse {
        let members = self.members().await;
        let status = self.consensus.status();
        let snapshot = self.consensus.store().snapshot();
        let count = |resource: &ResourceId| snapshot.count(resource) as u64;
        let count_matching = |resource: &ResourceId, predicate: fn(&Object) -> bool| {
            snapshot.list(resource, None, None).filter(|object| predicate(object)).count() as u64
        };
        proto::GetStatusResponse {
            cluster_id: status.cluster_id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            replica_id: status.replica_id,
            leader_id: status.leadership.leader.unwrap_or(0),
            term: status.leadership.term,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            revision: status.revision,
            members,
            n_nodes: count(NODES),
            n_nodes_ready: count_matching(NODES, is_ready),
            n_pods: count(PODS),
            n_pods_running: count_matching(PODS, is_running),
        }
    }
}

/// A cached projection, so that each revision of a node is only decoded once.
struct IsReady(bool);

fn is_ready(node: &Object) -> bool {
    let ready = node.project(|node| {
        let node = node.value();
        let conditions = items(&node["status"]["conditions"]);
        let ready = conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
        Ok::<_, Infallible>(IsReady(ready))
    });
    ready.is_ok_and(|ready| ready.0)
}

/// Only needs the selectable fields of the header, so the pod is not decoded.
fn is_running(pod: &Object) -> bool {
    pod.header.field("status.phase") == Some(PodPhase::Running.as_str())
}

impl CallInterceptor {
    /// Runs a unary call that requires `system:masters`. `call` is not polled unless the caller is
    /// authorized.
    async fn as_admin<T, U>(
        &self,
        method: &'static str,
        request: &Request<T>,
        call: impl Future<Output = Result<U, Status>>,
    ) -> RpcResult<U> {
        let context = self.admin_context(method, request).await?;
        let attributes = RequestAttributes::call(method);
        self.unary(&context, &attributes, call).await
    }

    /// Authenticates a call and requires `system:masters`.
    async fn admin_context<T>(
        &self,
        method: &str,
        request: &Request<T>,
    ) -> Result<Context, tonic::Status> {
        let context = self.context(method, request).await?;
        authorize(&context.user).map_err(|status| {
            context.audit.complete_with(Err(&status));
            to_tonic(&status)
        })?;
        Ok(context)
    }
}

fn authorize(user: &User) -> Result<(), Status> {
    if user.groups.iter().any(|group| group == MASTERS) {
        return Ok(());
    }
    let message =
        format!("User {:?} cannot operate the cluster: only {MASTERS} may do that", user.name);
    Err(Status::new(Reason::Forbidden, message))
}

pub fn member(member: Member) -> proto::Member {
    proto::Member {
        id: member.id,
        name: member.name,
        peer_endpoint: member.peer_endpoint,
        api_endpoint: member.api_endpoint,
        voter: member.voter,
        leader: member.leader,
        matched_index: member.matched_index,
        away: false,
    }
}

/// The peer endpoints of the reachable voters.
pub fn running_voters(members: &[proto::Member]) -> Vec<Peer> {
    members
        .iter()
        .filter(|member| member.voter && !member.away)
        .map(|member| Peer { id: member.id, endpoint: member.peer_endpoint.clone() })
        .collect()
}

fn membership_error(error: MembershipError) -> Status {
    let reason = match error {
        MembershipError::NoLeader => Reason::ServiceUnavailable,
        MembershipError::InProgress => Reason::Conflict,
        MembershipError::Refused(_) => Reason::BadRequest,
        MembershipError::Timeout(_) => Reason::Timeout,
    };
    Status::new(reason, error.to_string())
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, error.to_string())
}

fn token(info: TokenInfo) -> proto::Token {
    proto::Token {
        id: info.id,
        role: info.role.as_str().to_owned(),
        expires_unix_s: info.expires_unix_s.unwrap_or(0),
    }
}

type RpcResult<T> = Result<Response<T>, tonic::Status>;

#[tonic::async_trait]
impl ClusterService for Service {
    type SaveSnapshotStream =
        Pin<Box<dyn Stream<Item = Result<proto::SaveSnapshotResponse, tonic::Status>> + Send>>;

    async fn get_status(
        &self,
        request: Request<proto::GetStatusRequest>,
    ) -> RpcResult<proto::GetStatusResponse> {
        let request = request.map(|_| v2::GetStatusRequest {});
        v2::cluster_service_server::ClusterService::get_status(self, request)
            .await
            .map(status_to_v1)
    }

    async fn add_member(
        &self,
        request: Request<proto::AddMemberRequest>,
    ) -> RpcResult<proto::AddMemberResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/AddMember";
        let new = request.get_ref().clone();
        let id = new.id;
        let promote = !new.learner_only;
        let member = Member {
            id,
            name: new.name,
            peer_endpoint: new.peer_endpoint,
            api_endpoint: new.api_endpoint,
            voter: false,
            leader: false,
            matched_index: None,
        };
        let add = async {
            self.add(member, promote).await?;
            Ok(proto::AddMemberResponse {})
        };
        self.interceptor.as_admin(method, &request, add).await
    }

    async fn promote_member(
        &self,
        request: Request<proto::PromoteMemberRequest>,
    ) -> RpcResult<proto::PromoteMemberResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/PromoteMember";
        let promote = async {
            let id = request.get_ref().id;
            self.consensus.promote(id).await.map_err(membership_error)?;
            Ok(proto::PromoteMemberResponse {})
        };
        self.interceptor.as_admin(method, &request, promote).await
    }

    async fn remove_member(
        &self,
        request: Request<proto::RemoveMemberRequest>,
    ) -> RpcResult<proto::RemoveMemberResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/RemoveMember";
        let remove = async {
            let id = request.get_ref().id;
            let members = self.consensus.members();
            if members.iter().all(|member| member.id != id) {
                let message = format!(
                    "there is no replica {id}. Run `kontiki member list` to see the replicas."
                );
                return Err(Status::new(Reason::NotFound, message));
            }
            self.consensus.remove(id).await.map_err(membership_error)?;
            Ok(proto::RemoveMemberResponse {})
        };
        self.interceptor.as_admin(method, &request, remove).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<proto::TransferLeadershipRequest>,
    ) -> RpcResult<proto::TransferLeadershipResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/TransferLeadership";
        let to = Some(request.get_ref().id).filter(|id| *id != 0);
        let transfer = async {
            let leader_id = self.consensus.transfer_leader(to).await.map_err(membership_error)?;
            Ok(proto::TransferLeadershipResponse { leader_id })
        };
        self.interceptor.as_admin(method, &request, transfer).await
    }

    async fn save_snapshot(
        &self,
        request: Request<proto::SaveSnapshotRequest>,
    ) -> RpcResult<Self::SaveSnapshotStream> {
        let method = "/kontiki.cluster.v1.ClusterService/SaveSnapshot";
        let context = self.interceptor.admin_context(method, &request).await?;
        let to_status = |error: CallError| to_tonic(&unavailable(error));
        let now_unix_ms = self.interceptor.api.options().clock.unix_ms();
        let chunks = self
            .consensus
            .save_snapshot(now_unix_ms, self.authority.keys())
            .await
            .map_err(to_status)?;
        context.audit.response_started(200);
        let responses = chunks.map(move |chunk| {
            // The audit record is completed when the stream is dropped.
            let _held = &context;
            chunk.map(|data| proto::SaveSnapshotResponse { data }).map_err(to_status)
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn create_token(
        &self,
        request: Request<proto::CreateTokenRequest>,
    ) -> RpcResult<proto::CreateTokenResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/CreateToken";
        let proto::CreateTokenRequest { role, ttl_s } = request.get_ref().clone();
        let create = async {
            let role = Role::parse(&role).ok_or_else(|| {
                Status::bad_request(format!(
                    "invalid role {role:?}: expected node, server or gateway"
                ))
            })?;
            let ttl = (ttl_s > 0).then(|| Duration::from_secs(ttl_s.into()));
            let (secret, info) = self.authority.create_token(role, ttl).await?;
            Ok(proto::CreateTokenResponse { token: secret, info: Some(token(info)) })
        };
        self.interceptor.as_admin(method, &request, create).await
    }

    async fn list_tokens(
        &self,
        request: Request<proto::ListTokensRequest>,
    ) -> RpcResult<proto::ListTokensResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/ListTokens";
        let list = async {
            let tokens = self.authority.list_tokens().await?;
            Ok(proto::ListTokensResponse { tokens: tokens.into_iter().map(token).collect() })
        };
        self.interceptor.as_admin(method, &request, list).await
    }

    async fn get_encryption(
        &self,
        request: Request<proto::GetEncryptionRequest>,
    ) -> RpcResult<proto::GetEncryptionResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/GetEncryption";
        let status = async { Ok(encryption::status(&self.consensus).await) };
        self.interceptor.as_admin(method, &request, status).await
    }

    async fn rotate_encryption_keys(
        &self,
        request: Request<proto::RotateEncryptionKeysRequest>,
    ) -> RpcResult<proto::RotateEncryptionKeysResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/RotateEncryptionKeys";
        let rotate = encryption::rotate(&self.consensus);
        self.interceptor.as_admin(method, &request, rotate).await
    }

    async fn get_certificates(
        &self,
        request: Request<proto::GetCertificatesRequest>,
    ) -> RpcResult<proto::GetCertificatesResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/GetCertificates";
        let status = async { Ok(certificates::status(&self.consensus, &*self.authority).await) };
        self.interceptor.as_admin(method, &request, status).await
    }

    async fn rotate_authorities(
        &self,
        request: Request<proto::RotateAuthoritiesRequest>,
    ) -> RpcResult<proto::RotateAuthoritiesResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/RotateAuthorities";
        let rotate = certificates::rotate(&self.consensus, &*self.authority, request.get_ref());
        self.interceptor.as_admin(method, &request, rotate).await
    }

    async fn delete_token(
        &self,
        request: Request<proto::DeleteTokenRequest>,
    ) -> RpcResult<proto::DeleteTokenResponse> {
        let method = "/kontiki.cluster.v1.ClusterService/DeleteToken";
        let delete = async {
            self.authority.delete_token(&request.get_ref().id).await?;
            Ok(proto::DeleteTokenResponse {})
        };
        self.interceptor.as_admin(method, &request, delete).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_masters_operate_the_cluster() {
        let user = |groups: &[&str]| User {
            name: "u".into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..User::default()
        };
        assert!(authorize(&user(&["system:authenticated", MASTERS])).is_ok());
        let to_status = authorize(&user(&["system:nodes", "system:authenticated"])).unwrap_err();
        assert_eq!(to_status.reason, Reason::Forbidden);
    }
}
