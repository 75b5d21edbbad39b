//! Connects a component's write to the admission plugins.

use std::borrow::Cow;

use kontiki_base::status::Status;
use kontiki_state::Op;
use serde_json::Value;

use super::Component;
use crate::admission::Attributes;
use crate::lazy_object::LazyObject;
use crate::registry::Registry;
use crate::write::{Write, WriteContext};

pub(super) struct ComponentContext<'a> {
    component: &'a Component,
    /// `None` if no plugin handles the write.
    attributes: Option<Attributes<'a>>,
    /// The component's charges including those of this write, once plugins have validated it.
    pub(super) charges: Option<Vec<Op>>,
}

impl Component {
    /// `old` is the stored object of an update or delete.
    pub(super) fn begin<'a>(
        &'a self,
        attributes: Attributes<'a>,
        old: Option<&'a mut LazyObject>,
    ) -> Result<Write<'a, ComponentContext<'a>>, Status> {
        let is_handled = self.admission.handles(&attributes);
        let old: Option<&Value> = match old {
            // A plugin may send the stored object to a webhook.
            Some(old) if is_handled => Some(&*old.whole()?),
            Some(old) => Some(&**old),
            None => None,
        };
        let Attributes { kind, subresource, .. } = attributes;
        let attributes = is_handled.then_some(Attributes { old, ..attributes });
        let context = ComponentContext { component: self, attributes, charges: None };
        Ok(Write { kind, subresource, old, client: None, context })
    }
}

impl WriteContext for ComponentContext<'_> {
    fn registry(&self) -> Cow<'_, Registry> {
        Cow::Borrowed(&self.component.registry)
    }

    async fn mutate(&mut self, new: &mut LazyObject) -> Result<(), Status> {
        if let Some(attributes) = &self.attributes {
            self.component.admission.mutate(attributes, new).await?;
        }
        Ok(())
    }

    /// Components are not subject to authorization.
    fn authorize(&self, _: &Value) -> Result<(), Status> {
        Ok(())
    }

    async fn validate(&mut self, new: Option<&mut LazyObject>) -> Result<(), Status> {
        if let Some(attributes) = &self.attributes {
            let charges = self.charges.insert(self.component.charges.clone());
            self.component.admission.validate(attributes, new, charges).await?;
        }
        Ok(())
    }
}
