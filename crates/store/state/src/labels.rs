//! The index of a resource's objects by their labels.
//!
//! The pods of one owner have equal labels. So the index has two levels, from a label to the groups
//! of objects with equal labels, and from a group to its objects, and most objects take one entry
//! however many labels they have. Labels and groups are represented by 64-bit hashes that include
//! the namespace. Every result is checked against the object itself.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::OrdSet;
use kontiki_base::resources::ResourceId;

use crate::{Object, Snapshot};

/// Scanning an object is much cheaper than looking it up. So the namespace is scanned instead if
/// the matches exceed both `1 / SCAN_RATIO` of the resource's objects and `MIN_SCAN_MATCHES`.
const SCAN_RATIO: usize = 16;
const MIN_SCAN_MATCHES: usize = 64;

type LabelHash = u64;
type GroupHash = u64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LabelIndex {
    groups: OrdSet<(LabelHash, GroupHash)>,
    /// The names of each group's objects. Objects without labels are left out.
    members: OrdSet<Member>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    group: GroupHash,
    name: Arc<str>,
}

/// Sorts before every member of its group.
struct GroupStart(GroupHash);

impl Equivalent<Member> for GroupStart {
    fn equivalent(&self, _: &Member) -> bool {
        false
    }
}

impl Comparable<Member> for GroupStart {
    fn compare(&self, member: &Member) -> std::cmp::Ordering {
        self.0.cmp(&member.group).then(std::cmp::Ordering::Less)
    }
}

impl Member {
    fn of(object: &Object) -> Option<Self> {
        let labels = &object.header.labels;
        (!labels.is_empty()).then(|| Self {
            group: hash((&object.key.namespace, labels)),
            name: Arc::clone(&object.key.name),
        })
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn label_hash(namespace: &str, key: &str, value: &str) -> LabelHash {
    hash((namespace, key, value))
}

fn label_hashes(object: &Object) -> impl Iterator<Item = LabelHash> {
    let labels = object.header.labels.iter();
    labels.map(|(key, value)| label_hash(&object.key.namespace, key, value))
}

impl LabelIndex {
    /// Indexes an object that replaces `previous`.
    pub(crate) fn put(&mut self, object: &Object, previous: Option<&Object>) {
        match previous {
            Some(previous) if previous.header.labels == object.header.labels => return,
            Some(previous) => self.remove(previous),
            None => {}
        }
        let Some(member) = Member::of(object) else {
            return;
        };
        // A group has entries for all of its labels or for none. A lookup, unlike a range of
        // members, does not allocate.
        let mut entries = label_hashes(object).map(|label| (label, member.group)).peekable();
        if entries.peek().is_some_and(|first| !self.groups.contains(first)) {
            self.groups.extend(entries);
        }
        self.members.insert(member);
    }

    pub(crate) fn remove(&mut self, object: &Object) {
        let Some(member) = Member::of(object) else {
            return;
        };
        self.members.remove(&member);
        if self.names(member.group).next().is_none() {
            for label in label_hashes(object) {
                self.groups.remove(&(label, member.group));
            }
        }
    }

    /// Whether the index contains exactly those of the objects that have labels.
    pub(crate) fn covers(&self, objects: impl Iterator<Item = Arc<Object>>) -> bool {
        let members: Vec<Member> = objects.filter_map(|object| Member::of(&object)).collect();
        members.len() == self.members.len() && members.iter().all(|it| self.members.contains(it))
    }

    fn names(&self, group: GroupHash) -> impl Iterator<Item = &str> {
        self.members
            .range(GroupStart(group)..)
            .take_while(move |member| member.group == group)
            .map(|member| &*member.name)
    }

    fn groups_with(&self, label: LabelHash) -> impl Iterator<Item = GroupHash> {
        self.groups
            .range((label, GroupHash::MIN)..=(label, GroupHash::MAX))
            .map(|(_, group)| *group)
    }

    /// The label with the fewest groups, or `None` if there are no labels. The search stops as soon
    /// as one label's groups are exhausted.
    fn rarest(&self, labels: &[LabelHash]) -> Option<LabelHash> {
        if labels.len() <= 1 {
            return labels.first().copied();
        }
        let mut cursors: Vec<_> = labels.iter().map(|it| self.groups_with(*it)).collect();
        loop {
            if let Some(idx) = cursors.iter_mut().position(|it| it.next().is_none()) {
                return Some(labels[idx]);
            }
        }
    }

    /// The sorted names of the objects that have all labels. `None` if there are no labels, or more
    /// than `max` names.
    fn find(&self, namespace: &str, labels: &[(&str, &str)], max: usize) -> Option<Vec<&str>> {
        let labels: Vec<LabelHash> =
            labels.iter().map(|(key, value)| label_hash(namespace, key, value)).collect();
        let has_all = |group: &GroupHash| {
            let mut labels = labels.iter();
            labels.all(|label| self.groups.contains(&(*label, *group)))
        };
        let mut names: Vec<&str> = self
            .groups_with(self.rarest(&labels)?)
            .filter(has_all)
            .flat_map(|group| self.names(group))
            .take(max + 1)
            .collect();
        if names.len() > max {
            return None;
        }
        names.sort_unstable();
        Some(names)
    }
}

impl Snapshot {
    /// The objects of a namespace that have all of these labels, sorted by name.
    pub fn by_labels(
        &self,
        resource: &ResourceId,
        namespace: &str,
        labels: &[(&str, &str)],
    ) -> Vec<Arc<Object>> {
        let Some(tree) = self.tree(resource) else {
            return Vec::new();
        };
        let has_labels = |object: &Arc<Object>| {
            let mut labels = labels.iter();
            labels.all(|(key, value)| object.header.label(key) == Some(*value))
        };
        let max = (tree.objects.len() / SCAN_RATIO).max(MIN_SCAN_MATCHES);
        let Some(names) = tree.labels.find(namespace, labels, max) else {
            let all = self.list(resource, Some(namespace), None);
            return all.filter(has_labels).collect();
        };
        names.into_iter().filter_map(|name| tree.get(namespace, name)).filter(has_labels).collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::{Random as _, SeededRandom};
    use kontiki_base::resources::PODS;

    use super::*;
    use crate::{Header, Key};

    fn pod(namespace: &str, name: &str, labels: &[(&str, &str)]) -> Arc<Object> {
        let labels = labels.iter().map(|it| (Arc::from(it.0), Arc::from(it.1)));
        let header = Header { labels: labels.collect(), ..Header::default() };
        let key = Key::new(PODS, namespace, name);
        Arc::new(Object::new(key, 0, 0, header, "{}".into()))
    }

    fn random_labels(random: &SeededRandom) -> Vec<(&'static str, &'static str)> {
        let value = || ["x", "y"].get(random.below(3) as usize).copied();
        let labels = ["a", "b", "c"].map(|key| Some((key, value()?)));
        labels.into_iter().flatten().collect()
    }

    #[test]
    fn lookups_match_a_scan_after_any_changes() {
        let random = SeededRandom::new(2);
        let mut snapshot = Snapshot::default();
        for _ in 0..3000 {
            let namespace = ["one", "two"][random.below(2) as usize];
            let name = random.below(300).to_string();
            match snapshot.find(PODS, namespace, &name) {
                Some(old) if random.below(3) == 0 => snapshot.remove(&old),
                old => {
                    let new = pod(namespace, &name, &random_labels(&random));
                    snapshot.put(&new, old.as_deref());
                }
            }
            let labels = random_labels(&random);
            let scanned: Vec<_> = snapshot
                .list(PODS, Some(namespace), None)
                .filter(|pod| labels.iter().all(|it| pod.header.label(it.0) == Some(it.1)))
                .collect();
            assert_eq!(snapshot.by_labels(PODS, namespace, &labels), scanned);
        }
        snapshot.validate().unwrap();
        let all: Vec<_> = snapshot.objects().cloned().collect();
        all.iter().for_each(|pod| snapshot.remove(pod));
        assert_eq!(snapshot.tree(PODS).unwrap().labels, LabelIndex::default());
    }

    #[test]
    fn objects_with_equal_labels_take_one_entry_each() {
        let mut index = LabelIndex::default();
        for n in 0..100 {
            let app = (n % 10).to_string();
            let labels = [("app", &*app), ("tier", "web")];
            index.put(&pod("default", &n.to_string(), &labels), None);
        }
        assert_eq!((index.members.len(), index.groups.len()), (100, 20));
        let labels = [("tier", "web"), ("app", "3")];
        let hashes = labels.map(|(key, value)| label_hash("default", key, value));
        assert_eq!(index.rarest(&hashes), Some(hashes[1]));
        assert_eq!(index.find("default", &labels, 10).unwrap().len(), 10);
        assert_eq!(index.find("default", &labels, 9), None);
    }
}
