//! The expected values are those of kubectl and kube-apiserver 1.34.

use kontiki_base::limits::NESTING_DEPTH;
use serde_json::{Value, json};

use super::*;

fn body(text: &str) -> Result<Document, Error> {
    first_document(text.as_bytes(), Limits::REQUEST)
}

fn value(text: &str) -> Value {
    body(text).unwrap().value
}

fn file(bytes: impl AsRef<[u8]>) -> Result<Value, Error> {
    let found = documents(bytes.as_ref(), Limits::FILE)?;
    Ok(found.into_iter().map(|it| it.value).collect())
}

#[test]
fn scalars_have_the_types_of_yaml_1_1() {
    for (text, expected) in [
        ("0644, -017, 0o17, 08, 0", json!([420, -15, 15, 8, 0])),
        ("0X1f, 0b101, 1_000, +7", json!([31, 5, 1000, 7])),
        ("yes, Off, y, N, yEs, 'no'", json!([true, false, true, false, "yEs", "no"])),
        ("~, Null, nULL, ''", json!([null, null, "nULL", ""])),
        ("2.0, 1e3, 1., -0.0", json!([2, 1000, 1, 0])),
        (".5, +.5, .1_0, 1.10, 1e21", json!([0.5, 0.5, 0.1, 1.1, 1e21])),
        ("._5, 1e999, -inf, 0x, 0x-1", json!(["._5", "1e999", "-inf", "0x", "0x-1"])),
        ("12:30, 2001-01-01, 1.2.3, =, <<", json!(["12:30", "2001-01-01", "1.2.3", "=", "<<"])),
        ("!!str 1, !!int '1', !!float 2, !own 3, ! 4", json!(["1", 1, 2, "3", "4"])),
        ("!!binary aGk=", json!(["hi"])),
    ] {
        assert_eq!(value(&format!("[{text}]")), expected, "{text}");
    }
    assert_eq!(
        value("{on: a, 010: b, 1.10: c, 1e7: d, 3.14159265358979: e, .inf: f}"),
        json!({"true": "a", "8": "b", "1.1": "c", "1e+07": "d", "3.1415927": "e", ".inf": "f"})
    );
}

#[test]
fn merged_keys_replace_earlier_ones_and_yield_to_later_ones() {
    let found = value(
        "a: &a {p: 1, q: 1}\nb: &b {<<: *a, q: 2}\nc: {p: 3, <<: *a}\nd: {<<: [*b, *a]}\n\
         e: {'<<': &s text}\nf: {*s : *s}\n",
    );
    assert_eq!(found["b"], json!({"p": 1, "q": 2}));
    assert_eq!(found["c"], json!({"p": 1, "q": 1}));
    assert_eq!(found["d"], json!({"p": 1, "q": 2}));
    assert_eq!(found["e"], json!({"<<": "text"}));
    assert_eq!(found["f"], json!({"text": "text"}));
    assert_eq!(value("[&a [&b 1, *b], &b 2, *a, *b]"), json!([[1, 1], 2, [1, 1], 2]));
}

#[test]
fn merged_keys_win_whichever_mapping_is_larger() {
    for text in ["{a: 1, b: 1, <<: {b: 2, c: 2, d: 2}}", "{a: 1, b: 1, c: 2, d: 2, <<: {b: 2}}"] {
        let document = body(text).unwrap();
        assert_eq!(document.value, json!({"a": 1, "b": 2, "c": 2, "d": 2}));
        assert_eq!(document.duplicates.len(), 1, "{text}");
    }
}

#[test]
fn syntax_that_only_yaml_1_1_parsers_accept_is_read() {
    let text = r#"[é, -, "\\'\'\"\'", -]#comment"#;
    assert_eq!(value(text), json!(["é", "-", "\\''\"'", "-"]));
    assert_eq!(body("a: [-]\nb: \"\\q\"").unwrap_err().line, 2);
}

#[test]
fn errors_name_the_line_and_no_value() {
    for (text, expected) in [
        ("b: .inf", Problem::NotFinite),
        ("b: !!int canary", Problem::Tag("int".into())),
        ("b: {{ canary }}", Problem::Key),
        ("~: canary", Problem::Key),
        ("<<: canary", Problem::Merge),
        ("b: &b [*b]", Problem::Cycle),
        ("--- canary", Problem::Separator),
        ("b: \0", Problem::Encoding),
    ] {
        let error = file(format!("a: 1\n---\na: 1\n{text}\n")).unwrap_err();
        assert_eq!(error, expected.at(4), "{text}");
    }
    let error = file("a: &a 1\n---\nb: canary\nc: *a\n").unwrap_err();
    assert_eq!(error.line, 4, "anchors end with their document");
    assert_eq!(file("{}\n{}\n{canary").unwrap_err().line, 3);
}

#[test]
fn body_is_its_first_document() {
    for (rest, is_ignored) in
        [("---\n", false), ("---\n# b\n---\n", false), ("---\nb: 2", true), ("...\n[", true)]
    {
        let document = body(&format!("---\na: 1\n{rest}")).unwrap();
        assert_eq!(document.value, json!({"a": 1}));
        assert_eq!(document.has_ignored_rest, is_ignored, "{rest}");
    }
    assert_eq!(value(""), Value::Null);
    assert_eq!(value("a: |\n  text"), json!({"a": "text"}));
}

#[test]
fn file_is_split_at_separators_or_between_json_objects() {
    for text in [
        "---\na: 1\n--- # next\n\n---\n# nothing\n---\nb: 2\n---",
        "{\"a\": 1.0}{\"b\": 2}\n",
        "{\"a\": 1}\n---\n{\"b\": 2}\n",
        "{a: 1}\n---\n\u{feff}b: 2\n",
    ] {
        assert_eq!(file(text).unwrap(), json!([{"a": 1}, {"b": 2}]), "{text}");
    }
    assert_eq!(file("a: |\n  text").unwrap(), json!([{"a": "text\n"}]));
    let found = documents(b"\n{\n\"a\": 1}\n---\n\nb: 2\n", Limits::FILE).unwrap();
    assert_eq!([found[0].line, found[1].line], [2, 6]);
}

#[test]
fn files_are_read_however_they_were_saved() {
    let text = "\u{feff}---\r\na: |\r\n  é\r\n  🐟\r\n---\r\nb: 1\r\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(file(&bytes).unwrap(), json!([{"a": "é\n🐟\n"}, {"b": 1}]));
    }
    for bytes in [&b"a: \xe9"[..], b"a\0:\0", b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
        assert_eq!(file(bytes), Err(Problem::Encoding.at(1)));
    }
}

#[test]
fn limits_admit_many_aliases_and_refuse_bombs() {
    let shared = format!("a: &a {{b: [c, d]}}\ne: [{}]", "*a,".repeat(20_000));
    assert_eq!(value(&shared)["e"][19_999], json!({"b": ["c", "d"]}));
    let nested = |depth: usize, inner: &str| "[".repeat(depth) + inner + &"]".repeat(depth);
    assert!(body(&nested(NESTING_DEPTH, "")).is_ok());
    let doubling = (0..60).map(|level| format!("- &l{} [*l{level}, *l{level}]\n", level + 1));
    for (text, expected) in [
        (nested(NESTING_DEPTH + 1, ""), Problem::TooDeep),
        ("- ".repeat(100_000), Problem::TooDeep),
        (format!("- &a {}\n- {}", nested(60, ""), nested(60, "*a")), Problem::TooDeep),
        (format!("- &l0 []\n{}", doubling.collect::<String>()), Problem::TooManyCopies),
        (format!("[&a {}, *a, *a, *a, *a]", "x".repeat(1 << 20)), Problem::TooManyCopies),
    ] {
        assert_eq!(body(&text).unwrap_err().problem, expected);
    }
    let limits = Limits { mappings: 2, ..Limits::FILE };
    let error = documents(b"a: 1\n---\nb: 1\n---\nc: 1\n", limits).unwrap_err();
    assert_eq!(error, Problem::TooManyMappings.at(5), "documents share the limits");
}
