//! The requests that aggregated API servers receive.

use std::collections::BTreeMap;

use super::*;

#[test]
fn identity_headers_are_replaced_with_the_authenticated_user() {
    let request = Request::builder()
        .uri("/apis/m.io/v1/nodes?limit=1")
        .header("authorization", "Bearer secret")
        .header("x-remote-user", "admin")
        .header("impersonate-user", "admin")
        .header("connection", "keep-alive")
        .header("accept", "application/json")
        .body(axum::body::Body::empty())
        .unwrap();
    let user = User {
        name: "jane".into(),
        uid: "u".into(),
        groups: vec!["a".into(), "b".into()],
        extra: BTreeMap::from([("example.com/key".to_owned(), vec!["v".to_owned()])]),
    };
    let outgoing = upstream_request(request, &user);
    assert_eq!(outgoing.uri().path(), "/apis/m.io/v1/nodes");
    assert_eq!(outgoing.uri().query(), Some("limit=1"));
    let mut headers: Vec<(String, String)> = outgoing
        .headers()
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
        .collect();
    headers.sort();
    let expected = [
        ("accept", "application/json"),
        ("x-remote-extra-example.com%2fkey", "v"),
        ("x-remote-group", "a"),
        ("x-remote-group", "b"),
        ("x-remote-uid", "u"),
        ("x-remote-user", "jane"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(headers, expected);
}
