//! The stored form of built-in kinds.

use kontiki_scheme::stored::*;
use serde_json::json;

use crate::built_in::by_resource;

#[test]
fn bytes_are_canonical() {
    let one = json!({"kind": "A", "metadata": {"resourceVersion": "9", "name": "x"}});
    let two = json!({"metadata": {"name": "x"}, "kind": "A"});
    assert_eq!(canonical(one), canonical(two.clone()));
    assert_eq!(
        &canonical(two)[..],
        br#"{"kind":"A","metadata":{"name":"x"}}"#
    );
}

#[test]
fn headers_carry_what_is_indexed() {
    let secret = json!({"type": "Opaque", "metadata": {"uid": "u", "deletionTimestamp": "t",
            "labels": {"b": "2", "a": "1"}, "ownerReferences": [{"uid": "o"}]}});
    let header = header_of(by_resource("secrets").unwrap(), &secret);
    assert_eq!(
        header,
        HeaderParts {
            uid: "u".into(),
            labels: vec![("a".into(), "1".into()), ("b".into(), "2".into())],
            fields: vec![("type".into(), "Opaque".into())],
            owners: vec!["o".into()],
            deleting: true,
        }
    );
}
