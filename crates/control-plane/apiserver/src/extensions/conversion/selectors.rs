//! Lists and watches of versions that a webhook converts. Their selectors apply to the converted
//! labels and fields, so all objects of the collection have to be converted first, a bounded number
//! at a time.

use std::sync::Arc;

use futures::StreamExt as _;
use kontiki_base::limits::CONVERTED_OBJECTS;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::Object;
use tokio::time::Instant;

use crate::request::selection::Selection;
use crate::request::{ListOptions, Page, Target, WatchEvent};
use crate::server::ApiServer;
use crate::verbs::list::page_token::PageToken;
use crate::verbs::list::view::View;
use crate::verbs::watch::{BOOKMARK_INTERVAL, StartedWatch, WatchStream};
use crate::watch::feed::{Start, chunk_by_size};

impl ApiServer {
    /// A page of the objects that match `selection` after conversion.
    pub(crate) async fn list_converted(
        &self,
        view: &View,
        target: &Target,
        selection: &Selection,
        token: Option<&PageToken>,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        let namespace = (!target.namespace.is_empty()).then_some(target.namespace.as_str());
        let single = selection.single(target);
        let mut last = token.map(|token| (token.namespace.clone(), token.name.clone()));
        let mut items: Vec<Arc<Object>> = Vec::new();
        let mut n_bytes = 0;
        let mut more = false;
        loop {
            let objects: Vec<Arc<Object>> = if let Some((namespace, name)) = &single {
                view.find(namespace, name).into_iter().collect()
            } else {
                let after = last.as_ref().map(|(permit, name)| (&**permit, &**name));
                view.list(namespace, after).take(CONVERTED_OBJECTS).collect()
            };
            let is_last = single.is_some() || objects.len() < CONVERTED_OBJECTS;
            last = objects.last().map(|object| key_parts(object));
            let converted = self.to_version_all(&target.kind, objects).await?;
            for object in converted.into_iter().filter(|object| selection.matches(object)) {
                more = options.is_full(items.len(), n_bytes);
                if more {
                    break;
                }
                n_bytes += object.size_bytes();
                items.push(object);
            }
            if !is_last && !more {
                continue;
            }
            let revision = view.revision();
            let continue_after = if more { items.last() } else { None };
            let next = continue_after.map(|last| {
                let (namespace, name) = key_parts(last);
                let revision = Some(revision);
                let left = None;
                let token = PageToken {
                    revision,
                    namespace,
                    name,
                    left,
                    created_ms: Some(self.now_unix_ms()),
                };
                token.encode(target)
            });
            return Ok(Page {
                items: items.into(),
                revision,
                continue_: next.unwrap_or_default(),
                ..Page::default()
            });
        }
    }

    /// The events of a watch. The previous state of each object is converted too, to know whether
    /// it matched.
    pub(crate) fn converted_events(&self, kind: &Kind, started: StartedWatch) -> WatchStream {
        let server = self.clone();
        let kind = kind.clone();
        let StartedWatch { permit, reader, cursor, hold, plan } = started;
        let end = tokio::time::sleep(plan.timeout);
        let events = async_stream::try_stream! {
            let _permit = permit;
            if let Some(objects) = plan.initial {
                let all: Vec<Arc<Object>> = reader.candidates(&objects).collect();
                for chunk in chunk_by_size(all, |object| object.size_bytes()) {
                    for object in server.convert_feed_objects(&kind, chunk).await? {
                        if reader.selects(&object) {
                            METRICS.watch_events_total.inc();
                            yield WatchEvent::Added(object);
                        }
                    }
                }
            }
            if plan.marks_initial_end {
                yield WatchEvent::Bookmark { revision: cursor, initial_end: true };
            }
            if !plan.follows {
                return;
            }
            let mut feed = server.feed(&kind, Start::After(cursor)).await?;
            // The feed has its own hold.
            drop(hold);
            let mut last_bookmark = Instant::now();
            let mut marked = cursor;
            while let Some(chunk) = feed.chunks.next().await {
                let chunk = chunk?;
                for event in chunk.events.iter().filter_map(|event| reader.translate(event)) {
                    METRICS.watch_events_total.inc();
                    yield event;
                }
                if plan.bookmarks && (last_bookmark.elapsed() >= BOOKMARK_INTERVAL || reader.is_far_behind(marked)) {
                    (last_bookmark, marked) = (Instant::now(), chunk.revision);
                    yield WatchEvent::Bookmark { revision: chunk.revision, initial_end: false };
                }
            }
        };
        Box::pin(events.take_until(end))
    }
}

fn key_parts(object: &Object) -> (String, String) {
    let key = &object.key;
    (key.namespace.to_string(), key.name.to_string())
}
