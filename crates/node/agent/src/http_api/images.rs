//! Images of the node's engine: `GET /images` lists them, `POST /images` loads an archive of them,
//! so that no registry is needed (`kontiki image load`).

use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kontiki_runtime::Runtime;
use serde_json::json;

use super::{Body, HttpResponse, JSON, TEXT, respond};

pub(super) async fn list(runtime: &dyn Runtime) -> HttpResponse {
    match runtime.images().await {
        Ok(images) => {
            let all: Vec<_> =
                images.iter().map(|it| json!({"id": it.id, "tags": it.tags})).collect();
            respond(StatusCode::OK, JSON, json!({"images": all}).to_string())
        }
        Err(error) => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n")),
    }
}

/// Loads an image archive as a stream, without buffering it.
pub(super) async fn load<B: Body>(runtime: &dyn Runtime, request: Request<B>) -> HttpResponse {
    let archive = request.into_body().into_data_stream().map_err(std::io::Error::other).boxed();
    match runtime.load(archive).await {
        Ok(loaded) => respond(StatusCode::OK, JSON, json!({"loaded": loaded}).to_string()),
        Err(error) => respond(StatusCode::UNPROCESSABLE_ENTITY, TEXT, format!("{error}\n")),
    }
}
