//! List: a page of a collection at one revision.
//!
//! All pages of a list show the state at the revision of the first page. That state is kept for a
//! while. On another replica, or after it was dropped, the state is reconstructed from recent
//! events. If they are gone too, or the token is older than the time for which upstream keeps
//! history, the client gets a 410 with a token to continue at the current revision.
//!
//! A client may watch from the list's revision next, so the events since are held while the list is
//! sent or can be continued.

pub(crate) mod history;
pub(crate) mod items;
pub(crate) mod page_token;
pub(crate) mod view;

use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_base::status::{Reason, Status};
use kontiki_replication::Lane;
use kontiki_state::{Header, Key, Object, Op, Precondition, Query, Revision};

use crate::authn::service_accounts::limit_key;
use crate::request::consistency::ReadConsistency;
use crate::request::selection::Selection;
use crate::request::{Context, ListOptions, Page, RevisionMatch, Target};
use crate::server::ApiServer;
use crate::verbs::list::items::{Items, Remainder};
use crate::verbs::list::page_token::PageToken;
use crate::verbs::list::view::View;
use crate::versions::converted_size;

const TOO_OLD: &str = "The provided continue parameter is too old to display a consistent list result. You can start \
                       a new list without the continue parameter, or use the continue token in this response to \
                       retrieve the remainder of the results. Continuing with the provided token results in an \
                       inconsistent list - objects that were created, modified, or deleted between the time the \
                       first chunk was returned and now may show up in the list.";
/// A resource that is created and deleted immediately, just to increase the revision.
const REVISION_BUMP: &ResourceId = kontiki_base::resources::REVISION_BUMPS;

impl ApiServer {
    /// Reads a page of a collection.
    pub async fn list(
        &self,
        context: &Context,
        target: &Target,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        self.authorize_selection(context, "list", target, options.field_selector.as_deref())
            .await?;
        if target.kind.is_virtual() {
            return self.list_computed(target, options).await;
        }
        let page = self.list_unchecked(context, target, options).await?;
        let hold = self.store().hold(target.kind.resource(), page.revision);
        let page = self.with_node_leases(target, options, page).await?;
        let mut page = self.convert_page(&target.kind, page).await?;
        page.items.attach(hold);
        Ok(page)
    }

    /// `list` without authorization, with objects in their stored version.
    pub(crate) async fn list_unchecked(
        &self,
        context: &Context,
        target: &Target,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        check(options)?;
        let selection = Selection::for_list(target, options)?;
        let token = options
            .continue_
            .as_deref()
            .filter(|token| !token.is_empty())
            .map(|token| PageToken::decode(token, target))
            .transpose()?;
        let view = match &token {
            Some(token) => self.view_of_token(context, target, token).await?,
            None => self.view_of_options(context, target, options).await?,
        };
        let history = &self.0.history;
        let resource = target.kind.resource();
        let owner = namespace(target).unwrap_or_else(|| limit_key(&context.user.name));
        if token.is_some() {
            // Treat this as the last page. If another page follows, the view is kept again below.
            history.finish(owner, resource, view.revision());
        }
        if options.limit == 0 && options.max_bytes == 0 && selection.is_everything() {
            return Ok(whole_list(view, target, token));
        }
        let now_ms = self.now_unix_ms();
        let page = if selection.needs_webhook() {
            self.list_converted(&view, target, &selection, token.as_ref(), options).await?
        } else {
            take_page(&view, target, &selection, token.as_ref(), options, now_ms)
        };
        if !page.continue_.is_empty() {
            history.keep(self.store(), owner, resource, view, now_ms);
        }
        Ok(page)
    }

    async fn view_of_options(
        &self,
        context: &Context,
        target: &Target,
        options: &ListOptions,
    ) -> Result<View, Status> {
        let exact = match options.resource_version_match {
            Some(mode) => mode == RevisionMatch::Exact,
            // As upstream, a limit together with a revision implies `Exact`.
            None => options.limit > 0,
        };
        match ReadConsistency::parse(options.resource_version.as_deref())? {
            ReadConsistency::Linearizable => self.read_barrier(context).await?,
            ReadConsistency::Any => {}
            ReadConsistency::AtLeast(revision) => {
                self.wait_revision(revision).await?;
                if exact {
                    return self.view_at(target, revision).ok_or_else(|| {
                        let message = format!(
                            "The resourceVersion for the provided list is too old: {revision}"
                        );
                        Status::new(Reason::Expired, message)
                    });
                }
            }
        }
        Ok(View::now(self.store(), target.kind.resource()))
    }

    async fn view_of_token(
        &self,
        context: &Context,
        target: &Target,
        token: &PageToken,
    ) -> Result<View, Status> {
        // A token without a revision came with a 410, so the client accepts an inconsistent
        // remainder.
        let Some(revision) = token.revision else {
            self.read_barrier(context).await?;
            return Ok(View::now(self.store(), target.kind.resource()));
        };
        self.wait_revision(revision).await?;
        // A token without a creation time does not expire by age.
        let created_ms = token.created_ms.unwrap_or(u64::MAX);
        let age_ms = self.now_unix_ms().saturating_sub(created_ms);
        if u128::from(age_ms) < limits::CONTINUE_TTL.as_millis()
            && let Some(view) = self.view_at(target, revision)
        {
            return Ok(view);
        }
        if self.store().revision() == revision
            && let Err(cause) = self.bump_revision(context).await
        {
            // The list continues, at its old revision.
            tracing::debug!(error = %cause.message, "failed to advance the revision for an expired list");
        }
        let restart = PageToken { revision: None, left: None, ..token.clone() };
        let mut status = Status::new(Reason::Expired, TOO_OLD);
        status.details.get_or_insert_default().continue_ = restart.encode(target);
        Err(status)
    }

    /// Increases the revision, in case nobody else writes: clients recognise by the new revision
    /// that the rest of the list shows a later state.
    async fn bump_revision(&self, context: &Context) -> Result<(), Status> {
        let key = Key::new(REVISION_BUMP, "", "now");
        let create = Op::Create {
            key: key.clone(),
            header: Header::default(),
            bytes: Bytes::from_static(b"{}"),
        };
        let delete = Op::Delete { key, pre: Precondition::NONE };
        for op in [create, delete] {
            self.propose(context, &[op], Lane::System).await?;
        }
        Ok(())
    }

    fn view_at(&self, target: &Target, revision: Revision) -> Option<View> {
        let resource = target.kind.resource();
        let kept = self.0.history.find(resource, revision);
        kept.or_else(|| View::rewound(self.store(), resource, revision))
    }
}

/// A continue token already contains its revision.
fn check(options: &ListOptions) -> Result<(), Status> {
    let revision = options.resource_version.as_deref().unwrap_or("");
    if options.continue_.is_some() && !matches!(revision, "" | "0") {
        let message = "specifying resource version is not allowed when using continue";
        return Err(Status::bad_request(message));
    }
    Ok(())
}

/// A list of all objects, or all after a token. They are only read while the response is sent.
fn whole_list(view: View, target: &Target, token: Option<PageToken>) -> Page {
    Page {
        revision: view.revision(),
        items: Items::unread(Remainder {
            view,
            namespace: namespace(target).map(str::to_owned),
            after: token.map(|token| (token.namespace, token.name)),
        }),
        ..Page::default()
    }
}

/// Reads the objects of a page, and the token for the next one if there are more.
fn take_page(
    view: &View,
    target: &Target,
    selection: &Selection,
    token: Option<&PageToken>,
    options: &ListOptions,
    now_ms: u64,
) -> Page {
    let mut items: Vec<Arc<Object>> = Vec::new();
    let mut page = Page { revision: view.revision(), ..Page::default() };
    if let Some((namespace, name)) = selection.single(target) {
        let found = view.find(&namespace, &name);
        items.extend(found.filter(|object| selection.matches(object)));
        page.items = items.into();
        return page;
    }
    let mut n_seen = 0u64;
    let mut n_bytes = 0;
    let mut more = false;
    let query = Query {
        after: token.map(position),
        page_size: usize::try_from(options.limit).ok().filter(|limit| *limit > 0),
        ..selection.query()
    };
    for object in view.candidates(&query) {
        if selection.matches(&object) {
            if options.is_full(items.len(), n_bytes) {
                more = true;
                break;
            }
            if options.max_bytes > 0 {
                n_bytes += converted_size(&target.kind, &object);
            }
            items.push(object);
        }
        n_seen += 1;
    }
    if more && let Some(last) = items.last() {
        // With a selector, the number of remaining objects is unknown, so it is left out as
        // upstream does.
        let everything = selection.is_everything();
        page.remaining = everything.then(|| count(view, target, token).saturating_sub(n_seen));
        let next = PageToken {
            revision: Some(page.revision),
            namespace: last.key.namespace.to_string(),
            name: last.key.name.to_string(),
            left: page.remaining,
            created_ms: Some(now_ms),
        };
        page.continue_ = next.encode(target);
    }
    page.items = items.into();
    page
}

/// The number of objects after a token. Tokens contain it, so that only the first page has to
/// count.
fn count(view: &View, target: &Target, token: Option<&PageToken>) -> u64 {
    let left = token.and_then(|token| token.left);
    left.unwrap_or_else(|| view.count(namespace(target), token.map(position)) as u64)
}

/// `None` for all namespaces, and for cluster-scoped kinds.
fn namespace(target: &Target) -> Option<&str> {
    Some(target.namespace.as_str()).filter(|namespace| !namespace.is_empty())
}

fn position(token: &PageToken) -> (&str, &str) {
    (&token.namespace, &token.name)
}
