//! What the manager looks at: the keys that changes concern, those that come back, and everything when it starts.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_controllers::{CONTROLLERS, View, WorkKey, concerns_alike};
use kontiki_state::{Object, Snapshot};

/// A controller and one of its keys.
pub type Job = (usize, WorkKey);

/// What was seen, and what comes back.
#[derive(Default)]
pub struct News {
    /// None before the first look.
    seen: Option<Snapshot>,
    due: BTreeMap<Job, u64>,
}

impl News {
    /// Has a key looked at again at a time.
    pub fn come_back(&mut self, job: Job, at_ms: u64) {
        let due = self.due.entry(job).or_insert(at_ms);
        *due = at_ms.min(*due);
    }

    /// When the next key comes back.
    pub fn next_ms(&self) -> Option<u64> {
        self.due.values().min().copied()
    }

    /// What there is to look at now.
    pub fn take(&mut self, view: &View<'_>) -> BTreeSet<Job> {
        let mut jobs = BTreeSet::new();
        let now = view.snapshot;
        match self.seen.replace(now.clone()) {
            None => jobs = all(view),
            Some(before) => {
                let changed = now.objects();
                for object in changed.filter(|it| it.revision > before.revision()) {
                    jobs.extend(concerned(view, object));
                    let old = before.get(&object.key);
                    let old = old.filter(|old| !concerns_alike(old, object));
                    jobs.extend(old.iter().flat_map(|old| concerned(view, old)));
                }
                let gone = before.objects().filter(|it| now.get(&it.key).is_none());
                jobs.extend(gone.flat_map(|object| concerned(view, object)));
            }
        }
        let is_due = |_: &Job, at: &mut u64| *at <= view.now_ms;
        jobs.extend(self.due.extract_if(.., is_due).map(|(job, _)| job));
        jobs
    }
}

/// All keys that there are.
pub fn all(view: &View<'_>) -> BTreeSet<Job> {
    let controllers = CONTROLLERS.iter().enumerate();
    let initial =
        controllers.flat_map(|(idx, it)| it.initial().into_iter().map(move |key| (idx, key)));
    let mut jobs: BTreeSet<Job> = initial.collect();
    let objects = view.snapshot.objects();
    objects.for_each(|object| jobs.extend(concerned(view, object)));
    jobs
}

fn concerned(view: &View<'_>, object: &Object) -> Vec<Job> {
    let mut jobs = Vec::new();
    for (idx, controller) in CONTROLLERS.iter().enumerate() {
        for watch in controller.watches() {
            if watch.resource.is_empty() || watch.resource == &*object.key.resource {
                jobs.extend((watch.map)(view, object).into_iter().map(|key| (idx, key)));
            }
        }
    }
    jobs
}
