//! The objects of a page. A list without a limit is read from its snapshot while it is sent, so that the first object is sent
//! immediately and the list never has to fit into memory.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::vec;

use kontiki_state::Object;

use crate::history::View;

/// Objects read from a snapshot at once.
const BATCH: usize = 256;

/// The objects of a page, in order. `walk` reads them one after another; used as a slice, all are read at once.
#[derive(Debug, Clone, Default)]
pub struct Items {
    taken: OnceLock<Vec<Arc<Object>>>,
    rest: Option<Arc<Rest>>,
}

/// All that a view has of a resource after a place.
#[derive(Debug)]
pub(crate) struct Rest {
    pub(crate) view: View,
    pub(crate) resource: Arc<str>,
    pub(crate) namespace: Option<String>,
    pub(crate) after: Option<(String, String)>,
}

/// Reads the objects of a page one after another.
#[derive(Debug)]
pub struct Walk {
    batch: vec::IntoIter<Arc<Object>>,
    rest: Option<Arc<Rest>>,
    last: Option<Arc<Object>>,
}

impl Items {
    pub(crate) fn unread(rest: Rest) -> Self {
        Self {
            taken: OnceLock::new(),
            rest: Some(Arc::new(rest)),
        }
    }

    /// The objects, read as they are asked for.
    pub fn walk(&self) -> Walk {
        let (batch, rest) = match (self.taken.get(), &self.rest) {
            (None, Some(rest)) => (Vec::new(), Some(Arc::clone(rest))),
            (taken, _) => (taken.cloned().unwrap_or_default(), None),
        };
        Walk {
            batch: batch.into_iter(),
            rest,
            last: None,
        }
    }
}

impl From<Vec<Arc<Object>>> for Items {
    fn from(objects: Vec<Arc<Object>>) -> Self {
        Self {
            taken: objects.into(),
            rest: None,
        }
    }
}

impl IntoIterator for Items {
    type Item = Arc<Object>;
    type IntoIter = Walk;

    fn into_iter(self) -> Walk {
        self.walk()
    }
}

impl Deref for Items {
    type Target = [Arc<Object>];

    fn deref(&self) -> &[Arc<Object>] {
        self.taken.get_or_init(|| self.walk().collect())
    }
}

impl Rest {
    fn batch(&self, last: Option<&Object>) -> Vec<Arc<Object>> {
        let after = match last {
            Some(last) => Some((&*last.key.namespace, &*last.key.name)),
            None => (self.after.as_ref()).map(|(namespace, name)| (&**namespace, &**name)),
        };
        let rest = self
            .view
            .list(&self.resource, self.namespace.as_deref(), after);
        rest.take(BATCH).collect()
    }
}

impl Iterator for Walk {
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
