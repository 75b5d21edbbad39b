//! Tests that queries find the same objects as a scan, and read few others.

use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::PODS;

use super::*;
use crate::{Fields, Header, Key};

const NODE_NAME: &str = "spec.nodeName";

fn put(snapshot: &mut Snapshot, namespace: &str, name: &str, node: &str, labels: &[(&str, &str)]) {
    let header = Header {
        labels: labels.iter().map(|it| (Arc::from(it.0), Arc::from(it.1))).collect(),
        fields: Fields::new(&[(NODE_NAME, node)]),
        ..Header::default()
    };
    let key = Key::new(PODS, namespace, name);
    let old = snapshot.get(&key);
    snapshot.revision += 1;
    let new = Object::new(key, snapshot.revision, 1, header, "{}".into());
    snapshot.put(&Arc::new(new), old.as_deref());
}

fn term<'a>(key: &'a str, values: &[&'a str]) -> LabelTerm<'a> {
    LabelTerm { key, values: values.to_vec() }
}

fn has_field_and_labels(query: &Query<'_>, object: &Object) -> bool {
    let header = &object.header;
    let has = |term: &LabelTerm<'_>| {
        header.label(term.key).is_some_and(|value| term.values.contains(&value))
    };
    query.field.is_none_or(|(field, value)| header.field(field) == Some(value))
        && query.labels.iter().all(has)
}

#[test]
fn queries_find_what_a_scan_finds_after_any_changes() {
    const NAMESPACES: [&str; 3] = ["a", "b", "c"];
    const VALUES: [&str; 6] = ["", "u", "v", "w", "x", "y"];
    let random = SeededRandom::new(3);
    let pick = |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
    let is_chosen = || random.below(2) == 0;
    let mut snapshot = Snapshot::default();
    for _ in 0..3000 {
        let namespace = pick(&NAMESPACES);
        let name = random.below(100).to_string();
        match snapshot.find(PODS, namespace, &name) {
            Some(old) if random.below(3) == 0 => snapshot.remove(&old),
            _ => {
                let labels = [("app", pick(&VALUES)), ("tier", pick(&VALUES))];
                let labels = &labels[..random.below(3) as usize];
                put(&mut snapshot, namespace, &name, pick(&VALUES), labels);
            }
        }
        let terms = [
            is_chosen().then(|| term("app", &[pick(&VALUES), pick(&VALUES)])),
            is_chosen().then(|| term("tier", &[pick(&VALUES)])),
        ];
        let query = Query {
            namespace: is_chosen().then(|| pick(&NAMESPACES)),
            after: is_chosen().then(|| (pick(&NAMESPACES), name.as_str())),
            field: is_chosen().then(|| (NODE_NAME, pick(&VALUES))),
            labels: terms.into_iter().flatten().collect(),
            page_size: is_chosen().then_some(5),
        };
        let matches = |object: &Arc<Object>| has_field_and_labels(&query, object);
        let scanned = Vec::from_iter(snapshot.list(PODS, query.namespace, query.after));
        let pods = snapshot.indexed(PODS);
        assert_eq!(pods.count(query.namespace, query.after), scanned.len());
        let found = Vec::from_iter(pods.candidates(&query).filter(matches));
        assert_eq!(found, Vec::from_iter(scanned.into_iter().filter(matches)), "{query:?}");
    }
    snapshot.validate().unwrap();
}

#[test]
fn narrow_queries_read_only_their_matches() {
    let mut snapshot = Snapshot::default();
    for n in 0..2000 {
        let namespace = ["even", "odd"][n % 2];
        let app = (n / 10).to_string();
        let node = (n % 100).to_string();
        put(&mut snapshot, namespace, &n.to_string(), &node, &[("app", &app), ("tier", "web")]);
    }
    let pods = snapshot.indexed(PODS);
    let by_labels = |labels| Query { labels, ..Query::default() };
    let cases = [
        (Query { field: Some((NODE_NAME, "7")), ..Query::default() }, 20),
        (by_labels(vec![term("app", &["7"])]), 10),
        (by_labels(vec![term("tier", &["web"]), term("app", &["7", "8"])]), 20),
        (Query { namespace: Some("odd"), ..by_labels(vec![term("app", &["7"])]) }, 5),
        (by_labels(vec![term("app", &["none"])]), 0),
    ];
    for (query, n_matches) in cases {
        assert_eq!(pods.candidates(&query).count(), n_matches, "{query:?}");
    }
}
