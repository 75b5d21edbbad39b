//! `kontiki.cluster.v1.UpgradeService`: passes the requests of `kontiki upgrade` to replicas,
//! agents and gateways.
//!
//! ```text
//! command ▸ any replica: authorize, audit ▸ peer call ▸ the replica itself, or ▸ the stream of an agent or a gateway
//! ```
//! These requests run code on every machine. So they need `system:masters` itself: RBAC cannot
//! grant them, not even through the right to impersonate.

mod streams;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::BoxStream;
use kontiki_apimachinery::certificates::{GATEWAY_PREFIX, GATEWAYS};
use kontiki_apiserver::authn::{PeerCert, user_of_cert};
use kontiki_apiserver::{ApiServer, Context, User};
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::{Consensus, Contact};
use kontiki_proto::cluster::process_request::Action;
use kontiki_proto::cluster::upgrade_service_server::{UpgradeService, UpgradeServiceServer};
use kontiki_proto::cluster::{
    CallProcessRequest, ListProcessesRequest, ListProcessesResponse, Process, ProcessReach,
    ProcessRequest, ProcessResponse, ProcessRole,
};
use kontiki_replication::{CallError, Codec, PeerMethod};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Request, Response, Streaming};

use self::streams::Streams;
use super::{RpcResult, unavailable};
use crate::error::to_tonic;
use crate::interceptor::{CallInterceptor, RequestAttributes};
use crate::join::JoinAuthority;

/// The peer calls that carry `ListProcesses` and `CallProcess`.
const LIST: PeerMethod<ListProcessesRequest, ListProcessesResponse> =
    PeerMethod::new("upgrade-list", Codec::PROTOBUF, Codec::PROTOBUF);
const CALL: PeerMethod<CallProcessRequest, ProcessResponse> =
    PeerMethod::new("upgrade-call", Codec::PROTOBUF, Codec::PROTOBUF);
/// A fallback limit. `kontiki upgrade` sets a shorter time limit for each of its requests.
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// A replica that takes longer to list its processes is reported as `Away`.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// A replica that takes longer to catch up with the leader is not ready.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit of a request: one chunk of a binary, plus overhead.
const MAX_MESSAGE_BYTES: usize = 2 << 20;
const NODES: &str = "system:nodes";
const NODE_PREFIX: &str = "system:node:";

/// Answers a request to this replica itself, given whether the replica is ready.
pub type OwnHandler =
    Box<dyn Fn(ProcessRequest, bool) -> BoxFuture<'static, ProcessResponse> + Send + Sync>;

/// Creates the service, and registers the handlers for calls from other replicas. Its streams end
/// once `is_stopping` is true.
pub fn service(
    api: ApiServer,
    consensus: Consensus,
    contact: watch::Receiver<Contact>,
    is_stopping: watch::Receiver<bool>,
    authority: Arc<dyn JoinAuthority>,
    own: Option<OwnHandler>,
) -> UpgradeServiceServer<impl UpgradeService> {
    let streams = Arc::new(Streams::default());
    let local =
        Arc::new(Local { consensus: consensus.clone(), streams: streams.clone(), authority, own });
    LIST.serve(
        &consensus,
        local.clone(),
        |local, request| async move { Ok(local.list(&request.name)) },
    );
    CALL.serve(&consensus, local, |local, request| async move { local.call(request).await });
    let interceptor = CallInterceptor::new(api);
    UpgradeServiceServer::new(Service { interceptor, consensus, contact, is_stopping, streams })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// The processes that this replica reaches directly.
struct Local {
    consensus: Consensus,
    streams: Arc<Streams>,
    authority: Arc<dyn JoinAuthority>,
    own: Option<OwnHandler>,
}

impl Local {
    fn list(&self, name: &str) -> ListProcessesResponse {
        let mut processes = self.streams.list();
        // Gateways of every version ask for the certificate authorities.
        processes.extend(self.authority.recent_gateways().into_iter().map(|name| Process {
            role: ProcessRole::Gateway.into(),
            name,
            reach: ProcessReach::Outdated.into(),
            ..Process::default()
        }));
        processes.retain(|process| name.is_empty() || process.name == name);
        ListProcessesResponse { processes }
    }

    async fn call(&self, call: CallProcessRequest) -> Result<ProcessResponse, CallError> {
        let process = call.process.unwrap_or_default();
        let request = call.request.unwrap_or_default();
        if process.role() != ProcessRole::Replica {
            let response = self.streams.call((process.role(), process.name), request).await;
            return response
                .ok_or_else(|| CallError::Refused("the process is not connected".into()));
        }
        let own = self.own.as_ref().ok_or_else(|| CallError::UnknownMethod(CALL.name().into()))?;
        let is_ready = matches!(request.action, Some(Action::GetStatus(_)))
            && matches!(timeout(READY_TIMEOUT, self.consensus.read_barrier()).await, Ok(Ok(_)));
        Ok(own(request, is_ready).await)
    }
}

struct Service {
    interceptor: CallInterceptor,
    consensus: Consensus,
    contact: watch::Receiver<Contact>,
    is_stopping: watch::Receiver<bool>,
    streams: Arc<Streams>,
}

impl Service {
    async fn authorize<T>(
        &self,
        method: &str,
        request: &Request<T>,
    ) -> Result<Context, tonic::Status> {
        let context = self.interceptor.admin_context(method, request).await?;
        if request.metadata().contains_key("impersonate-user") {
            let status = Status::new(
                Reason::Forbidden,
                "an upgrade cannot be run while impersonating another user",
            );
            context.audit.complete_with(Err(&status));
            return Err(to_tonic(&status));
        }
        Ok(context)
    }

    async fn list(&self, request: &ListProcessesRequest) -> ListProcessesResponse {
        let ask = |member: kontiki_replication::Member| async move {
            let list = LIST.call(&self.consensus, member.id, request, LIST_TIMEOUT).await;
            let (reach, mut processes) = match list {
                Ok(list) => (ProcessReach::Connected, list.processes),
                Err(CallError::UnknownMethod(_)) => (ProcessReach::Outdated, Vec::new()),
                _ => (ProcessReach::Away, Vec::new()),
            };
            if request.name.is_empty() || request.name == member.name {
                processes.push(Process {
                    role: ProcessRole::Replica.into(),
                    name: member.name,
                    reach: reach.into(),
                    ..Process::default()
                });
            }
            processes.iter_mut().for_each(|it| it.replica_id = member.id);
            processes
        };
        let lists = join_all(self.consensus.members().into_iter().map(ask)).await;
        ListProcessesResponse {
            processes: without_duplicates(lists.into_iter().flatten().collect()),
        }
    }

    async fn call(&self, call: &CallProcessRequest) -> Result<ProcessResponse, Status> {
        let process = call
            .process
            .as_ref()
            .ok_or_else(|| Status::bad_request("the request does not specify a process"))?;
        let response = CALL.call(&self.consensus, process.replica_id, call, CALL_TIMEOUT).await;
        let response: ProcessResponse = response.map_err(unavailable)?;
        if response.error.is_empty() {
            Ok(response)
        } else {
            Err(Status::bad_request(response.error))
        }
    }
}

/// Keeps the newest stream of each agent and gateway, and sorts by role and name.
fn without_duplicates(mut processes: Vec<Process>) -> Vec<Process> {
    processes.sort_by_key(|it| (it.reach() != ProcessReach::Connected, it.connected_ms));
    let mut unique = BTreeMap::new();
    for process in processes {
        // Replicas may have equal names, so their ids tell them apart.
        let id = (process.role() == ProcessRole::Replica).then_some(process.replica_id);
        unique.entry((process.role, process.name.clone(), id)).or_insert(process);
    }
    unique.into_values().collect()
}

/// The process that a certificate belongs to.
fn process_of(user: &User) -> Option<(ProcessRole, String)> {
    let kinds =
        [(ProcessRole::Node, NODES, NODE_PREFIX), (ProcessRole::Gateway, GATEWAYS, GATEWAY_PREFIX)];
    kinds.into_iter().find_map(|(role, group, prefix)| {
        if !user.is_in(group) {
            return None;
        }
        let name = user.name.strip_prefix(prefix)?;
        Some((role, name.to_owned()))
    })
}

/// A request as the audit log shows it.
fn describe(action: Option<&Action>) -> String {
    match action {
        Some(Action::GetStatus(_)) => "status".to_owned(),
        Some(Action::Receive(part)) => format!("receive {:.64} at {}", part.sha256, part.offset),
        Some(Action::Check(check)) => format!("check {:.64}", check.sha256),
        Some(Action::Begin(begin)) => {
            format!("begin {:.64} as trial {:.64}", begin.sha256, begin.trial_id)
        }
        Some(Action::Confirm(confirm)) => format!("confirm trial {:.64}", confirm.trial_id),
        Some(Action::Finish(finish)) if finish.install => "finish and install".to_owned(),
        Some(Action::Finish(_)) => "finish".to_owned(),
        None => "unknown".to_owned(),
    }
}

#[tonic::async_trait]
impl UpgradeService for Service {
    type ServeRequestsStream = BoxStream<'static, Result<ProcessRequest, tonic::Status>>;

    async fn list_processes(
        &self,
        request: Request<ListProcessesRequest>,
    ) -> RpcResult<ListProcessesResponse> {
        let method = "/kontiki.cluster.v1.UpgradeService/ListProcesses";
        let context = self.authorize(method, &request).await?;
        let list = async { Ok(self.list(request.get_ref()).await) };
        self.interceptor.unary(&context, &RequestAttributes::call(method), list).await
    }

    async fn call_process(
        &self,
        request: Request<CallProcessRequest>,
    ) -> RpcResult<ProcessResponse> {
        let method = "/kontiki.cluster.v1.UpgradeService/CallProcess";
        let context = self.authorize(method, &request).await?;
        let mut call = request.into_inner();
        let inner = call.request.get_or_insert_default();
        inner.user.clone_from(&context.user.name);
        context.audit.annotate("kontiki.io/upgrade-request", || describe(inner.action.as_ref()));
        if let Some(process) = &call.process {
            let role = process.role().as_str_name().trim_start_matches("PROCESS_ROLE_");
            let name = || format!("{}/{:.253}", role.to_lowercase(), process.name);
            context.audit.annotate("kontiki.io/upgrade-process", name);
        }
        self.interceptor.unary(&context, &RequestAttributes::call(method), self.call(&call)).await
    }

    async fn serve_requests(
        &self,
        request: Request<Streaming<ProcessResponse>>,
    ) -> RpcResult<Self::ServeRequestsStream> {
        let now_unix_ms = self.interceptor.api.options().clock.unix_ms();
        let user = request
            .extensions()
            .get::<PeerCert>()
            .and_then(|cert| user_of_cert(&cert.0, now_unix_ms));
        let Some(process) = user.as_ref().and_then(process_of) else {
            let message = "this call requires the certificate of a node or a gateway";
            return Err(to_tonic(&Status::new(Reason::Forbidden, message)));
        };
        let mut contact = self.contact.clone();
        let mut is_stopping = self.is_stopping.clone();
        if *is_stopping.borrow() {
            return Err(tonic::Status::unavailable("this replica is stopping"));
        }
        // Commands cannot reach a replica that is cut off, so its agents and gateways must
        // reconnect to another replica.
        let end = async move {
            tokio::select! {
                _ = contact.wait_for(|it| *it == Contact::Lost) => {}
                _ = is_stopping.wait_for(|it| *it) => {}
            }
        };
        let requests = self.streams.open(process, request.into_inner().boxed(), end);
        Ok(Response::new(requests.map(Ok).boxed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_belongs_to_the_process_in_the_certificate() {
        let process = |name: &str, group: &str| {
            process_of(&User { name: name.into(), groups: vec![group.into()], ..User::default() })
        };
        assert_eq!(process("system:node:a", NODES), Some((ProcessRole::Node, "a".into())));
        assert_eq!(
            process("system:kontiki:gateway:a", GATEWAYS),
            Some((ProcessRole::Gateway, "a".into()))
        );
        assert_eq!(process("system:node:a", GATEWAYS), None);
        assert_eq!(process("anna", NODES), None);
    }

    #[test]
    fn youngest_stream_of_a_process_is_listed() {
        let gateway = |reach: ProcessReach, connected_ms| Process {
            role: ProcessRole::Gateway.into(),
            reach: reach.into(),
            connected_ms,
            ..Process::default()
        };
        let young = gateway(ProcessReach::Connected, 5);
        let all = vec![
            gateway(ProcessReach::Outdated, 0),
            gateway(ProcessReach::Connected, 90),
            young.clone(),
        ];
        assert_eq!(without_duplicates(all), [young]);
    }
}
