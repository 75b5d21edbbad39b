//! Serves the requests by which control-plane replicas list, store, export and remove the cluster's
//! images on this node. `kontiki_cluster_images::node` defines the requests. Only replicas can
//! reach these paths, through a tunnel that the agent opens to them.

use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kontiki_agent_images::ImageManager;
use kontiki_agent_images::cluster::Error;
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::node::{EXPORT, OFFER, PATH};
use kontiki_image_transfer as transfer;

use super::bodies::{ok, read_json, with_drained};
use super::{Body, HttpResponse, streamed, text};

pub(super) async fn serve<B: Body>(
    images: &ImageManager,
    path: &str,
    request: Request<B>,
) -> HttpResponse {
    let method = request.method().clone();
    let body = request.into_body().into_data_stream().map_err(std::io::Error::other).boxed();
    let result = match (method.as_str(), ClusterImage::from_path(PATH, path)) {
        ("GET", None) if path == PATH => images.held_images().await.map(ok),
        ("PUT", Some((image, ""))) => {
            with_drained(body, |transfer| images.receive(&image, transfer)).await.map(ok)
        }
        ("DELETE", Some((image, ""))) => {
            images.release(&image).await.map(|()| text(StatusCode::OK, ""))
        }
        ("POST", Some((image, OFFER))) => match read_json(body).await {
            Ok(offer) => images.offer(&image, &offer).await.map(ok),
            Err(error) => Ok(refuse(&error)),
        },
        ("POST", Some((image, EXPORT))) => match read_json(body).await {
            Ok(wanted) => (images.export(&image, &wanted).await)
                .map(|transfer| streamed(StatusCode::OK, "application/zstd", transfer)),
            Err(error) => Ok(refuse(&error)),
        },
        _ => Ok(text(StatusCode::BAD_REQUEST, "not a request for the cluster's images\n")),
    };
    result.unwrap_or_else(|error| {
        let code = status_code(&error);
        if code.is_server_error() {
            tracing::warn!(%error, %method, path, "a request for a cluster image failed");
        }
        text(code, format!("{error}\n"))
    })
}

fn refuse(error: &anyhow::Error) -> HttpResponse {
    text(StatusCode::BAD_REQUEST, format!("{error:#}\n"))
}

/// The HTTP status for an error. A 4xx status tells the replica that the request or its image data
/// is at fault. A 5xx status tells it that the node is.
fn status_code(error: &Error) -> StatusCode {
    match error {
        Error::NotHeld => StatusCode::NOT_FOUND,
        // The sender leaves out the layers that the node had when the sender announced the image.
        // Such a layer may have been removed since, which is reported as a conflict.
        Error::InUse(_) | Error::Transfer(transfer::Error::MissingLayer(_)) => StatusCode::CONFLICT,
        Error::TooManyImages | Error::Transfer(transfer::Error::NoSpace { .. }) => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        Error::Transfer(transfer::Error::Abandoned) | Error::Export(_) | Error::Record(_) => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        Error::WrongPlatform { .. } | Error::Transfer(_) => StatusCode::UNPROCESSABLE_ENTITY,
        Error::Runtime(_) => StatusCode::SERVICE_UNAVAILABLE,
        Error::Unsupported => StatusCode::NOT_IMPLEMENTED,
    }
}
