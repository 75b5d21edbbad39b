//! Runs the admission plugins for the writes of controllers, the scheduler and agents.

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Status;
use kontiki_registry::{Actor, Admission, Attributes, LazyObject, Operation};
use kontiki_state::Op;

use super::{Effects, Request};
use crate::request::{Context, Target, User};
use crate::server::ApiServer;

/// The owned parts of the `Request` for a component's write.
struct ComponentRequest {
    context: Context,
    target: Target,
}

impl ComponentRequest {
    fn new(write: &Attributes<'_>) -> Self {
        let user = User {
            name: write.actor.user_name(),
            groups: write.actor.groups().iter().map(|&group| group.to_owned()).collect(),
            ..User::default()
        };
        let user_agent = match write.actor {
            Actor::Controller { name, .. } => name,
            other => other.field_manager(),
        };
        Self {
            context: Context { user, user_agent: user_agent.to_owned(), ..Context::default() },
            target: Target {
                kind: write.kind.clone(),
                namespace: write.namespace.to_owned(),
                name: write.name.to_owned(),
                subresource: write.subresource,
            },
        }
    }

    fn request<'a>(&'a self, server: &'a ApiServer, write: &Attributes<'a>) -> Request<'a> {
        Request {
            server,
            context: &self.context,
            target: &self.target,
            operation: write.operation,
            old: write.old,
            dry_run: false,
            options: None,
        }
    }
}

impl Admission for ApiServer {
    fn handles(&self, write: &Attributes<'_>) -> bool {
        ComponentRequest::new(write).request(self, write).is_handled()
    }

    fn mutate<'a>(
        &'a self,
        write: &'a Attributes<'a>,
        new: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let parts = ComponentRequest::new(write);
            parts.request(self, write).mutate_by_plugins(new, &mut Effects::default()).await
        })
    }

    fn validate<'a>(
        &'a self,
        write: &'a Attributes<'a>,
        new: Option<&'a mut LazyObject>,
        charges: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            // A generated name is only in the object, not in the write's attributes.
            let name = match (write.operation, write.subresource, &new) {
                (Operation::Create, None, Some(new)) => Meta::new(new).name(),
                _ => write.name,
            };
            let parts = ComponentRequest::new(&Attributes { name, ..*write });
            let mut effects = Effects { ops: charges.clone(), ..Effects::default() };
            parts.request(self, write).validate_by_plugins(new, &mut effects).await?;
            *charges = effects.ops;
            Ok(())
        })
    }
}
