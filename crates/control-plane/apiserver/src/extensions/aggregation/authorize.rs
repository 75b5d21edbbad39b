//! Authorization for resources that this server does not know, based on the URL alone.

use kontiki_base::status::Status;
use kontiki_policy::rbac::RequestAttributes;

use crate::authz::Attributes;
use crate::request::Context;
use crate::server::ApiServer;

/// The attributes of a resource request, parsed from its URL (upstream's `RequestInfo`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestInfo {
    pub verb: &'static str,
    pub group: String,
    /// Empty for a non-resource path.
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
}

impl ApiServer {
    /// Authorizes a request for an aggregated resource.
    pub async fn authorize_request(
        &self,
        context: &Context,
        info: &RequestInfo,
    ) -> Result<(), Status> {
        let attributes = Attributes {
            user: &context.user,
            namespace: &info.namespace,
            ask: RequestAttributes {
                verb: info.verb,
                group: &info.group,
                resource: &info.resource,
                subresource: &info.subresource,
                name: &info.name,
                path: None,
            },
            node_name: None,
        };
        self.require(context, &attributes, None).await
    }
}
