//! Images of the node's engine: `GET /images` lists them, `POST /images` loads an archive of them, so that no registry is
//! needed (`kontiki image load`).

use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::json;

use super::{Answer, Body, JSON, TEXT, respond};
use crate::node::Node;

/// The images that are here.
pub(super) async fn list(node: &Node) -> Answer {
    match node.runtime.images().await {
        Ok(images) => {
            let all = images
                .iter()
                .map(|it| json!({"id": it.id, "tags": it.tags}));
            let all: Vec<_> = all.collect();
            respond(StatusCode::OK, JSON, json!({"images": all}).to_string())
        }
        Err(error) => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n")),
    }
}

/// Loads an archive as it comes: it is never whole in memory.
pub(super) async fn load<B: Body>(node: &Node, request: Request<B>) -> Answer {
    let body = request.into_body().into_data_stream();
    let archive = body.map_err(std::io::Error::other).boxed();
    match node.runtime.load(archive).await {
        Ok(loaded) => respond(StatusCode::OK, JSON, json!({"loaded": loaded}).to_string()),
        Err(error) => respond(StatusCode::UNPROCESSABLE_ENTITY, TEXT, format!("{error}\n")),
    }
}
