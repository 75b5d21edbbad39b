//! Projects that expand without end are refused, and large real ones are not.

use super::answer;
use super::case::Case;

fn read(files: &str) -> (serde_json::Value, String) {
    let case = &Case::parse_all(&format!("=== case\n{files}"))[0];
    answer(&case.options(&case.write()))
}

/// Lines for `1..=count`, each of which gets its number and the one before.
fn lines(count: usize, line: impl Fn(usize, usize) -> String) -> String {
    (1..=count).map(|n| line(n, n - 1) + "\n").collect()
}

#[test]
fn bombs_are_refused() {
    let aliases = lines(40, |n, last| format!("x-{n}: &a{n} [*a{last}, *a{last}]"));
    let nested = lines(500, |n, last| format!("x-{n}: &a{n} [*a{last}]"));
    let variables = lines(60, |n, last| format!("V{n}=$V{last}$V{last}"));
    let includes = lines(30, |n, last| format!("--- {last}.yaml\ninclude: [{n}.yaml, {n}.yaml]"));
    let chain = lines(500, |n, last| format!("  s{last}: {{extends: s{n}}}"));
    let defaults = format!("{}{}", "${A:-".repeat(100), "}".repeat(100));
    for (files, expected) in [
        (format!("--- compose.yaml\nx-0: &a0 [1, 1, 1, 1]\n{aliases}"), "more than 2000000 values"),
        (format!("--- compose.yaml\nx-0: &a0 1\n{nested}"), "nested more than 128 deep"),
        (format!("--- .env\nV0=text\n{variables}"), "more than 256 MiB"),
        (format!("flags: -f 0.yaml\n{includes}--- 30.yaml\n"), "more than 10000 files"),
        (format!("--- compose.yaml\nservices:\n{chain}"), "more than 128 services"),
        (format!("--- compose.yaml\nx-a: {defaults}"), "nested more than 64 deep"),
        ("flags: -f /dev/zero".to_owned(), "larger than 16 MiB"),
    ] {
        let (_, message) = read(&files);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[test]
fn hundreds_of_services_can_share_hundreds_of_variables() {
    let variables = lines(200, |n, _| format!("    V{n}: *value"));
    let services = lines(300, |n, last| format!("  s{n}: {{<<: *base, depends_on: [s{last}]}}"));
    let (found, message) = read(&format!(
        "--- compose.yaml\nx-value: &value a\nx-base: &base\n  image: a\n  environment:\n{variables}\
         services:\n  s0: *base\n{services}"
    ));
    assert_eq!(found["services"]["s300"]["environment"]["V200"], "a", "{message}");
}
