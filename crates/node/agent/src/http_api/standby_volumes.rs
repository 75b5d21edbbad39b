//! Serves the requests that manage the standby copies of volumes on this node.
//! `kontiki_volume_copies::standby::protocol` defines the requests. Only control-plane replicas can
//! send them, through a tunnel that the agent opens.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kontiki_agent_volumes::standby::{ByteStream, StandbyVolumes};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_volume_copies::standby::protocol::{PATH, STREAM_HEADER};
use serde_json::json;

use super::bodies::{ok, read_json, with_drained};
use super::{Body, HttpResponse, streamed, text};

pub(super) async fn serve<B: Body>(
    volumes: Option<Arc<StandbyVolumes>>,
    request: Request<B>,
) -> HttpResponse {
    let request =
        request.map(|body| body.into_data_stream().map_err(std::io::Error::other).boxed());
    // The request runs in its own task, so that a closed tunnel cannot interrupt a change to a
    // copy.
    let served = spawn(TaskKind::Request, async move {
        dispatch(&*volumes.context("a hollow node has no files")?, request).await
    });
    let served = served.await.map_err(anyhow::Error::from).flatten();
    served.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n")))
}

async fn dispatch(volumes: &StandbyVolumes, request: Request<ByteStream>) -> Result<HttpResponse> {
    let (head, body) = request.into_parts();
    let segments: Vec<&str> = head.uri.path().trim_start_matches(PATH).split('/').skip(1).collect();
    match segments[..] {
        [] => volumes.probe(read_json(body).await?).await.map(ok),
        [handle, "order"] => volumes.order(handle, read_json(body).await?).await.map(ok),
        [handle, "discard"] => volumes.discard(handle, read_json(body).await?).await.map(ok),
        [handle, "send"] => {
            let (header, stream) = volumes.send(handle, read_json(body).await?).await?;
            let mut response = streamed(StatusCode::OK, "application/octet-stream", stream);
            response.headers_mut().insert(STREAM_HEADER, json!(header).to_string().try_into()?);
            Ok(response)
        }
        [handle, "receive"] => {
            let header = head.headers.get(STREAM_HEADER).context("the stream has no header")?;
            let header = serde_json::from_slice(header.as_bytes())?;
            with_drained(body, |stream| volumes.receive(handle, header, stream)).await.map(ok)
        }
        _ => bail!("this agent does not support {}", head.uri.path()),
    }
}
