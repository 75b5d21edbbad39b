//! Connect: exec, attach and port-forward, through the tunnel to the pod's node.

use k8s_openapi::api::core::v1::Pod;
use kontiki_base::status::Status;
use kontiki_base::tunnel::Tunnel;
use kontiki_state::Object;
use serde_json::{Value, json};

use super::logs::container_of;
use crate::authn::service_accounts::limit_key;
use crate::nodes::tunnel::{NodeRequest, PodPort, RemoteCommand};
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// Options of exec and attach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteOptions {
    /// Optional if the pod has only one container.
    pub container: Option<String>,
    /// Empty for attach.
    pub command: Vec<String>,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

impl RemoteOptions {
    /// The `PodExecOptions` or `PodAttachOptions` for admission.
    fn to_object(&self, is_exec: bool) -> Value {
        let kind = if is_exec { "PodExecOptions" } else { "PodAttachOptions" };
        let mut object = json!({
            "apiVersion": "v1",
            "kind": kind,
            "stdin": self.stdin,
            "stdout": self.stdout,
            "stderr": self.stderr,
            "tty": self.tty,
        });
        if let Some(container) = &self.container {
            object["container"] = container.as_str().into();
        }
        if is_exec {
            object["command"] = json!(self.command);
        }
        object
    }

    /// Reads the options back after admission.
    fn from_object(object: &Value) -> Self {
        let flag = |name: &str| object[name] == true;
        let command = object["command"].as_array().into_iter().flatten();
        Self {
            container: object["container"].as_str().map(str::to_owned),
            command: command.filter_map(|word| word.as_str().map(str::to_owned)).collect(),
            stdin: flag("stdin"),
            stdout: flag("stdout"),
            stderr: flag("stderr"),
            tty: flag("tty"),
        }
    }
}

/// A request to an agent, and the agent's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStreamRequest {
    pub node: String,
    pub request: NodeRequest,
}

impl ApiServer {
    /// Resolves the pod and container of an exec or attach, and authorizes it. `verb` is that of
    /// the request's method.
    pub async fn remote_command(
        &self,
        context: &Context,
        target: &Target,
        verb: &str,
        options: RemoteOptions,
    ) -> Result<NodeStreamRequest, Status> {
        self.authorize_connection(context, target, verb).await?;
        let is_exec = target.subresource == Some(kontiki_scheme::kind::Subresource::Exec);
        let mut admitted = options.to_object(is_exec);
        self.admit_connect(context, target, &mut admitted).await?;
        let options = RemoteOptions::from_object(&admitted);
        let pod = self.find_or_catch_up(context, target).await?;
        let decoded = pod.typed::<Pod>()?;
        let container = container_of(&decoded, options.container.as_deref(), &target.name)?;
        let node = node_of(&pod)?;
        let command = RemoteCommand {
            pod_uid: pod.header.uid.to_string(),
            container,
            command: is_exec.then_some(options.command),
            stdin: options.stdin,
            stdout: options.stdout,
            stderr: options.stderr,
            tty: options.tty,
        };
        Ok(NodeStreamRequest { node, request: NodeRequest::RemoteCommand(command) })
    }

    /// Resolves the pod of a port-forward, and authorizes it. The port of the result is 0, because
    /// connections name their ports later.
    pub async fn port_forward(
        &self,
        context: &Context,
        target: &Target,
        verb: &str,
        ports: &[u16],
    ) -> Result<NodeStreamRequest, Status> {
        self.authorize_connection(context, target, verb).await?;
        let mut options =
            json!({"apiVersion": "v1", "kind": "PodPortForwardOptions", "ports": ports});
        self.admit_connect(context, target, &mut options).await?;
        let pod = self.find_or_catch_up(context, target).await?;
        let node = node_of(&pod)?;
        let request =
            NodeRequest::PortForward(PodPort { pod_uid: pod.header.uid.to_string(), port: 0 });
        Ok(NodeStreamRequest { node, request })
    }

    /// Opens the stream. The caller must have authorized `user`.
    pub async fn connect_node(
        &self,
        user: &str,
        on_node: NodeStreamRequest,
    ) -> Result<Tunnel, Status> {
        let NodeStreamRequest { node, request } = on_node;
        self.options().node_tunnel.open(&node, Some(limit_key(user)), request).await
    }

    /// The GET that starts a WebSocket can also run a command, so it additionally needs the verb
    /// `create` (upstream's `AuthorizePodWebsocketUpgradeCreatePermission`).
    async fn authorize_connection(
        &self,
        context: &Context,
        target: &Target,
        verb: &str,
    ) -> Result<(), Status> {
        self.authorize(context, verb, target).await?;
        if verb == "create" {
            return Ok(());
        }
        self.authorize(context, "create", target).await
    }
}

/// The node that a pod is bound to.
pub(super) fn node_of(pod: &Object) -> Result<String, Status> {
    match pod.header.field("spec.nodeName").filter(|node| !node.is_empty()) {
        Some(node) => Ok(node.to_owned()),
        None => {
            Err(Status::bad_request(format!("pod {} does not have a host assigned", pod.key.name)))
        }
    }
}
