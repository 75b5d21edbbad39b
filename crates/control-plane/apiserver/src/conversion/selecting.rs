//! Lists and watches of versions that a webhook converts. Their selectors apply to the converted labels and fields, so all
//! objects of the collection have to be converted first, a bounded number at a time.

use std::sync::Arc;

use futures::StreamExt as _;
use kontiki_base::limits::CONVERTED_OBJECTS;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::Object;
use tokio::time::Instant;

use crate::feed::{Start, pieces_of};
use crate::history::View;
use crate::options::{ListOptions, Page, Target, WatchEvent};
use crate::page_token::PageToken;
use crate::selection::Selection;
use crate::server::ApiServer;
use crate::verbs::watch::{BOOKMARK_EVERY, Begun, WatchStream};

impl ApiServer {
    /// A page of what is selected.
    pub(crate) async fn take_converted(
        &self,
        view: &View,
        target: &Target,
        selection: &Selection,
        token: Option<&PageToken>,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        let resource = target.kind.resource();
        let namespace = (!target.namespace.is_empty()).then_some(target.namespace.as_str());
        let single = selection.single(target);
        let mut last = token.map(|token| (token.namespace.clone(), token.name.clone()));
        let mut items: Vec<Arc<Object>> = Vec::new();
        let (mut n_bytes, mut more) = (0, false);
        loop {
            let objects: Vec<Arc<Object>> = if let Some((namespace, name)) = &single {
                view.find(resource, namespace, name).into_iter().collect()
            } else {
                let after = last.as_ref().map(|(place, name)| (&**place, &**name));
                let left = view.list(resource, namespace, after);
                left.take(CONVERTED_OBJECTS).collect()
            };
            let is_last = single.is_some() || objects.len() < CONVERTED_OBJECTS;
            last = objects.last().map(|object| place_of(object));
            let shown = self.shown_all(&target.kind, objects).await?;
            for object in shown.into_iter().filter(|it| selection.matches(it)) {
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
            let next = items.last().filter(|_| more).map(|last| {
                let (namespace, name) = place_of(last);
                let (revision, left) = (Some(revision), None);
                let token = PageToken {
                    revision,
                    namespace,
                    name,
                    left,
                    made_ms: Some(self.now_unix_ms()),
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

    /// The events of a watch. Each object comes with what it was before, so that it is known whether it was selected.
    pub(crate) fn converted_events(&self, kind: &Kind, begun: Begun) -> WatchStream {
        let (server, kind) = (self.clone(), kind.clone());
        let Begun {
            place,
            follow,
            cursor,
            plan,
        } = begun;
        let end = tokio::time::sleep(plan.timeout);
        let events = async_stream::try_stream! {
            let _place = place;
            if let Some(snapshot) = plan.initial {
                let all: Vec<Arc<Object>> = follow.candidates(&snapshot).collect();
                for piece in pieces_of(all, |object| object.size_bytes()) {
                    for object in server.fed_objects(&kind, piece).await? {
                        if follow.selects(&object) {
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
            let mut marked = Instant::now();
            while let Some(piece) = feed.pieces.next().await {
                let piece = piece?;
                for event in piece.events.iter().filter_map(|event| follow.translate(event)) {
                    METRICS.watch_events_total.inc();
                    yield event;
                }
                if plan.bookmarks && marked.elapsed() >= BOOKMARK_EVERY {
                    marked = Instant::now();
                    yield WatchEvent::Bookmark { revision: piece.revision, initial_end: false };
                }
            }
        };
        Box::pin(events.take_until(end))
    }
}

fn place_of(object: &Object) -> (String, String) {
    let key = &object.key;
    (key.namespace.to_string(), key.name.to_string())
}
