//! The objects of a page. A list without a limit is read from its view while it is sent, so
//! that the first object is sent immediately and the list never has to fit into memory.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::vec;

use kontiki_state::{Hold, Object};

use crate::verbs::list::view::View;

/// The number of objects read from a view at once.
const BATCH: usize = 256;

/// The objects of a page, in order. `iter_lazy` reads them on demand; dereferencing to a slice
/// reads all at once.
#[derive(Debug, Clone, Default)]
pub struct Items {
    loaded: OnceLock<Vec<Arc<Object>>>,
    rest: Option<Arc<Remainder>>,
    hold: Option<Arc<Hold>>,
}

/// The objects of a view, starting after a given key.
#[derive(Debug)]
pub(crate) struct Remainder {
    pub(crate) view: View,
    pub(crate) namespace: Option<String>,
    pub(crate) after: Option<(String, String)>,
}

/// Reads the objects of a page one after another.
#[derive(Debug)]
pub struct LazyItems {
    batch: vec::IntoIter<Arc<Object>>,
    rest: Option<Arc<Remainder>>,
    last: Option<Arc<Object>>,
    _hold: Option<Arc<Hold>>,
}

impl Items {
    pub(crate) fn unread(rest: Remainder) -> Self {
        Self { loaded: OnceLock::new(), rest: Some(Arc::new(rest)), hold: None }
    }

    /// Keeps a hold for as long as the objects are being read.
    pub(crate) fn attach(&mut self, hold: Hold) {
        self.hold = Some(Arc::new(hold));
    }

    /// Iterates over the objects, reading them on demand.
    pub fn iter_lazy(&self) -> LazyItems {
        let (batch, rest) = match (self.loaded.get(), &self.rest) {
            (None, Some(rest)) => (Vec::new(), Some(Arc::clone(rest))),
            (loaded, _) => (loaded.cloned().unwrap_or_default(), None),
        };
        LazyItems { batch: batch.into_iter(), rest, last: None, _hold: self.hold.clone() }
    }
}

impl From<Vec<Arc<Object>>> for Items {
    fn from(objects: Vec<Arc<Object>>) -> Self {
        Self { loaded: objects.into(), rest: None, hold: None }
    }
}

impl IntoIterator for Items {
    type Item = Arc<Object>;
    type IntoIter = LazyItems;

    fn into_iter(self) -> LazyItems {
        self.iter_lazy()
    }
}

impl Deref for Items {
    type Target = [Arc<Object>];

    fn deref(&self) -> &[Arc<Object>] {
        self.loaded.get_or_init(|| self.iter_lazy().collect())
    }
}

impl Remainder {
    fn batch(&self, last: Option<&Object>) -> Vec<Arc<Object>> {
        let after = match last {
            Some(last) => Some((&*last.key.namespace, &*last.key.name)),
            None => (self.after.as_ref()).map(|(namespace, name)| (&**namespace, &**name)),
        };
        self.view.list(self.namespace.as_deref(), after).take(BATCH).collect()
    }
}

impl Iterator for LazyItems {
    type Item = Arc<Object>;

    fn next(&mut self) -> Option<Arc<Object>> {
        if let Some(object) = self.batch.next() {
            return Some(object);
        }
        let batch = self.rest.as_ref()?.batch(self.last.as_deref());
        self.last = batch.last().cloned();
        if batch.len() < BATCH {
            self.rest = None;
        }
        self.batch = batch.into_iter();
        self.batch.next()
    }
}
