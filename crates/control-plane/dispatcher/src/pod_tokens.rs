//! Issues ServiceAccount tokens for pods. A node can request them for the pods that run on it.
//!
//! The request is an ordinary TokenRequest, so the node authorizer and NodeRestriction apply.

use kontiki_apimachinery::time;
use kontiki_apiserver::authn::{Credentials, PeerCert};
use kontiki_apiserver::{ApiServer, Body, Context, Target, User, WriteOptions};
use kontiki_base::resources::SERVICE_ACCOUNTS;
use kontiki_proto::node::{RequestTokenRequest, RequestTokenResponse};
use kontiki_scheme::kind::Subresource;
use serde_json::json;
use tonic::{Code, Status};

use crate::status::writer::kind;

/// Issues a token to the node that has authenticated with its certificate.
pub(crate) async fn issue(
    api: &ApiServer,
    cert: Option<&PeerCert>,
    request: RequestTokenRequest,
) -> Result<RequestTokenResponse, Status> {
    let credentials = Credentials { cert: cert.map(|cert| &*cert.0), bearer: None };
    let user = api.authenticate(credentials).map_err(to_grpc_status)?;
    issue_to(api, user, request).await
}

async fn issue_to(
    api: &ApiServer,
    user: User,
    request: RequestTokenRequest,
) -> Result<RequestTokenResponse, Status> {
    let context = Context { user, user_agent: "kontiki-agent".to_owned(), ..Context::default() };
    let kind = kind(SERVICE_ACCOUNTS);
    let target = Target::object(kind, request.namespace, request.service_account);
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {
            "audiences": request.audiences,
            "expirationSeconds": request.expiration_seconds,
            "boundObjectRef": {
                "apiVersion": "v1",
                "kind": "Pod",
                "name": request.pod_name,
                "uid": request.pod_uid,
            },
        },
    });
    let target = target.with(Subresource::Token);
    let options = WriteOptions::default();
    let written = api.create(&context, &target, Body::from(body), &options).await;
    let status = written.map_err(to_grpc_status)?.object.value()["status"].take();
    let text = |field: &str| status[field].as_str().unwrap_or_default();
    let expires = time::parse(text("expirationTimestamp"))
        .ok_or_else(|| tonic::Status::internal("the token has no valid expirationTimestamp"))?;
    Ok(RequestTokenResponse {
        token: text("token").to_owned(),
        expires_unix_ms: i64::try_from(expires).unwrap_or(i64::MAX),
    })
}

fn to_grpc_status(status: kontiki_base::status::Status) -> Status {
    Status::new(Code::from_i32(status.reason.grpc_code()), status.message)
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::testing::{NOW_UNIX_MS, create, pod, server};
    use serde_json::Value;

    use super::*;

    fn node(name: &str) -> User {
        User {
            name: format!("system:node:{name}"),
            groups: vec!["system:nodes".into(), "system:authenticated".into()],
            ..User::default()
        }
    }

    fn request(pod: &Value) -> RequestTokenRequest {
        let text = |pointer: &str| pod.pointer(pointer).unwrap().as_str().unwrap().to_owned();
        RequestTokenRequest {
            namespace: "default".into(),
            service_account: text("/spec/serviceAccountName"),
            audiences: Vec::new(),
            expiration_seconds: 3600,
            pod_name: text("/metadata/name"),
            pod_uid: text("/metadata/uid"),
        }
    }

    #[tokio::test]
    async fn node_gets_tokens_only_for_its_own_pods() {
        let api = server().await;
        let account = json!({"metadata": {"name": "robot"}});
        create(&api, "serviceaccounts", "default", account).await;
        let mut web = pod("web");
        web["spec"]["serviceAccountName"] = json!("robot");
        web["spec"]["nodeName"] = json!("n1");
        let web = create(&api, "pods", "default", web).await;

        let issued = issue_to(&api, node("n1"), request(&web)).await.unwrap();
        assert_eq!(issued.token.split('.').count(), 3);
        assert_eq!(issued.expires_unix_ms, NOW_UNIX_MS as i64 + 3_600_000);

        let other = issue_to(&api, node("n2"), request(&web)).await.unwrap_err();
        assert_eq!(other.code(), Code::PermissionDenied);
        let mut stale = request(&web);
        stale.pod_uid = "another".into();
        let stale = issue_to(&api, node("n1"), stale).await.unwrap_err();
        assert_eq!(stale.code(), Code::PermissionDenied);
        let anonymous = issue(&api, None, request(&web)).await.unwrap_err();
        assert_eq!(anonymous.code(), Code::Unauthenticated);
    }
}
