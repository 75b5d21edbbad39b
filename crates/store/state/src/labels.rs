//! The index of a resource's objects by their labels.
//!
//! The pods of one owner have equal labels. So the index has two levels, from a label to the groups
//! of objects with equal labels, and from a group to its objects, and most objects take one entry
//! however many labels they have. A group belongs to one namespace. Labels, namespaces and groups
//! are represented by hashes, so every result has to be checked against the object itself.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::{OrdMap, OrdSet};
use kontiki_base::resources::ResourceId;

use crate::tree::Tree;
use crate::{Object, Snapshot};

/// Scanning an object is about this many times cheaper than looking it up.
const SCAN_RATIO: usize = 16;
/// Up to this many matches are always looked up.
const MIN_SCAN_MATCHES: usize = 64;

/// A collision of labels or namespaces only adds candidates, so their hashes can be short. A
/// collision of groups would hide objects.
type LabelHash = u32;
type NamespaceHash = u32;
type GroupHash = u64;

/// Requires that a label has one of several values.
#[derive(Debug, Clone)]
pub struct LabelTerm<'a> {
    pub key: &'a str,
    pub values: Vec<&'a str>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LabelIndex {
    /// The label comes first, so that one range has its groups in one namespace or in all.
    groups: OrdSet<(LabelHash, NamespaceHash, GroupHash)>,
    namespaces: OrdMap<GroupHash, Arc<str>>,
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

fn label_hash(key: &str, value: &str) -> LabelHash {
    hash((key, value)) as LabelHash
}

fn namespace_hash(namespace: &str) -> NamespaceHash {
    hash(namespace) as NamespaceHash
}

/// The entries in `LabelIndex::groups` of an object's group.
fn group_entries(
    object: &Object,
    group: GroupHash,
) -> impl Iterator<Item = (LabelHash, NamespaceHash, GroupHash)> {
    let namespace = namespace_hash(&object.key.namespace);
    let labels = object.header.labels.iter();
    labels.map(move |(key, value)| (label_hash(key, value), namespace, group))
}

impl LabelTerm<'_> {
    fn hashes(&self) -> Vec<LabelHash> {
        self.values.iter().map(|value| label_hash(self.key, value)).collect()
    }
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
        if !self.namespaces.contains_key(&member.group) {
            self.namespaces.insert(member.group, Arc::clone(&object.key.namespace));
            self.groups.extend(group_entries(object, member.group));
        }
        self.members.insert(member);
    }

    pub(crate) fn remove(&mut self, object: &Object) {
        let Some(member) = Member::of(object) else {
            return;
        };
        self.members.remove(&member);
        if self.names(member.group).next().is_none() {
            self.namespaces.remove(&member.group);
            for entry in group_entries(object, member.group) {
                self.groups.remove(&entry);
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

    /// The groups that have one of these labels, in one namespace or in all.
    fn groups_with<'a>(
        &'a self,
        labels: &'a [LabelHash],
        namespace: Option<NamespaceHash>,
    ) -> impl Iterator<Item = (NamespaceHash, GroupHash)> {
        let first = namespace.unwrap_or(NamespaceHash::MIN);
        let last = namespace.unwrap_or(NamespaceHash::MAX);
        let range = move |label: &LabelHash| {
            self.groups.range((*label, first, GroupHash::MIN)..=(*label, last, GroupHash::MAX))
        };
        labels.iter().flat_map(range).map(|(_, namespace, group)| (*namespace, *group))
    }

    /// The index of the term with the fewest groups. `None` if no term has at most `max` groups.
    /// The search stops as soon as one term's groups are exhausted.
    fn rarest(
        &self,
        terms: &[Vec<LabelHash>],
        namespace: Option<NamespaceHash>,
        max: usize,
    ) -> Option<usize> {
        if terms.is_empty() {
            return None;
        }
        let mut cursors: Vec<_> = terms.iter().map(|it| self.groups_with(it, namespace)).collect();
        (0..=max).find_map(|_| cursors.iter_mut().position(|it| it.next().is_none()))
    }

    /// The sorted namespaces and names of the objects that may satisfy all terms. `None` if there
    /// are no terms, or more than `max` objects or groups would have to be read.
    fn find(
        &self,
        namespace: Option<&str>,
        terms: &[LabelTerm<'_>],
        max: usize,
    ) -> Option<Vec<(&str, &str)>> {
        let terms: Vec<Vec<LabelHash>> = terms.iter().map(LabelTerm::hashes).collect();
        let hashed_namespace = namespace.map(namespace_hash);
        let rarest = &terms[self.rarest(&terms, hashed_namespace, max)?];
        let satisfies_all = |(namespace, group): &(NamespaceHash, GroupHash)| {
            let has = |label: &LabelHash| self.groups.contains(&(*label, *namespace, *group));
            terms.iter().filter(|term| *term != rarest).all(|term| term.iter().any(has))
        };
        let mut paths: Vec<(&str, &str)> = self
            .groups_with(rarest, hashed_namespace)
            .filter(satisfies_all)
            .filter_map(|(_, group)| Some((&**self.namespaces.get(&group)?, group)))
            .filter(|(found, _)| namespace.is_none_or(|requested| requested == *found))
            .flat_map(|(namespace, group)| self.names(group).map(move |name| (namespace, name)))
            .take(max + 1)
            .collect();
        if paths.len() > max {
            return None;
        }
        paths.sort_unstable();
        // Two values of a term may have the same hash.
        paths.dedup();
        Some(paths)
    }
}

impl Tree {
    /// The sorted namespaces and names of the objects that may satisfy all terms. `None` if a scan
    /// is cheaper.
    pub(crate) fn find_by_labels(
        &self,
        namespace: Option<&str>,
        terms: &[LabelTerm<'_>],
        page_size: Option<usize>,
    ) -> Option<Vec<(&str, &str)>> {
        let mut max = self.objects.len() / SCAN_RATIO;
        if let Some(page_size) = page_size {
            // The index sorts all matches for each page, whereas a scan fills its page the sooner,
            // the more objects match. Both cost the same at this number of matches.
            max = max.min(max.saturating_mul(page_size).isqrt());
        }
        // Each group is tested against every value, so a selector with many values would otherwise
        // cost far more than a scan.
        let n_values: usize = terms.iter().map(|term| term.values.len()).sum();
        max /= n_values.div_ceil(SCAN_RATIO).max(1);
        self.labels.find(namespace, terms, max.max(MIN_SCAN_MATCHES))
    }
}

impl Snapshot {
    /// The objects of a namespace that have all of these labels, sorted by name.
    pub fn by_labels<'a>(
        &self,
        resource: &ResourceId,
        namespace: &str,
        labels: &[(&'a str, &'a str)],
    ) -> Vec<Arc<Object>> {
        let Some(tree) = self.tree(resource) else {
            return Vec::new();
        };
        let has_labels = |object: &Arc<Object>| {
            let mut labels = labels.iter();
            labels.all(|(key, value)| object.header.label(key) == Some(*value))
        };
        let term = |(key, value): &(&'a str, &'a str)| LabelTerm { key, values: vec![*value] };
        let terms: Vec<LabelTerm<'_>> = labels.iter().map(term).collect();
        let Some(paths) = tree.find_by_labels(Some(namespace), &terms, None) else {
            let all = self.list(resource, Some(namespace), None);
            return all.filter(has_labels).collect();
        };
        let found = paths.into_iter().filter_map(|(namespace, name)| tree.get(namespace, name));
        found.filter(has_labels).collect()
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
        let terms = labels.map(|(key, value)| LabelTerm { key, values: vec![value] });
        let hashes = terms.each_ref().map(LabelTerm::hashes);
        assert_eq!(index.rarest(&hashes, None, 10), Some(1));
        assert_eq!(index.find(Some("default"), &terms, 10).unwrap().len(), 10);
        assert_eq!(index.find(Some("default"), &terms, 9), None);
    }
}
