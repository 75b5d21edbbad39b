//! Connects a client's write to the admission plugins and to the authorization of its content.

use std::borrow::Cow;

use kontiki_base::status::Status;
use kontiki_registry::{LazyObject, Registry, Write, WriteContext};
use kontiki_scheme::admission::Requester;
use serde_json::Value;

use super::{Effects, Request};
use crate::authz::content::Operation;
use crate::request::decode::recheck;

pub(crate) struct ClientContext<'a> {
    request: Request<'a>,
    pub(crate) effects: Effects,
}

impl<'a> Request<'a> {
    /// Begins one attempt to write. Each attempt collects its own admission effects.
    pub(crate) fn begin(self) -> Write<'a, ClientContext<'a>> {
        let user = &self.context.user;
        Write {
            kind: &self.target.kind,
            subresource: self.target.subresource,
            old: self.old,
            client: Some(Requester {
                name: &user.name,
                uid: &user.uid,
                groups: &user.groups,
                extra: Some(&user.extra),
            }),
            context: ClientContext { request: self, effects: Effects::for_request(&self) },
        }
    }
}

impl WriteContext for ClientContext<'_> {
    fn registry(&self) -> Cow<'_, Registry> {
        Cow::Owned(self.request.server.registry())
    }

    async fn mutate(&mut self, new: &mut LazyObject) -> Result<(), Status> {
        self.request.mutate_by_plugins(new, &mut self.effects).await?;
        recheck(&self.request.target.kind, new)
    }

    fn authorize(&self, new: &Value) -> Result<(), Status> {
        let Request { server, context, target, old, .. } = self.request;
        let operation = match old {
            Some(old) => Operation::Update(old, new),
            None => Operation::Create(new),
        };
        server.authorize_content(context, target, operation)
    }

    async fn validate(&mut self, new: Option<&mut LazyObject>) -> Result<(), Status> {
        self.request.validate_by_plugins(new, &mut self.effects).await
    }
}
