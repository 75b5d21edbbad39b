//! Checks what the page sends: queries, names, and pasted manifests. Manifests are only ever text:
//! no tag, variable or reference in them is resolved.

use anyhow::{Context as _, Result, bail, ensure};
use axum::extract::{Query, Request};
use http::Method;
use kontiki_base::status::{Reason, Status};
use kontiki_client::error::with_reason;
use kontiki_client::json::text;
use kontiki_client::manifests::Manifests;
use kontiki_client::objects::ObjectClient;
use kontiki_yaml::Limits;
use serde::de::DeserializeOwned;

use crate::respond::require_method;

const MAX_TEXT_BYTES: usize = 1 << 20;
/// The maximum number of pasted objects. Planning takes a few requests for each.
const MAX_OBJECTS: usize = 200;
/// Above the longest name that the API accepts for most kinds.
const MAX_NAME_BYTES: usize = 1024;

pub fn read_query<T: DeserializeOwned>(request: &Request) -> Result<T, Status> {
    require_method(request, &Method::GET)?;
    let query = Query::try_from_uri(request.uri());
    let Query(query) = query.map_err(|error| Status::bad_request(error.body_text()))?;
    Ok(query)
}

/// Names become part of URLs, where they must not select another path or add a parameter.
pub fn check_name(what: &str, name: &str) -> Result<()> {
    ensure!(!name.is_empty(), "the {what} is missing");
    if name.len() > MAX_NAME_BYTES {
        bail!("the {what} is longer than {MAX_NAME_BYTES} bytes");
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:@~".contains(c);
    if !name.chars().all(is_plain) || matches!(name, "." | "..") {
        bail!("invalid {what} {name:?}: only letters, digits and - . _ : @ ~ are supported here");
    }
    Ok(())
}

/// The requested namespace, or else the viewer's default one.
pub fn namespace(client: &ObjectClient, requested: Option<String>) -> Result<String> {
    let requested = requested.filter(|it| !it.is_empty());
    let namespace = requested.unwrap_or_else(|| client.namespace.clone());
    check_name("namespace", &namespace)?;
    Ok(namespace)
}

/// The objects in pasted YAML or JSON.
pub fn parse_manifests(pasted: &str) -> Result<Manifests> {
    let too_large = |limit: String| {
        let message = format!(
            "the text has more than {limit}. Use `kontiki plan` and `kontiki apply` instead."
        );
        with_reason(Reason::RequestEntityTooLarge, message)
    };
    if pasted.len() > MAX_TEXT_BYTES {
        return Err(too_large(format!("{} MiB", MAX_TEXT_BYTES >> 20)));
    }
    let mut manifests = Manifests::default();
    manifests.parse(pasted.as_bytes(), "the text", Limits::REQUEST)?;
    let objects = &manifests.objects;
    ensure!(!objects.is_empty(), "the text contains no objects");
    if objects.len() > MAX_OBJECTS {
        return Err(too_large(format!("{MAX_OBJECTS} objects")));
    }
    for (object, number) in objects.iter().zip(1..) {
        let metadata = &object["metadata"];
        let position = || format!("object {number}");
        check_name("name", text(&metadata["name"])).with_context(position)?;
        if !metadata["namespace"].is_null() {
            check_name("namespace", text(&metadata["namespace"])).with_context(position)?;
        }
    }
    Ok(manifests)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";

    #[test]
    fn text_as_editors_save_it_is_accepted() {
        let pasted =
            format!("\u{feff}---\n{HEAD}---\n# nothing\n---\n{HEAD}").replace('\n', "\r\n");
        assert_eq!(parse_manifests(&pasted).unwrap().objects.len(), 2);
    }

    #[test]
    fn pasted_text_reads_neither_files_nor_variables() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let variable = parse_manifests(&format!("{HEAD}data:\n  a: ${{PATH}}\n")).unwrap();
        assert_eq!(variable.objects[0]["data"]["a"], "${PATH}");
        let included = parse_manifests(&format!("{HEAD}data:\n  a: !include {file}\n"));
        assert!(!format!("{included:?}").contains("[package]"));
        let compose = format!("services:\n  web:\n    env_file: {file}\n");
        let error = format!("{:#}", parse_manifests(&compose).unwrap_err());
        assert!(error.contains("kontiki compose up"), "{error}");
    }

    #[test]
    fn unreasonable_text_is_refused() {
        let large = "x".repeat(MAX_TEXT_BYTES / 2);
        let nested = |inner: &str| format!("{}{inner}{}", "[".repeat(60), "]".repeat(60));
        for (pasted, expected) in [
            ("# nothing".to_owned(), "no objects"),
            (large.repeat(3), "more than 1 MiB"),
            (format!("{HEAD}---\n").repeat(MAX_OBJECTS + 1), "more than 200 objects"),
            ("[".repeat(100_000), "failed to parse"),
            (format!("{HEAD}a: &a {large}\nb: [{}]", "*a,".repeat(50)), "the text"),
            (format!("{HEAD}a: &a {}\nb: {}", nested("1"), nested("*a")), "the text"),
            (HEAD.replace("{name: a}", "text"), "object 1: the name is missing"),
            (HEAD.replace("name: a", "name: a/proxy"), "invalid name"),
            (HEAD.replace("name: a", "name: a, namespace: 'b?c'"), "invalid namespace"),
        ] {
            let error = format!("{:#}", parse_manifests(&pasted).unwrap_err());
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
