//! Asks the API who the viewer is, and tells the page how to log in.

use kontiki_base::status::{Reason, Status};
use kontiki_client::api::Transport;
use kontiki_pki::ADMIN_GROUP;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::respond::to_status;

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const REVIEW: &str = r#"{"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}"#;

/// The user on whose behalf the page acts.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Viewer {
    pub username: String,
    groups: Vec<String>,
}

impl Viewer {
    pub async fn identify(transport: &dyn Transport) -> Result<Self, Status> {
        let response = transport.request("POST", REVIEWS, &[], REVIEW.into()).await;
        let review = response.and_then(|it| it.json()).map_err(to_status)?;
        Self::deserialize(&review["status"]["userInfo"]).map_err(|error| {
            let message = format!("the API server did not say who the user is: {error}");
            Status::new(Reason::ServiceUnavailable, message)
        })
    }

    /// The namespace of a ServiceAccount, and `default` for other users.
    pub fn home_namespace(&self) -> &str {
        let account = self.username.strip_prefix("system:serviceaccount:");
        let split = account.and_then(|account| account.split_once(':'));
        split.map_or("default", |(namespace, _)| namespace)
    }
}

/// The response of the endpoint `session`. `login` is `link` or `token`.
pub fn describe(login: &str, viewer: Option<&Viewer>, namespace: &str) -> Value {
    let user = viewer.map(|Viewer { username, groups }| {
        let is_admin = groups.iter().any(|group| group == ADMIN_GROUP);
        json!({"name": username, "groups": groups, "isAdmin": is_admin})
    });
    json!({"login": login, "version": env!("CARGO_PKG_VERSION"), "namespace": namespace, "user": user})
}
