//! Calls of CSI drivers: `POST /csi/DRIVER/CALL`.

use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kontiki_base::limits::RPC_MESSAGE_BYTES;

use super::{Answer, Body, JSON, TEXT, respond};
use crate::csi::control;
use crate::node::Node;

/// Passes one on. Whatever the driver says of it is in the answer's body.
pub(super) async fn call<B: Body>(node: &Node, call: &str, request: Request<B>) -> Answer {
    let Some((driver, method)) = call.split_once('/') else {
        return respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n");
    };
    match Limited::new(request.into_body(), RPC_MESSAGE_BYTES)
        .collect()
        .await
    {
        Ok(body) => {
            let answer = control::serve(node, driver, method, &body.to_bytes()).await;
            respond(StatusCode::OK, JSON, answer.to_string())
        }
        Err(error) => respond(StatusCode::BAD_REQUEST, TEXT, format!("{error}\n")),
    }
}
