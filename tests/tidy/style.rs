//! Refuses two ways of packing code that make it harder to read.

use crate::project_sources;

/// Says how to write a line instead, if it is packed.
fn advice(line: &str) -> Option<&'static str> {
    let line = line.trim();
    let binds_tuple_literal = line.starts_with("let (")
        && line.ends_with(");")
        && line.split_once(") = (").is_some_and(|(_, values)| is_rest_of_tuple(values));
    if binds_tuple_literal {
        Some("bind each value with its own `let`")
    } else if line.contains(concat!(".filter(", "|_|")) {
        Some("write the condition as an `if`")
    } else {
        None
    }
}

/// Whether the parenthesis that was opened just before `text` closes at the end of the statement.
fn is_rest_of_tuple(text: &str) -> bool {
    let mut depth = 1;
    for (idx, character) in text.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 1 => return &text[idx..] == ");",
            ')' => depth -= 1,
            _ => {}
        }
    }
    false
}

#[test]
fn code_is_not_packed() {
    let mut problems = Vec::new();
    for (path, text) in project_sources() {
        for (idx, line) in text.lines().enumerate() {
            problems.extend(advice(line).map(|it| format!("{}:{}: {it}", path.display(), idx + 1)));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn only_tuple_literals_count_as_packed() {
    assert!(advice("    let (a, mut b) = (f(1), 2);").is_some());
    assert!(advice("let (a, b) = (self.split)(text);").is_none());
    assert!(advice("let (Some(a), Some(b)) = (a, b) else {").is_none());
}
