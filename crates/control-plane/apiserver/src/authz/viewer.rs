//! Checks read access for endpoints that filter their response, such as `/findings`. Such an
//! endpoint returns only the parts that the user may read.

use kontiki_base::status::Status;
use kontiki_policy::rbac::RequestAttributes;

use super::{Attributes, MASTERS};
use crate::request::{Context, User};
use crate::server::ApiServer;

/// Decides what one user may read. These decisions are not written to the audit log.
pub struct Viewer<'a> {
    api: &'a ApiServer,
    user: &'a User,
}

impl ApiServer {
    /// Creates the viewer for a request. Fails unless the user may use API discovery.
    pub async fn viewer<'a>(&'a self, context: &'a Context) -> Result<Viewer<'a>, Status> {
        self.authorize_path(context, "get", "/api").await?;
        let viewer = Viewer { api: self, user: &context.user };
        if !viewer.is_superuser() {
            self.try_catch_up(viewer.user).await;
        }
        Ok(viewer)
    }
}

impl Viewer<'_> {
    pub fn is_superuser(&self) -> bool {
        self.user.is_in(MASTERS)
    }

    /// Whether the user may get an object. `resource` is the plural resource name followed by the
    /// API group, such as `deployments.apps`. An empty `namespace` means all namespaces, and an
    /// empty `name` means all objects.
    pub fn may_get(&self, resource: &str, namespace: &str, name: &str) -> bool {
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let ask = RequestAttributes {
            verb: "get",
            group,
            resource,
            name,
            ..RequestAttributes::default()
        };
        let attributes = Attributes { user: self.user, namespace, ask, node_name: None };
        self.api.decide(&attributes).is_allowed()
    }
}
