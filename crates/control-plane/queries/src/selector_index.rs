//! Uses indexes to match selectors and labels: finds the objects that a selector selects, and the
//! selectors that select an object.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_apimachinery::selector::{LabelSelector, Operator, Requirement};
use kontiki_base::resources::ResourceId;
use kontiki_state::{Object, Snapshot};

/// The objects of a namespace that a selector selects, sorted by name. The namespace is only
/// scanned if the selector requires no particular label.
pub fn select(
    snapshot: &Snapshot,
    resource: &ResourceId,
    namespace: &str,
    selector: &LabelSelector,
) -> Vec<Arc<Object>> {
    let labels: Vec<(&str, &str)> = required_labels(selector).collect();
    let mut objects = snapshot.by_labels(resource, namespace, &labels);
    objects.retain(|object| selector.matches(&object.header.labels));
    objects
}

/// The labels that every selected object has.
fn required_labels(selector: &LabelSelector) -> impl Iterator<Item = (&str, &str)> {
    let is_equality = |it: &&Requirement| it.operator == Operator::In && it.values.len() == 1;
    let equalities = selector.requirements.iter().filter(is_equality);
    equalities.filter_map(|it| Some((it.key.as_str(), it.values.first()?.as_str())))
}

/// Named selectors in namespaces. Each selector is indexed by one label that it requires, so an
/// object is only tested against the selectors in the buckets of its own labels.
#[derive(Debug, Default)]
pub struct SelectorIndex {
    /// The selectors by name, for each bucket.
    buckets: BTreeMap<Bucket, BTreeMap<Arc<str>, LabelSelector>>,
    /// The bucket of each namespace and name.
    bucket_by_name: BTreeMap<(Arc<str>, Arc<str>), Bucket>,
}

/// A namespace, and the key and value of a label. Selectors that require no particular label have
/// `None` as their label.
type Bucket = (Arc<str>, Option<(Arc<str>, Arc<str>)>);

impl SelectorIndex {
    /// Adds a selector, or replaces the one of that name.
    pub fn insert(&mut self, namespace: &Arc<str>, name: &Arc<str>, selector: LabelSelector) {
        self.remove(namespace, name);
        // Selectors often share a label, such as the name of their chart. Choosing the emptiest
        // bucket avoids such a label.
        let bucket: Bucket = required_labels(&selector)
            .map(|(key, value)| (Arc::clone(namespace), Some((key.into(), value.into()))))
            .min_by_key(|bucket: &Bucket| self.buckets.get(bucket).map_or(0, BTreeMap::len))
            .unwrap_or_else(|| (Arc::clone(namespace), None));
        self.buckets.entry(bucket.clone()).or_default().insert(Arc::clone(name), selector);
        self.bucket_by_name.insert((Arc::clone(namespace), Arc::clone(name)), bucket);
    }

    pub fn remove(&mut self, namespace: &Arc<str>, name: &Arc<str>) {
        let path = (Arc::clone(namespace), Arc::clone(name));
        if let Some(bucket) = self.bucket_by_name.remove(&path)
            && let Some(selectors) = self.buckets.get_mut(&bucket)
        {
            selectors.remove(name);
            if selectors.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
    }

    /// The names of the namespace's selectors that match these labels.
    pub fn matching(&self, namespace: &Arc<str>, labels: &[(Arc<str>, Arc<str>)]) -> Vec<Arc<str>> {
        if self.buckets.is_empty() {
            return Vec::new();
        }
        self.candidates(namespace, labels)
            .filter(|(_, selector)| selector.matches(labels))
            .map(|(name, _)| Arc::clone(name))
            .collect()
    }

    fn candidates<'a>(
        &'a self,
        namespace: &'a Arc<str>,
        labels: &'a [(Arc<str>, Arc<str>)],
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a LabelSelector)> {
        let labels = labels.iter().cloned().map(Some).chain([None]);
        labels.filter_map(move |label| self.buckets.get(&(Arc::clone(namespace), label))).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Vec<(Arc<str>, Arc<str>)> {
        pairs.iter().map(|it| (it.0.into(), it.1.into())).collect()
    }

    fn insert(index: &mut SelectorIndex, namespace: &str, name: &str, selector: &str) {
        let selector = LabelSelector::parse(selector).unwrap();
        index.insert(&namespace.into(), &name.into(), selector);
    }

    #[test]
    fn matching_selectors_are_found_until_they_are_replaced_or_removed() {
        let mut index = SelectorIndex::default();
        let selectors = [
            ("all", ""),
            ("both", "app=web,tier=front"),
            ("listed", "app in (db,web)"),
            ("negated", "app!=web"),
            ("other", "app=web,tier=back"),
        ];
        for (name, selector) in selectors {
            insert(&mut index, "default", name, selector);
        }
        insert(&mut index, "elsewhere", "foreign", "app=web");
        let matching = |index: &SelectorIndex| {
            let pod = labels(&[("app", "web"), ("tier", "front")]);
            let mut names = index.matching(&"default".into(), &pod);
            names.sort();
            names.join(" ")
        };
        assert_eq!(matching(&index), "all both listed");
        insert(&mut index, "default", "both", "app=db");
        assert_eq!(matching(&index), "all listed");
        for (name, _) in selectors {
            index.remove(&"default".into(), &name.into());
        }
        assert_eq!((index.buckets.len(), index.bucket_by_name.len()), (1, 1));
    }

    #[test]
    fn shared_label_does_not_make_all_selectors_candidates() {
        let mut index = SelectorIndex::default();
        for n in 0..1000 {
            let selector = format!("chart=shop,instance={n}");
            insert(&mut index, "default", &n.to_string(), &selector);
        }
        let pod = labels(&[("chart", "shop"), ("instance", "7")]);
        assert_eq!(index.candidates(&"default".into(), &pod).count(), 2);
    }
}
