//! Implements `PodService`, which streams a pod's logs and runs commands in its containers. Both
//! calls go through a tunnel to the pod's node.

use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_apimachinery::time;
use kontiki_apiserver::{Context, LogOptions, RemoteOptions};
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use kontiki_proto::api::v2::exec_request::Input;
use kontiki_proto::api::v2::exec_response::Output;
use kontiki_proto::api::v2::pod_service_server::PodService;
use kontiki_proto::api::{ObjectRef, v2 as proto};
use kontiki_scheme::kind::Subresource;
use kontiki_streaming::remote_command::exit_code;
use serde_json::json;
use tokio::sync::mpsc;
use tonic::{Request, Response, Streaming};

use crate::convert::{non_empty, object_target};
use crate::error::from_tonic;
use crate::interceptor::{CallInterceptor, RequestAttributes};

/// How long a client may take to send the first request of an exec.
const START_TIMEOUT: Duration = Duration::from_secs(60);

type Responses<T, E = tonic::Status> = BoxStream<'static, Result<T, E>>;

pub struct Service(pub CallInterceptor);

fn pod(namespace: &str, name: &str) -> ObjectRef {
    ObjectRef {
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..ObjectRef::default()
    }
}

#[tonic::async_trait]
impl PodService for Service {
    type LogsStream = Responses<proto::LogsResponse>;
    type ExecStream = Responses<proto::ExecResponse>;

    async fn logs(
        &self,
        request: Request<proto::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, tonic::Status> {
        let method = "/kontiki.api.v2.PodService/Logs";
        let context = self.0.context(method, &request).await?;
        let opening = self.open_log(&context, request.into_inner());
        self.0
            .open_stream(&context, &RequestAttributes::call(method), opening)
            .await
            .map(Response::new)
    }

    async fn exec(
        &self,
        request: Request<Streaming<proto::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, tonic::Status> {
        let method = "/kontiki.api.v2.PodService/Exec";
        let (metadata, extensions, mut requests) = request.into_parts();
        let context =
            self.0.context(method, &Request::from_parts(metadata, extensions, ())).await?;
        // Read the first request before entering flow control. Otherwise a client that sends
        // nothing would occupy one of the limited slots for concurrent requests.
        let first =
            tokio::time::timeout(START_TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
        let opening = self.start(&context, first.and_then(|it| it.input), requests);
        self.0
            .open_stream(&context, &RequestAttributes::call(method), opening)
            .await
            .map(Response::new)
    }
}

impl Service {
    async fn open_log(
        &self,
        context: &Context,
        request: proto::LogsRequest,
    ) -> Result<Responses<proto::LogsResponse, Status>, Status> {
        let api = &self.0.api;
        let target = object_target(&api.kinds(), Some(pod(&request.namespace, &request.pod)))?;
        if request.since_time.as_deref().is_some_and(|text| time::parse(text).is_none()) {
            return Err(Status::bad_request("since_time: must be a time in RFC 3339"));
        }
        let options = LogOptions {
            container: non_empty(request.container),
            follow: request.follow,
            previous: request.previous,
            since_seconds: request.since_seconds,
            since_time: request.since_time,
            timestamps: request.timestamps,
            tail_lines: request.tail_lines,
            limit_bytes: request.limit_bytes,
        };
        let log = api.logs(context, &target, options).await?;
        Ok(log.map_ok(|data| proto::LogsResponse { data }).boxed())
    }

    async fn start(
        &self,
        context: &Context,
        first: Option<Input>,
        requests: Streaming<proto::ExecRequest>,
    ) -> Result<Responses<proto::ExecResponse, Status>, Status> {
        let Some(Input::Start(start)) = first else {
            return Err(Status::bad_request("the first request must be `start`"));
        };
        if start.command.is_empty() {
            return Err(Status::bad_request("start.command: Required value"));
        }
        let api = &self.0.api;
        let target = object_target(&api.kinds(), Some(pod(&start.namespace, &start.pod)))?;
        let target = target.with(Subresource::Exec);
        let options = RemoteOptions {
            container: non_empty(start.container.clone()),
            command: start.command.clone(),
            stdin: start.stdin,
            stdout: true,
            stderr: !start.tty,
            tty: start.tty,
        };
        let on_node = api.remote_command(context, &target, "create", options).await?;
        Ok(relay(start, requests, api.connect_node(&context.user.name, on_node).await?))
    }
}

/// Forwards the client's input to the node, and the command's output to the client, until the
/// command has ended.
fn relay(
    start: proto::ExecStart,
    requests: Streaming<proto::ExecRequest>,
    Tunnel { to_node, mut from_node }: Tunnel,
) -> Responses<proto::ExecResponse, Status> {
    let outputs = async_stream::try_stream! {
        let mut input = pin!(async {
            send_input(&start, requests, &to_node).await?;
            std::future::pending().await
        });
        loop {
            let frame = tokio::select! {
                failure = &mut input => failure,
                frame = from_node.next() => frame.unwrap_or_else(|| Err(node_lost())),
            };
            let Frame { channel, data, .. } = frame?;
            match channel {
                _ if data.is_empty() => {}
                channel::STDOUT => yield Output::Stdout(data),
                channel::STDERR => yield Output::Stderr(data),
                channel::ERROR => {
                    yield Output::ExitCode(exit_code(&data).map_err(|it| Status::internal(it.0))?);
                    break;
                }
                _ => {}
            }
        }
    };
    outputs.map_ok(|output| proto::ExecResponse { output: Some(output) }).boxed()
}

fn node_lost() -> Status {
    Status::new(
        Reason::ServiceUnavailable,
        "the connection to the node was lost before the command ended",
    )
}

async fn send_input(
    start: &proto::ExecStart,
    mut requests: Streaming<proto::ExecRequest>,
    to_node: &mpsc::Sender<Frame>,
) -> Result<(), Status> {
    // Sending only fails if the command has ended. The output stream reports that, so the error is
    // ignored here.
    let send = |frame| async move { drop(to_node.send(frame).await) };
    while let Some(request) = requests.message().await.map_err(|error| from_tonic(&error))? {
        match request.input {
            Some(Input::Stdin(mut data)) if start.stdin => {
                while !data.is_empty() {
                    let chunk = data.split_to(data.len().min(TUNNEL_CHUNK_BYTES));
                    send(Frame::data(channel::STDIN, chunk)).await;
                }
            }
            Some(Input::Resize(size)) if start.tty => {
                let size = json!({"Width": size.columns, "Height": size.rows});
                send(Frame::data(channel::RESIZE, size.to_string())).await;
            }
            _ => {
                let message = "unexpected request: `stdin` requires start.stdin, and \
                               `resize` requires start.tty";
                return Err(Status::bad_request(message));
            }
        }
    }
    if start.stdin {
        send(Frame::end(channel::STDIN)).await;
    }
    Ok(())
}
