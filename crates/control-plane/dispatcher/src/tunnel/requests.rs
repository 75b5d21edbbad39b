//! Implements the API server's `NodeTunnel`: translates its requests for logs, exec and the like,
//! and opens tunnels for them.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use kontiki_apimachinery::time;
use kontiki_apiserver::{LogRequest, LogStream, NodeRequest, NodeTunnel, TunnelShare};
use kontiki_base::concurrency::Permit;
use kontiki_base::status::Status;
use kontiki_base::tunnel::Tunnel;
use kontiki_proto::node;
use kontiki_proto::node::open_tunnel::Request as Open;

use crate::Dispatcher;
use crate::tunnel::{self, RECONNECT_TIMEOUT};

impl Dispatcher {
    fn admit_tunnel(
        &self,
        node: &str,
        user: Option<&str>,
        pod_uid: Option<&str>,
    ) -> Result<(Permit, Option<TunnelShare>), Status> {
        let tunnels = &self.replica.tunnels;
        let share = tunnels.shares.try_acquire(&self.replica.snapshot(), node, user, pod_uid)?;
        Ok((tunnels.limiter.try_acquire(user)?, share))
    }
}

impl NodeTunnel for Dispatcher {
    fn open(
        &self,
        node: &str,
        user: Option<&str>,
        request: NodeRequest,
    ) -> BoxFuture<'static, Result<Tunnel, Status>> {
        let permit = self.admit_tunnel(node, user, request.pod_uid());
        let replica = Arc::clone(&self.replica);
        let node = node.to_owned();
        let request = request_to_wire(request);
        Box::pin(
            async move { tunnel::open(&replica, &node, permit?, request, RECONNECT_TIMEOUT).await },
        )
    }

    fn logs(
        &self,
        node: &str,
        user: Option<&str>,
        request: LogRequest,
    ) -> BoxFuture<'static, Result<LogStream, Status>> {
        let permit = self.admit_tunnel(node, user, Some(&request.pod_uid));
        let replica = Arc::clone(&self.replica);
        let node = node.to_owned();
        Box::pin(async move {
            let request = Open::Log(log_to_wire(&request, replica.now_unix_ms())?);
            let tunnel = tunnel::open(&replica, &node, permit?, request, RECONNECT_TIMEOUT).await?;
            // Dropping the sender would close the tunnel, so the stream keeps it.
            let to_node = tunnel.to_node;
            let bytes = tunnel.from_node.map(move |frame| {
                let _keep_open = &to_node;
                frame.map(|frame| frame.data)
            });
            Ok(bytes.boxed())
        })
    }
}

fn request_to_wire(request: NodeRequest) -> Open {
    match request {
        NodeRequest::RemoteCommand(request) => match request.command {
            Some(command) => Open::Exec(node::ExecRequest {
                pod_uid: request.pod_uid,
                container: request.container,
                command,
                stdin: request.stdin,
                stdout: request.stdout,
                stderr: request.stderr,
                tty: request.tty,
            }),
            None => Open::Attach(node::AttachRequest {
                pod_uid: request.pod_uid,
                container: request.container,
                stdin: request.stdin,
                stdout: request.stdout,
                stderr: request.stderr,
            }),
        },
        NodeRequest::PortForward(request) => Open::PortForward(node::PortForwardRequest {
            pod_uid: request.pod_uid,
            port: request.port.into(),
        }),
        NodeRequest::DialPod(request) => Open::PodDial(node::PodDialRequest {
            pod_uid: request.pod_uid,
            port: request.port.into(),
        }),
        NodeRequest::Http => Open::NodeHttp(node::NodeHttpRequest {}),
    }
}

fn log_to_wire(request: &LogRequest, now_unix_ms: u64) -> Result<node::LogRequest, Status> {
    let options = &request.options;
    let since = match (&options.since_time, options.since_seconds) {
        (Some(text), _) => Some(time::parse(text).ok_or_else(|| {
            Status::bad_request(format!("sinceTime: {text:?} is not an RFC 3339 time"))
        })?),
        (None, Some(seconds)) => {
            let seconds = u64::try_from(seconds).unwrap_or(0);
            Some(now_unix_ms.saturating_sub(seconds.saturating_mul(1000)))
        }
        (None, None) => None,
    };
    Ok(node::LogRequest {
        pod_uid: request.pod_uid.clone(),
        container: options.container.clone().unwrap_or_default(),
        follow: options.follow,
        previous: options.previous,
        timestamps: options.timestamps,
        tail_lines: options.tail_lines,
        limit_bytes: options.limit_bytes,
        since_unix_ms: since.and_then(|since| i64::try_from(since).ok()),
    })
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::LogOptions;

    use super::*;

    #[test]
    fn since_options_become_absolute_times() {
        let options = |since_seconds, since_time: Option<&str>| {
            let since_time = since_time.map(str::to_owned);
            let options = LogOptions { since_seconds, since_time, ..LogOptions::default() };
            let request = LogRequest { options, ..LogRequest::default() };
            log_to_wire(&request, 100_000)
        };
        assert_eq!(options(Some(5), None).unwrap().since_unix_ms, Some(95_000));
        let time = options(None, Some("1970-01-01T00:00:07Z")).unwrap();
        assert_eq!(time.since_unix_ms, Some(7_000));
        assert!(options(None, Some("today")).is_err());
    }
}
