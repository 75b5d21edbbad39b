//! Parses YAML bodies into a tree, and reports duplicate keys with the messages of upstream's parser.

use std::collections::HashSet;
use std::fmt;

use kontiki_apimachinery::size::Size;
use kontiki_apiserver::Body;
use kontiki_base::limits::{NESTING_DEPTH, REQUEST_BYTES};
use kontiki_base::status::Status;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::options::DuplicateKeyPolicy;
use serde_saphyr::{Error, Spanned};

/// Stack size for parsing. In unoptimized builds the parser uses tens of kilobytes per nesting level.
const STACK_BYTES: usize = 32 << 20;
/// The maximum number of reported duplicate keys, as for JSON.
const MAX_DUPLICATES: usize = 100;
/// The maximum length of a reported key.
const MAX_KEY_BYTES: usize = 1024;

/// Decodes a body. If a key is duplicated, the last value wins.
pub fn read(bytes: &[u8]) -> Result<Body, Status> {
    let (value, duplicates) = match parse(bytes, DuplicateKeyPolicy::Error) {
        // Duplicate keys are rare, so the search for all of them only happens after this error.
        Err(error) if matches!(error.without_snippet(), Error::DuplicateMappingKey { .. }) => {
            let duplicates = parse::<DuplicateKeys>(bytes, DuplicateKeyPolicy::PassThrough);
            let duplicates = duplicates.map_err(|error| bad_request(&error))?;
            (parse(bytes, DuplicateKeyPolicy::LastWins), duplicates)
        }
        value => (value, DuplicateKeys::default()),
    };
    let value = value.map_err(|error| bad_request(&error))?;
    // The parser only limits the depth of the text. Aliases can nest values more deeply than that.
    if Size::measure(&value).depth > NESTING_DEPTH {
        let message = format!("error converting YAML to JSON: nested deeper than {NESTING_DEPTH}");
        return Err(Status::bad_request(message));
    }
    Ok(Body {
        value,
        repeated_keys: duplicates.0,
        ..Body::default()
    })
}

fn parse<T: DeserializeOwned>(
    bytes: &[u8],
    duplicates: DuplicateKeyPolicy,
) -> Result<T, Box<Error>> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: NESTING_DEPTH,
            flow_nesting_limit: NESTING_DEPTH,
            max_documents: 1,
            max_aliases: 100,
            max_anchors: 100,
            max_recorded_anchor_bytes: REQUEST_BYTES,
            max_total_scalar_bytes: REQUEST_BYTES,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: 10_000,
            max_replay_stack_depth: 16,
            max_alias_expansions_per_anchor: 100,
        },
        duplicate_keys: duplicates,
    };
    let decode = || serde_saphyr::from_slice_with_options(bytes, options);
    stacker::grow(STACK_BYTES, decode).map_err(Box::new)
}

fn bad_request(error: &Error) -> Status {
    let text = error.to_string();
    let message: String = text
        .lines()
        .next()
        .unwrap_or("")
        .chars()
        .take(300)
        .collect();
    Status::bad_request(format!("error converting YAML to JSON: {message}"))
}

/// Messages about duplicate keys, with the line numbers of their values. Nested keys come before the key that contains them.
#[derive(Default)]
struct DuplicateKeys(Vec<String>);

impl DuplicateKeys {
    fn add(&mut self, others: Self) {
        self.0.extend(others.0);
        self.0.truncate(MAX_DUPLICATES);
    }
}

impl<'de> Deserialize<'de> for DuplicateKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DuplicateKeyVisitor)
    }
}

macro_rules! ignore_scalars {
    ($($method:ident: $scalar:ty),*) => {$(
        fn $method<E>(self, _: $scalar) -> Result<DuplicateKeys, E> {
            Ok(DuplicateKeys::default())
        }
    )*};
}

/// Collects duplicate keys and discards everything else.
struct DuplicateKeyVisitor;

impl<'de> Visitor<'de> for DuplicateKeyVisitor {
    type Value = DuplicateKeys;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys::default())
    }

    fn visit_none<E>(self) -> Result<DuplicateKeys, E> {
        Ok(DuplicateKeys::default())
    }

    ignore_scalars!(visit_bool: bool, visit_f64: f64, visit_str: &str);
    ignore_scalars!(visit_i64: i64, visit_i128: i128, visit_u64: u64, visit_u128: u128);

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<DuplicateKeys, A::Error> {
        let mut found = DuplicateKeys::default();
        while let Some(item) = items.next_element()? {
            found.add(item);
        }
        Ok(found)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<DuplicateKeys, A::Error> {
        let (mut found, mut seen) = (DuplicateKeys::default(), HashSet::new());
        while let Some(key) = fields.next_key::<String>()? {
            let value: Spanned<DuplicateKeys> = fields.next_value()?;
            found.add(value.value);
            if seen.contains(&key) {
                let (line, end) = (
                    value.referenced.line(),
                    key.floor_char_boundary(MAX_KEY_BYTES),
                );
                let message = format!("line {line}: key {:?} already set in map", &key[..end]);
                found.add(DuplicateKeys(vec![message]));
            } else {
                seen.insert(key);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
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
            bomb += &format!(
                "a{level}: &a{level} [{}]\n",
                [aliases.as_str(); 10].join(",")
            );
        }
        assert!(is_rejected(bomb.as_bytes()));
        let wide = format!(
            "a: &a \"{}\"\nb: [{}]\n",
            "x".repeat(1 << 20),
            ["*a"; 90].join(",")
        );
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
        assert_eq!(
            body.value["spec"],
            serde_json::json!({"a": "z", "b": 3, "list": [{"x": 1.5}]})
        );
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
        assert_eq!(body.repeated_keys.len(), MAX_DUPLICATES);
    }
}
