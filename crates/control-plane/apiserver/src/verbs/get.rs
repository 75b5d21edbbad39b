//! Get: one object, or the Scale of one.

use std::sync::Arc;

use kontiki_base::status::Status;
use kontiki_scheme::kind::Subresource;
use kontiki_state::Object;

use crate::errors::not_found;
use crate::request::consistency::ReadConsistency;
use crate::request::{Context, GetOptions, ResponseObject, Target};
use crate::server::ApiServer;

impl ApiServer {
    /// Reads one object or subresource.
    pub async fn get(
        &self,
        context: &Context,
        target: &Target,
        options: &GetOptions,
    ) -> Result<ResponseObject, Status> {
        self.authorize(context, "get", target).await?;
        // Rare branches are boxed, so that they do not add to the size of every read's future.
        if target.kind.is_virtual() {
            return Ok(ResponseObject::Object(Box::pin(self.get_computed(target)).await?));
        }
        match ReadConsistency::parse(options.resource_version.as_deref())? {
            ReadConsistency::Linearizable => self.read_barrier(context).await?,
            ReadConsistency::Any => {}
            ReadConsistency::AtLeast(revision) => self.wait_revision(revision).await?,
        }
        let object = match self.find(target) {
            None => Box::pin(self.node_lease(context, target)).await,
            stored => stored,
        };
        let object = object.ok_or_else(|| not_found(target))?;
        match target.subresource {
            Some(Subresource::Scale) => {
                Ok(ResponseObject::Rendered(Box::pin(self.scale_of(&target.kind, &object)).await?))
            }
            _ => {
                let object = self.to_version(&target.kind, object).await?;
                Ok(ResponseObject::Object(self.with_heartbeat(object)))
            }
        }
    }

    /// Looks up the target in the local store.
    pub(crate) fn find(&self, target: &Target) -> Option<Arc<Object>> {
        let resource = target.kind.resource();
        self.store().snapshot().find(resource, &target.namespace, &target.name)
    }
}
