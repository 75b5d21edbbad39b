//! Access to objects of any kind for client commands. Kinds are found by discovery under the names
//! that users type, like in kubectl, so these commands work with any Kubernetes API server.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use kontiki_apimachinery::meta::group_of;
use serde_json::Value;

use crate::api::{self, Transport};
use crate::https::Response;
use crate::json::{items, text};
use crate::kubeconfig::KubeconfigArgs;

/// Requests aggregated discovery, which lists all resources in two responses.
const DISCOVERY: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
/// The default field manager.
pub const MANAGER: &str = "kontiki";

/// A client for objects of any kind, with the cluster's discovery information and the default
/// namespace.
pub struct ObjectClient {
    api: Box<dyn Transport>,
    resources: Vec<Resource>,
    /// The context's namespace.
    pub namespace: String,
    /// The field manager for server-side apply.
    pub manager: &'static str,
}

/// A resource from API discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// `apps/v1`, or `v1`.
    pub api_version: String,
    /// Such as `Deployment`.
    pub kind: String,
    /// Such as `deployments`.
    pub plural: String,
    /// Other names: singular and short ones.
    names: Vec<String>,
    pub is_namespaced: bool,
}

impl Resource {
    /// The path of an object, or of the collection when `name` is empty.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let root = if self.group().is_empty() { "api" } else { "apis" };
        let mut path = format!("/{root}/{}", self.api_version);
        if self.is_namespaced && !namespace.is_empty() {
            path += &format!("/namespaces/{namespace}");
        }
        path += &format!("/{}", self.plural);
        if !name.is_empty() {
            path += &format!("/{name}");
        }
        path
    }

    fn group(&self) -> &str {
        group_of(&self.api_version)
    }

    /// Whether `word` refers to this resource, as in `deploy`, `Deployment` or `deployments.apps`.
    fn matches_name(&self, word: &str) -> bool {
        let (name, group) = word.split_once('.').unwrap_or((word, ""));
        let mut names = self.names.iter().chain([&self.plural, &self.kind]);
        names.any(|candidate| candidate.eq_ignore_ascii_case(name))
            && (group.is_empty() || self.group().starts_with(group))
    }
}

impl ObjectClient {
    /// Connects and runs discovery.
    pub async fn connect(kubeconfig: &KubeconfigArgs) -> Result<Self> {
        Self::discover(Box::new(kubeconfig.api_client().await?), kubeconfig.namespace()?).await
    }

    /// Runs discovery over any transport.
    pub async fn discover(api: Box<dyn Transport>, namespace: String) -> Result<Self> {
        let mut client = Self { api, resources: Vec::new(), namespace, manager: MANAGER };
        client.refresh_discovery().await?;
        Ok(client)
    }

    /// Runs discovery again, to find resources that have been defined since.
    pub async fn refresh_discovery(&mut self) -> Result<()> {
        self.resources.clear();
        for root in ["/api", "/apis"] {
            let headers = [(ACCEPT, DISCOVERY)];
            let response = self.api.request("GET", root, &headers, Bytes::new());
            self.resources.extend(discovered(&response.await?.json()?));
        }
        Ok(())
    }

    /// All resources that the server has, in order of preference.
    pub fn resources(&self) -> &[Resource] {
        &self.resources
    }

    /// Finds a resource by any name that kubectl accepts.
    pub fn resource_named(&self, word: &str) -> Result<Resource> {
        self.resources.iter().find(|resource| resource.matches_name(word)).cloned().with_context(
            || {
                format!(
                    "the server has no resource type {word:?}. Run `kubectl api-resources` to \
                        see the available types."
                )
            },
        )
    }

    /// Finds the resource of an object by its `apiVersion` and `kind`.
    pub fn resource_of(&self, object: &Value) -> Result<Resource> {
        let version = &object["apiVersion"];
        let kind = &object["kind"];
        self.resources
            .iter()
            .find(|resource| resource.api_version == *version && resource.kind == *kind)
            .cloned()
            .with_context(|| format!("the server has no kind {kind} in version {version}"))
    }

    pub async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Response> {
        let body = body.map_or_else(Bytes::new, |body| Bytes::from(body.to_string()));
        self.api.request(method, path, &[], body).await
    }

    /// Sends a patch of the given media type.
    pub async fn patch(&self, path: &str, type_: &'static str, patch: &Value) -> Result<Response> {
        let headers = [(CONTENT_TYPE, type_)];
        let body = Bytes::from(patch.to_string());
        self.api.request("PATCH", path, &headers, body).await
    }

    /// Visits all objects of a collection.
    pub async fn list(&self, path: &str, visit: impl FnMut(&Value)) -> Result<()> {
        api::list(&*self.api, path, visit).await
    }

    /// Returns `None` if the object does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>> {
        let response = self.send("GET", path, None).await?;
        if response.code == 404 {
            return Ok(None);
        }
        response.json().map(Some)
    }

    /// The path of an object. `namespace` is used if the object does not specify one.
    pub fn path_of(&self, object: &Value, namespace: &str) -> Result<String> {
        let resource = self.resource_of(object)?;
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        ensure!(!name.is_empty(), "a {} without a name cannot be applied", resource.kind);
        let own = object["metadata"]["namespace"].as_str();
        Ok(resource.path(own.unwrap_or(namespace), name))
    }

    /// Server-side apply that forces conflicts.
    pub async fn apply(&self, object: &Value, namespace: &str) -> Result<Value> {
        let path = self.path_of(object, namespace)?;
        let response = self.apply_at(&path, object, "").await?;
        crate::secrets::mask_error(response.json(), object)
            .with_context(|| format!("failed to apply {path}"))
    }

    /// Like `apply`, but returns the raw response and takes further query parameters, such as
    /// `&dryRun=All`.
    pub async fn apply_at(&self, path: &str, object: &Value, query: &str) -> Result<Response> {
        let path = format!("{path}?fieldManager={}&force=true{query}", self.manager);
        let headers = [(CONTENT_TYPE, "application/apply-patch+yaml")];
        self.api.request("PATCH", &path, &headers, Bytes::from(object.to_string())).await
    }
}

/// The resources in an aggregated discovery document, in order of preference.
fn discovered(document: &Value) -> Vec<Resource> {
    let mut found = Vec::new();
    for group in items(&document["items"]) {
        for version in items(&group["versions"]) {
            let api_version = match (text(&group["metadata"]["name"]), text(&version["version"])) {
                ("", version) => version.to_owned(),
                (group, version) => format!("{group}/{version}"),
            };
            for resource in items(&version["resources"]) {
                let names =
                    items(&resource["shortNames"]).iter().chain([&resource["singularResource"]]);
                found.push(Resource {
                    api_version: api_version.clone(),
                    kind: text(&resource["responseKind"]["kind"]).to_owned(),
                    plural: text(&resource["resource"]).to_owned(),
                    names: names.map(|name| text(name).to_owned()).collect(),
                    is_namespaced: resource["scope"] == "Namespaced",
                });
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resources_match_the_names_kubectl_accepts() {
        let deployments = json!({"resource": "deployments", "singularResource": "deployment",
            "shortNames": ["deploy"], "scope": "Namespaced", "responseKind": {"kind": "Deployment"}});
        let nodes = json!({"resource": "nodes", "singularResource": "node", "scope": "Cluster",
            "responseKind": {"kind": "Node"}});
        let group = |name: &str, resource| {
            json!({"metadata": {"name": name},
            "versions": [{"version": "v1", "resources": [resource]}]})
        };
        let document = json!({"items": [group("", nodes), group("apps", deployments)]});
        let found = discovered(&document);
        for word in ["deploy", "Deployment", "deployments", "deployments.apps", "deployment.apps"] {
            assert!(found[1].matches_name(word), "{word}");
        }
        assert!(!found[1].matches_name("deployments.extensions"));
        assert_eq!(found[0].path("default", "n1"), "/api/v1/nodes/n1");
        let path = "/apis/apps/v1/namespaces/default/deployments/web";
        assert_eq!(found[1].path("default", "web"), path);
        assert_eq!(found[1].path("", ""), "/apis/apps/v1/deployments");
    }
}
