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

/// Stack for a body: the reader takes tens of kilobytes a level where nothing optimises it.
const STACK_BYTES: usize = 32 << 20;
/// The maximum number of reported duplicate keys, as for JSON.
const MAX_REPEATED: usize = 100;
/// The maximum length of a reported key.
const KEY_BYTES: usize = 1024;

/// Decodes a body; of keys that came twice the last one wins.
pub fn read(bytes: &[u8]) -> Result<Body, Status> {
    let (value, repeated) = match parse(bytes, DuplicateKeyPolicy::Error) {
        // Duplicate keys are rare, so the search for all of them only happens after this error.
        Err(error) if matches!(error.without_snippet(), Error::DuplicateMappingKey { .. }) => {
            let repeated = parse::<Repeated>(bytes, DuplicateKeyPolicy::PassThrough);
            let repeated = repeated.map_err(|error| refused(&error))?;
            (parse(bytes, DuplicateKeyPolicy::LastWins), repeated)
        }
        value => (value, Repeated::default()),
    };
    let value = value.map_err(|error| refused(&error))?;
    // The parser limits the depth of the text, and aliases can put one nested value inside of another.
    if Size::of(&value).depth > NESTING_DEPTH {
        let message = format!("error converting YAML to JSON: nested deeper than {NESTING_DEPTH}");
        return Err(Status::bad_request(message));
    }
    Ok(Body {
        value,
        repeated_keys: repeated.0,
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

fn refused(error: &Error) -> Status {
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

/// Keys that came twice, by the lines of their values; those within a value before its own.
#[derive(Default)]
struct Repeated(Vec<String>);

impl Repeated {
    fn add(&mut self, others: Self) {
        self.0.extend(others.0);
        self.0.truncate(MAX_REPEATED);
    }
}

impl<'de> Deserialize<'de> for Repeated {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Look)
    }
}

/// Looks for them in a value, of which nothing else is kept.
struct Look;

impl<'de> Visitor<'de> for Look {
    type Value = Repeated;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_none<E>(self) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_bool<E>(self, _: bool) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_i64<E>(self, _: i64) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_i128<E>(self, _: i128) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_u64<E>(self, _: u64) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_u128<E>(self, _: u128) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_f64<E>(self, _: f64) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_str<E>(self, _: &str) -> Result<Repeated, E> {
        Ok(Repeated::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Repeated, A::Error> {
        let mut found = Repeated::default();
        while let Some(item) = items.next_element()? {
            found.add(item);
        }
        Ok(found)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Repeated, A::Error> {
        let (mut found, mut known) = (Repeated::default(), HashSet::new());
        while let Some(key) = fields.next_key::<String>()? {
            let value: Spanned<Repeated> = fields.next_value()?;
            found.add(value.value);
            if known.contains(&key) {
                let (line, shown) = (value.referenced.line(), key.floor_char_boundary(KEY_BYTES));
                let told = format!("line {line}: key {:?} already set in map", &key[..shown]);
                found.add(Repeated(vec![told]));
            } else {
                known.insert(key);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::status::Reason;

    use super::*;

    fn is_refused(bytes: &[u8]) -> bool {
        matches!(read(bytes), Err(status) if status.reason == Reason::BadRequest)
    }

    #[test]
    fn yaml_is_read_and_alias_bombs_are_not() {
        let deep = |depth: usize| format!("a: {}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(read(deep(NESTING_DEPTH - 1).as_bytes()).is_ok());
        assert!(is_refused(deep(NESTING_DEPTH + 1).as_bytes()));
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
        assert!(is_refused(bomb.as_bytes()));
        let wide = format!(
            "a: &a \"{}\"\nb: [{}]\n",
            "x".repeat(1 << 20),
            ["*a"; 90].join(",")
        );
        assert!(is_refused(wide.as_bytes()), "90 MiB out of one");
    }

    #[test]
    fn the_last_of_two_keys_wins_and_both_lines_are_known() {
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
        assert_eq!(body.repeated_keys.len(), MAX_REPEATED);
    }
}
