//! Get and list for kinds that are computed on request and never stored: ComponentStatus, and the
//! resource metrics.

use std::sync::Arc;

use kontiki_base::status::Status;
use kontiki_kinds::core::component_status;
use kontiki_state::Object;

use crate::components::Component;
use crate::errors::not_found;
use crate::nodes::metrics;
use crate::request::selection::Selection;
use crate::request::{ListOptions, Page, Target};
use crate::server::ApiServer;
use crate::verbs::write::computed;

impl ApiServer {
    pub(super) async fn list_computed(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        if target.kind.group() == metrics::GROUP {
            return self.list_metrics(target, options).await;
        }
        let selection = Selection::for_list(target, options)?;
        let mut items = self.component_statuses(target).await;
        items.retain(|object| selection.matches(object));
        Ok(Page { items: items.into(), ..Page::default() })
    }

    pub(super) async fn get_computed(&self, target: &Target) -> Result<Arc<Object>, Status> {
        if target.kind.group() == metrics::GROUP {
            return self.usage(target).await;
        }
        let mut statuses = self.component_statuses(target).await.into_iter();
        statuses.find(|object| *object.key.name == *target.name).ok_or_else(|| not_found(target))
    }

    /// The status of all components, sorted by name.
    async fn component_statuses(&self, target: &Target) -> Vec<Arc<Object>> {
        let mut components = self.options().components.check_health().await;
        components.sort_by(|a, b| a.name.cmp(&b.name));
        let render = |Component { name, health }: &Component| {
            computed(&target.kind, component_status::from_health(name, health))
        };
        components.iter().map(render).collect()
    }
}
