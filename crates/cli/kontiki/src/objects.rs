//! Access to objects of any kind for client commands. Kinds are found by discovery under the names that users type, like in
//! kubectl, so these commands work with any Kubernetes API server.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;

use crate::https::{Answer, Client, Connection};
use crate::kubeconfig::Which;

/// Aggregated discovery: all kinds in two answers.
const DISCOVERY: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
/// The field manager of what these commands write.
pub const MANAGER: &str = "kontiki";

/// A connection to a cluster, with its kinds and the default namespace.
pub struct Objects {
    connection: Connection,
    resources: Vec<Resource>,
    /// The context's namespace.
    pub namespace: String,
    /// The field manager of what is written.
    pub manager: &'static str,
}

/// A kind as the API serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// `apps/v1`, or `v1`.
    pub api_version: String,
    /// `Deployment`.
    pub kind: String,
    /// `deployments`.
    pub plural: String,
    /// Other names: singular and short ones.
    names: Vec<String>,
    /// Whether its objects are in namespaces.
    pub is_namespaced: bool,
}

impl Resource {
    /// The path of an object, or of the collection when `name` is empty.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let root = if self.api_version.contains('/') {
            "apis"
        } else {
            "api"
        };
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
        self.api_version
            .split_once('/')
            .map_or("", |(group, _)| group)
    }

    /// Whether `word` means it: `deploy`, `Deployment`, `deployments.apps`.
    fn is_called(&self, word: &str) -> bool {
        let (name, group) = word.split_once('.').unwrap_or((word, ""));
        let mut names = self.names.iter().chain([&self.plural, &self.kind]);
        names.any(|known| known.eq_ignore_ascii_case(name))
            && (group.is_empty() || self.group().starts_with(group))
    }
}

impl Objects {
    /// Connects and asks what kinds there are.
    pub async fn connect(which: &Which) -> Result<Self> {
        let mut connection = Client::new(which.serving_access().await?)?
            .connect()
            .await?;
        let mut resources = Vec::new();
        for root in ["/api", "/apis"] {
            let answer = connection
                .send_with("GET", root, &[(ACCEPT, DISCOVERY)], Bytes::new())
                .await?;
            resources.extend(discovered(&answer.json()?));
        }
        Ok(Self {
            connection,
            resources,
            namespace: which.namespace()?,
            manager: MANAGER,
        })
    }

    /// The kind that people call so.
    pub fn called(&self, word: &str) -> Result<Resource> {
        let found = self
            .resources
            .iter()
            .find(|resource| resource.is_called(word));
        found.cloned().with_context(|| {
            format!("the server has no kind {word:?}; see `kubectl api-resources`")
        })
    }

    /// The kind of an object.
    pub fn of(&self, object: &Value) -> Result<Resource> {
        let (version, kind) = (&object["apiVersion"], &object["kind"]);
        let mut resources = self.resources.iter();
        let found = resources.find(|it| it.api_version == *version && it.kind == *kind);
        found
            .cloned()
            .with_context(|| format!("the server has no kind {kind} of {version}"))
    }

    /// Sends a request about objects.
    pub async fn send(&mut self, method: &str, path: &str, body: Option<&Value>) -> Result<Answer> {
        let body = body.map_or_else(Bytes::new, |body| Bytes::from(body.to_string()));
        self.connection.send(method, path, body).await
    }

    /// Shows all objects of a collection.
    pub async fn list(&mut self, path: &str, show: impl FnMut(&Value)) -> Result<()> {
        self.connection.list(path, show).await
    }

    /// One object; none if it is not there.
    pub async fn get(&mut self, path: &str) -> Result<Option<Value>> {
        let answer = self.send("GET", path, None).await?;
        if answer.code == 404 {
            return Ok(None);
        }
        answer.json().map(Some)
    }

    /// The path of an object that may leave its namespace to be chosen.
    pub fn path_of(&self, object: &Value, namespace: &str) -> Result<String> {
        let resource = self.of(object)?;
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if name.is_empty() {
            bail!("a {} without a name cannot be applied", resource.kind);
        }
        let own = object["metadata"]["namespace"].as_str();
        Ok(resource.path(own.unwrap_or(namespace), name))
    }

    /// Server-side apply. Fields that others own are taken over.
    pub async fn apply(&mut self, object: &Value, namespace: &str) -> Result<Value> {
        let path = self.path_of(object, namespace)?;
        let answer = self.apply_at(&path, object, "").await?;
        crate::secrets::mask_error(answer.json(), object)
            .with_context(|| format!("{path} is refused"))
    }

    /// The same with the server's answer as it is, and more of a query (`&dryRun=All`).
    pub async fn apply_at(&mut self, path: &str, object: &Value, query: &str) -> Result<Answer> {
        let path = format!("{path}?fieldManager={}&force=true{query}", self.manager);
        let headers = [(CONTENT_TYPE, "application/apply-patch+yaml")];
        let body = Bytes::from(object.to_string());
        self.connection
            .send_with("PATCH", &path, &headers, body)
            .await
    }
}

/// The kinds of an aggregated discovery document, in its order, which is that of preference.
fn discovered(document: &Value) -> Vec<Resource> {
    let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for group in items(&document["items"]) {
        for version in items(&group["versions"]) {
            let api_version = match (text(&group["metadata"]["name"]), text(&version["version"])) {
                (group, version) if group.is_empty() => version,
                (group, version) => format!("{group}/{version}"),
            };
            for resource in items(&version["resources"]) {
                let names = items(&resource["shortNames"])
                    .iter()
                    .map(text)
                    .collect::<Vec<_>>();
                found.push(Resource {
                    api_version: api_version.clone(),
                    kind: text(&resource["responseKind"]["kind"]),
                    plural: text(&resource["resource"]),
                    names: [names, vec![text(&resource["singularResource"])]].concat(),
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
    fn kinds_have_the_names_that_people_type() {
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
        for word in [
            "deploy",
            "Deployment",
            "deployments",
            "deployments.apps",
            "deployment.apps",
        ] {
            assert!(found[1].is_called(word), "{word}");
        }
        assert!(!found[1].is_called("deployments.extensions"));
        assert_eq!(found[0].path("default", "n1"), "/api/v1/nodes/n1");
        let path = "/apis/apps/v1/namespaces/default/deployments/web";
        assert_eq!(found[1].path("default", "web"), path);
        assert_eq!(found[1].path("", ""), "/apis/apps/v1/deployments");
    }
}
