//! Serves the HTTP API of the cluster's images, which [`kontiki_cluster_images::api`] describes. It
//! parses and authorizes each request, and passes it to the image store.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use futures::FutureExt as _;
use http::{Method, Uri};
use kontiki_apimachinery::names::dns1123_label;
use kontiki_apiserver::extensions::aggregation::RequestInfo;
use kontiki_apiserver::{ApiServer, Context};
use kontiki_base::status::{Reason, Status};
use kontiki_cluster_images::api::{OFFER, PATH, PULL};
use kontiki_cluster_images::{ClusterImage, Offer};
use kontiki_image_store::ImageStore;
use kontiki_rest::AuthorizingHandler;
use serde_json::json;
use tokio::time::timeout;

/// The size limit of an offer, which is the description of an image that a client sends before it
/// uploads the layers. The limit is three times the size of an offer with the maximum number of
/// layers.
const MAX_OFFER_BYTES: usize = 64 << 10;
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
enum Operation {
    List { namespace: String },
    Offer(ClusterImage),
    Upload { image: ClusterImage, node: String },
    Pull { image: ClusterImage, node: String },
}

pub(crate) fn handler(images: &Arc<ImageStore>, api: &ApiServer) -> AuthorizingHandler<Body> {
    let images = images.clone();
    let api = api.clone();
    Box::new(move |context, request| Box::pin(serve(images.clone(), api.clone(), context, request)))
}

async fn serve(
    images: Arc<ImageStore>,
    api: ApiServer,
    context: Context,
    request: Request,
) -> Result<String, Status> {
    let (head, body) = request.into_parts();
    // The futures are boxed, because they would otherwise be nested too deeply to compile.
    let response = match authorize(&api, &context, &head.method, &head.uri).await? {
        Operation::List { namespace } => json!(images.list(&namespace).await?),
        Operation::Offer(image) => {
            json!(images.offer(&image, &read_offer(body).await?).boxed().await?)
        }
        Operation::Upload { image, node } => {
            json!(images.upload(&image, &node, body).boxed().await?)
        }
        Operation::Pull { image, node } => json!(images.pull(&image, &node).boxed().await?),
    };
    Ok(response.to_string())
}

/// Parses a request, and checks that the user may make it. Images have no RBAC resource of their
/// own, because whoever can run a pod in a namespace can read that namespace's images anyway.
async fn authorize(
    api: &ApiServer,
    context: &Context,
    method: &Method,
    uri: &Uri,
) -> Result<Operation, Status> {
    let operation = parse(method, uri, context.user.node_name())?;
    let info = |verb, group: &str, resource: &str, namespace: &str| RequestInfo {
        verb,
        group: group.to_owned(),
        resource: resource.to_owned(),
        namespace: namespace.to_owned(),
        ..RequestInfo::default()
    };
    match &operation {
        Operation::List { namespace } => {
            api.authorize_request(context, &info("list", "", "pods", namespace)).await?;
        }
        Operation::Offer(image) | Operation::Upload { image, .. } => {
            let deployments = info("create", "apps", "deployments", image.namespace());
            if api.authorize_request(context, &deployments).await.is_err() {
                let pods = info("create", "", "pods", image.namespace());
                api.authorize_request(context, &pods).await?;
            }
        }
        // The image store checks that a pod on the node uses the image.
        Operation::Pull { .. } => {}
    }
    Ok(operation)
}

/// Determines the operation of a request. `node` is set if a node has sent the request.
fn parse(method: &Method, uri: &Uri, node: Option<&str>) -> Result<Operation, Status> {
    let forbidden = |message| Err(Status::new(Reason::Forbidden, message));
    let unsupported = || Err(Status::new(Reason::MethodNotAllowed, "the method is not supported"));
    let namespace = uri.path().strip_prefix(PATH).and_then(|rest| rest.strip_prefix('/'));
    if let Some(namespace) = namespace.filter(|it| dns1123_label(it).is_empty()) {
        let list = Operation::List { namespace: namespace.to_owned() };
        return if method == Method::GET { Ok(list) } else { unsupported() };
    }
    let Some((image, verb @ ("" | OFFER | PULL))) = ClusterImage::from_path(PATH, uri.path())
    else {
        let message = "expected /images/NAMESPACE or /images/NAMESPACE/NAME/ID";
        return Err(Status::new(Reason::NotFound, message));
    };
    match (method, verb, node) {
        (&Method::POST, PULL, Some(node)) => Ok(Operation::Pull { image, node: node.to_owned() }),
        (&Method::POST, PULL, None) => forbidden("only nodes may pull the cluster's images"),
        // Nodes are refused explicitly. They have the right to create pods (for mirror pods), so
        // they would otherwise pass the RBAC check for uploads.
        (_, _, Some(_)) => forbidden("nodes may not upload images"),
        (&Method::POST, OFFER, None) => Ok(Operation::Offer(image)),
        (&Method::PUT, "", None) => {
            let mut query = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
            let node = query.find(|(name, _)| name == "node").map(|(_, node)| node.into_owned());
            let missing = || {
                Status::bad_request(
                    "node: must be the node that was named in the response to the offer",
                )
            };
            Ok(Operation::Upload { image, node: node.ok_or_else(missing)? })
        }
        _ => unsupported(),
    }
}

async fn read_offer(body: Body) -> Result<Offer, Status> {
    let invalid = |cause: String| Status::bad_request(format!("invalid offer: {cause}"));
    let json = timeout(OFFER_TIMEOUT, to_bytes(body, MAX_OFFER_BYTES)).await;
    let json = json.map_err(|_| invalid("timed out reading the request".into()))?;
    let json = json.map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&json).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::User;
    use kontiki_apiserver::testing::{admin, create, jane, server};

    use super::*;

    /// The status codes of a listing, an offer, an upload and a pull.
    async fn codes(api: &ApiServer, context: &Context, namespace: &str) -> Vec<u16> {
        let image = format!("{PATH}/{namespace}/web/{}", "a".repeat(64));
        let mut codes = Vec::new();
        for (method, uri) in [
            (Method::GET, format!("{PATH}/{namespace}")),
            (Method::POST, format!("{image}/offer")),
            (Method::PUT, format!("{image}?node=n1")),
            (Method::POST, format!("{image}/pull")),
        ] {
            let outcome = authorize(api, context, &method, &uri.parse().unwrap()).await;
            codes.push(outcome.map_or_else(|status| status.http_code(), |_| 200));
        }
        codes
    }

    #[tokio::test]
    async fn images_need_the_rights_to_the_workloads_of_their_namespace() {
        for (verb, group, resource, expected) in [
            ("list", "", "pods", [200, 403, 403, 403]),
            ("create", "", "pods", [403, 200, 200, 403]),
            ("create", "apps", "deployments", [403, 200, 200, 403]),
        ] {
            let api = server().await;
            let rule = json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]});
            let role = json!({"metadata": {"name": "r"}, "rules": [rule]});
            let binding = json!({"metadata": {"name": "r"}, "roleRef": {"kind": "Role", "name": "r"},
                "subjects": [{"kind": "User", "name": "jane"}]});
            create(&api, "roles.rbac.authorization.k8s.io", "default", role).await;
            create(&api, "rolebindings.rbac.authorization.k8s.io", "default", binding).await;
            assert_eq!(codes(&api, &jane(), "default").await, expected);
            assert_eq!(codes(&api, &jane(), "other").await, [403; 4]);
        }
    }

    #[tokio::test]
    async fn only_nodes_pull_and_they_do_nothing_else() {
        let api = server().await;
        let groups = vec!["system:nodes".to_owned()];
        let user = User { name: "system:node:n1".into(), groups, ..User::default() };
        let node = Context { user, ..Context::default() };
        assert_eq!(codes(&api, &node, "default").await, [403, 403, 403, 200]);
        assert_eq!(codes(&api, &admin(), "default").await, [200, 200, 200, 403]);
        assert_eq!(codes(&api, &admin(), "..").await, [404; 4]);
    }
}
