//! Serves the node's images to `kontiki image`.
//!
//! - `GET /images` lists the images.
//! - `POST /images` loads an archive.
//! - `DELETE /images/NAME` removes an image.
//! - `POST /images/prune` removes the images that are no longer needed.

use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kontiki_agent_images::{ImageManager, gc};
use kontiki_runtime::Error;
use kontiki_runtime::images::inventory::ImageList;
use serde_json::json;

use super::{Body, HttpResponse, JSON, respond, text};

pub(super) const PATH: &str = "/images";

pub(super) async fn serve<B: Body>(
    images: &ImageManager,
    path: &str,
    request: Request<B>,
) -> HttpResponse {
    let method = request.method().clone();
    let result = match (method.as_str(), path[PATH.len()..].strip_prefix('/')) {
        ("GET" | "HEAD", None) => images.list().await,
        ("POST", None) => return load(images, request).await,
        ("POST", Some("prune")) => images.prune().await,
        ("DELETE", Some(name)) => images.remove(name).await.map(Vec::from_iter),
        _ => return text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"),
    };
    match result {
        Ok(images) => respond(StatusCode::OK, JSON, json!(ImageList { images }).to_string()),
        Err(error) => {
            let code = match error {
                Error::Conflict(_) => StatusCode::CONFLICT,
                Error::Refused(_) if !method.is_safe() => StatusCode::UNPROCESSABLE_ENTITY,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            text(code, format!("{error}\n"))
        }
    }
}

/// Loads an image archive as a stream, without buffering it.
async fn load<B: Body>(images: &ImageManager, request: Request<B>) -> HttpResponse {
    let archive = request.into_body().into_data_stream().map_err(std::io::Error::other).boxed();
    let loaded = images.load(archive).await;
    gc::collect_replaced(images).await;
    match loaded {
        Ok(loaded) => respond(StatusCode::OK, JSON, json!({"loaded": loaded}).to_string()),
        Err(error) => text(StatusCode::UNPROCESSABLE_ENTITY, format!("{error}\n")),
    }
}
