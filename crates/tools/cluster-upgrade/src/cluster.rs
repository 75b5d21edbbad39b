//! The client with which `kontiki upgrade` calls the cluster. Replicas restart during an upgrade,
//! so the client reconnects after every call that finds the cluster unavailable.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::retry::{self, Policy};
use kontiki_client::api::ApiClient;
use kontiki_client::grpc::{self, AuthorizedChannel};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::typed::Decode;
use kontiki_proto::cluster::cluster_service_client::ClusterServiceClient;
use kontiki_proto::cluster::process_request::Action;
use kontiki_proto::cluster::upgrade_service_client::UpgradeServiceClient;
use kontiki_proto::cluster::{
    CallProcessRequest, GetProcessStatus, GetStatusRequest, GetStatusResponse,
    ListProcessesRequest, Process, ProcessReach, ProcessRequest, ProcessResponse, ProcessRole,
    ProcessStatus, TransferLeadershipRequest,
};
use serde_json::Value;
use tokio::time::timeout;
use tonic::Code;

/// The number of processes that are called at the same time, for calls that carry no binary.
pub const CONCURRENT_CALLS: usize = 16;
/// The pause before a call or a check is repeated.
pub const POLL: Duration = Duration::from_millis(100);
/// How long a call is retried while the cluster is unavailable.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one attempt of a call that carries no binary.
const SHORT_CALL: Duration = Duration::from_secs(15);
/// The timeout of one attempt of a call that transfers or reads a binary, or lists objects.
const LONG_CALL: Duration = Duration::from_secs(65);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Repeating the call would not help.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
                Self::Refused(message)
            }
            // Retry, because the next connection may reach a replica that is new enough.
            Code::Unimplemented => Self::Unavailable(
                "the kubeconfig's server is a gateway, or too old for `kontiki upgrade`. Use the \
                 kubeconfig of a replica. If the replicas are too old, upgrade by hand once. See \
                 `kontiki help operate/upgrade#upgrade-by-hand`."
                    .into(),
            ),
            _ => Self::Unavailable(message),
        }
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        Self::Unavailable(format!("{error:#}"))
    }
}

/// A replica, gateway or node, and the route by which calls reach it.
#[derive(Debug)]
pub struct Target(RefCell<Process>);

impl Target {
    pub fn new(process: Process) -> Self {
        Self(RefCell::new(process))
    }

    pub fn role(&self) -> ProcessRole {
        self.0.borrow().role()
    }

    pub fn role_name(&self) -> &'static str {
        match self.role() {
            ProcessRole::Replica => "replica",
            ProcessRole::Gateway => "gateway",
            ProcessRole::Node => "node",
            ProcessRole::Unspecified => "process",
        }
    }

    pub fn name(&self) -> String {
        self.0.borrow().name.clone()
    }

    pub fn is_replica(&self) -> bool {
        self.role() == ProcessRole::Replica
    }

    pub fn is_replica_with_id(&self, id: u64) -> bool {
        self.is_replica() && self.0.borrow().replica_id == id
    }

    /// Whether a value of `--only` names this process.
    pub fn matches(&self, pattern: &str) -> bool {
        pattern == self.role_name() || pattern == self.to_string()
    }

    pub fn is_selected(&self, only: &[String]) -> bool {
        only.is_empty() || only.iter().any(|pattern| self.matches(pattern))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = kontiki_io::output::single_line(&self.name());
        out.pad(&format!("{}/{name}", self.role_name()))
    }
}

struct Clients {
    cluster: grpc::Cluster,
    upgrades: UpgradeServiceClient<AuthorizedChannel>,
    rest: ApiClient,
}

pub struct Cluster {
    kubeconfig: KubeconfigArgs,
    clients: RefCell<Option<Rc<Clients>>>,
}

impl Cluster {
    pub fn new(kubeconfig: KubeconfigArgs) -> Self {
        Self { kubeconfig, clients: RefCell::default() }
    }

    async fn connect(&self) -> anyhow::Result<Rc<Clients>> {
        let config = self.kubeconfig.load_with_failover().await?;
        let channel = grpc::authorize(grpc::channel(&config).await?, &config)?;
        Ok(Rc::new(Clients {
            cluster: ClusterServiceClient::with_origin(channel.clone(), config.server.parse()?),
            upgrades: UpgradeServiceClient::with_origin(channel, config.server.parse()?),
            rest: ApiClient::new(&config)?,
        }))
    }

    async fn attempt<T>(
        &self,
        limit: Duration,
        call: impl AsyncFnOnce(&Clients) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let attempt = async {
            let clients = self.clients.borrow().clone();
            let clients = match clients {
                Some(clients) => clients,
                None => self.connect().await?,
            };
            self.clients.replace(Some(clients.clone()));
            call(&clients).await
        };
        let timed_out =
            |_| Err(Error::Unavailable(format!("no answer within {} s", limit.as_secs())));
        let result = timeout(limit, attempt).await.unwrap_or_else(timed_out);
        if matches!(result, Err(Error::Unavailable(_))) {
            self.clients.take();
        }
        result
    }

    /// Lists the processes that have this name, or all processes if the name is empty.
    pub async fn list(&self, name: &str) -> Result<Vec<Process>, Error> {
        let request = ListProcessesRequest { name: name.to_owned() };
        self.attempt(SHORT_CALL, async |clients| {
            Ok(clients.upgrades.clone().list_processes(request).await?.into_inner().processes)
        })
        .await
    }

    pub async fn health(&self) -> Result<GetStatusResponse, Error> {
        self.attempt(SHORT_CALL, async |clients| {
            Ok(clients.cluster.clone().get_status(GetStatusRequest {}).await?.into_inner())
        })
        .await
    }

    pub async fn transfer_leadership(&self) -> Result<(), Error> {
        self.attempt(SHORT_CALL, async |clients| {
            let mut cluster = clients.cluster.clone();
            let transferred =
                cluster.transfer_leadership(TransferLeadershipRequest { id: 0 }).await;
            // A refused transfer may succeed later, so the error is retryable.
            transferred.map(drop).map_err(|status| Error::Unavailable(status.message().to_owned()))
        })
        .await
    }

    /// Sends a REST request. Returns `None` if there is no such object.
    pub async fn rest(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, Error> {
        let body = body.map(Value::to_string).unwrap_or_default();
        self.attempt(SHORT_CALL, async |clients| {
            let response = clients.rest.send_with(method, path, &[], body.into()).await?;
            match response.json() {
                Ok(object) => Ok(Some(object)),
                Err(_) if response.code == 404 && method == "GET" => Ok(None),
                Err(error) if matches!(response.code, 400 | 401 | 403 | 422) => {
                    Err(Error::Refused(error.to_string()))
                }
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub async fn get<T: Decode>(&self, path: &str) -> Result<Option<T>, Error> {
        let object = self.rest("GET", path, None).await?;
        Ok(object.as_ref().map(T::decode).transpose()?)
    }

    pub async fn visit_nodes(&self, visit: impl FnMut(Node)) -> Result<(), Error> {
        self.attempt(LONG_CALL, async |clients| {
            Ok(clients.rest.list_as("/api/v1/nodes", visit).await?)
        })
        .await
    }

    /// Calls `visit` for each object of a collection. A collection that the cluster does not serve
    /// counts as empty.
    pub async fn visit(&self, path: &str, visit: impl FnMut(&Value)) -> Result<(), Error> {
        if self.rest("GET", &format!("{path}?limit=1"), None).await?.is_none() {
            return Ok(());
        }
        self.attempt(LONG_CALL, async |clients| Ok(clients.rest.list(path, visit).await?)).await
    }

    pub async fn call(&self, target: &Target, action: Action) -> Result<ProcessResponse, Error> {
        let limit = match action {
            Action::Receive(_) | Action::Check(_) | Action::Finish(_) => LONG_CALL,
            Action::GetStatus(_) | Action::Begin(_) | Action::Confirm(_) => SHORT_CALL,
        };
        let request = CallProcessRequest {
            process: Some(target.0.borrow().clone()),
            request: Some(ProcessRequest { user: String::new(), action: Some(action) }),
        };
        let call = async |clients: &Clients| {
            Ok(clients.upgrades.clone().call_process(request).await?.into_inner())
        };
        let result = self.attempt(limit, call).await;
        // An agent or gateway may have moved to another replica.
        if matches!(result, Err(Error::Unavailable(_))) && !target.is_replica() {
            let mut listed = self.list(&target.name()).await.into_iter().flatten();
            if let Some(moved) = listed
                .find(|it| it.role() == target.role() && it.reach() == ProcessReach::Connected)
            {
                target.0.replace(moved);
            }
        }
        result
    }

    pub async fn call_with_retry(
        &self,
        target: &Target,
        action: Action,
        time_limit: Duration,
    ) -> Result<ProcessResponse, Error> {
        retry(time_limit, async || self.call(target, action.clone()).await).await
    }

    pub async fn status(&self, target: &Target) -> Result<ProcessStatus, Error> {
        let response = self.call(target, Action::GetStatus(GetProcessStatus {})).await?;
        response
            .status
            .ok_or_else(|| Error::Refused("the process did not report its status".into()))
    }
}

/// Repeats a call while it fails with `Unavailable`, for at most `time_limit`.
pub async fn retry<T>(
    time_limit: Duration,
    call: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    let is_transient = |error: &Error| matches!(error, Error::Unavailable(_));
    retry::retry(Policy::within(time_limit, POLL), is_transient, || call()).await
}
