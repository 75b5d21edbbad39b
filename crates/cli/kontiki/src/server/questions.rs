//! Sends the requests of controllers to this replica's own REST API, with the identity of the service account that upstream's
//! controller has, or as the server itself for requests to a node's agent.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use http::header::{ACCEPT, USER_AGENT};
use http::{Method, Request};
use kontiki_apiserver::User;
use kontiki_controller_manager::Ask;
use kontiki_controllers::Question;
use serde_json::Value;
use tower::ServiceExt as _;

use crate::pki::ADMIN_GROUP;

/// Bytes of an answer: metrics of thousands of pods.
const ANSWER_BYTES: usize = 8 * 1024 * 1024;
/// The user of the autoscaler, whose role allows access to the metrics APIs.
const USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
const GROUPS: [&str; 3] = [
    "system:serviceaccounts",
    "system:serviceaccounts:kube-system",
    "system:authenticated",
];

/// The user in whose name a question is asked.
fn user(question: &Question) -> User {
    let (name, groups) = match question.body {
        None => (USER, GROUPS.map(str::to_owned).to_vec()),
        // No role of upstream's lets a controller speak with agents.
        Some(_) => ("system:kontiki", vec![ADMIN_GROUP.to_owned()]),
    };
    User {
        name: name.to_owned(),
        groups,
        ..User::default()
    }
}

/// Asks by `rest`.
pub(super) fn asking(rest: Router) -> Ask {
    Arc::new(move |question| Box::pin(ask(rest.clone(), question)))
}

fn uri(question: &Question) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(&question.query);
    format!("{}?{}", question.path, query.finish())
}

async fn ask(rest: Router, question: Question) -> Result<Arc<Value>, String> {
    let method = match question.body {
        None => Method::GET,
        Some(_) => Method::POST,
    };
    let asking = user(&question);
    let mut request = Request::builder()
        .method(method)
        .uri(uri(&question))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "kube-controller-manager")
        .body(question.body.map_or_else(Body::empty, Body::from))
        .map_err(|why| why.to_string())?;
    request.extensions_mut().insert(asking);
    let answer = match rest.oneshot(request).await {
        Ok(answer) => answer,
        Err(never) => match never {},
    };
    let is_good = answer.status().is_success();
    let body = to_bytes(answer.into_body(), ANSWER_BYTES).await;
    let body = body.map_err(|why| why.to_string())?;
    let value: Value = serde_json::from_slice(&body).map_err(|why| why.to_string())?;
    if is_good {
        Ok(Arc::new(value))
    } else {
        Err(value["message"].as_str().unwrap_or("unknown").to_owned())
    }
}
