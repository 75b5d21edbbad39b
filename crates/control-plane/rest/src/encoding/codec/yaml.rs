//! Parses YAML bodies into a tree, and reports duplicate keys with the messages of upstream's
//! parser.

use kontiki_apiserver::Body;
use kontiki_base::status::Status;
use kontiki_yaml::{Duplicate, Limits};

/// Decodes the first document of a body, and ignores any others, as upstream does.
pub fn read(bytes: &[u8]) -> Result<Body, Status> {
    let document = kontiki_yaml::first_document(bytes, Limits::REQUEST).map_err(|error| {
        Status::bad_request(format!("error converting YAML to JSON: yaml: {error}"))
    })?;
    let message =
        |Duplicate { key, line, .. }| format!("line {line}: key {key} already set in map");
    Ok(Body {
        value: document.value,
        repeated_keys: document.duplicates.into_iter().map(message).collect(),
        ..Body::default()
    })
}

#[cfg(test)]
mod tests {
    use kontiki_base::limits::NESTING_DEPTH;
    use kontiki_base::status::Reason;

    use super::*;

    fn is_rejected(bytes: &[u8]) -> bool {
        matches!(read(bytes), Err(status) if status.reason == Reason::BadRequest)
    }

    #[test]
    fn excessive_nesting_and_alias_bombs_are_rejected() {
        let deep = |depth: usize| format!("a: {}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(read(deep(NESTING_DEPTH - 1).as_bytes()).is_ok());
        assert!(is_rejected(deep(NESTING_DEPTH + 1).as_bytes()));
        let body =
            read(b"kind: Pod\nspec: {containers: [{name: a, args: ['1', \"yes\"]}]}\n").unwrap();
        assert_eq!(body.value["spec"]["containers"][0]["args"][0], "1");
        let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
        for level in 1..10 {
            let aliases = format!("*a{}", level - 1);
            bomb += &format!("a{level}: &a{level} [{}]\n", [aliases.as_str(); 10].join(","));
        }
        assert!(is_rejected(bomb.as_bytes()));
        let wide = format!("a: &a \"{}\"\nb: [{}]\n", "x".repeat(1 << 20), ["*a"; 90].join(","));
        assert!(is_rejected(wide.as_bytes()), "1 MiB would expand to 90 MiB");
    }

    #[test]
    fn duplicate_keys_keep_the_last_value_and_report_their_lines() {
        let text = "
spec:
  a: 1
  list:
  - x: null
    x: 1.5
  a: z
  b: {c: 1, c: 2}
  b: 3
";
        let body = read(text.as_bytes()).unwrap();
        assert_eq!(body.value["spec"], serde_json::json!({"a": "z", "b": 3, "list": [{"x": 1.5}]}));
        assert_eq!(
            body.repeated_keys,
            [
                "line 6: key \"x\" already set in map",
                "line 7: key \"a\" already set in map",
                "line 8: key \"c\" already set in map",
                "line 9: key \"b\" already set in map",
            ]
        );
        assert!(read(b"a: 1\nb: 1\n").unwrap().repeated_keys.is_empty());
        let many = "a: 1\n".repeat(1000);
        let body = read(many.as_bytes()).unwrap();
        assert_eq!(body.repeated_keys.len(), 100);
    }
}
