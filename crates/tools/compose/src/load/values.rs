//! Parses the strings that stand for flags, durations, sizes, commands and hosts, by the rules of
//! Compose's libraries.

use anyhow::{Context, Result, bail, ensure};
use kontiki_apimachinery::duration::{format as format_duration, parse_nanos_with_units};
use serde_json::Value;

use super::{scalar, tree};

/// The units that Compose adds to those of Go, with their nanoseconds.
const LONG_UNITS: [(&str, i64); 2] = [("d", 86_400_000_000_000), ("w", 604_800_000_000_000)];
/// Maximum length of a name in `extra_hosts`, which is that of DNS.
const MAX_HOST_BYTES: usize = 255;

/// A boolean, or a string that stands for one.
pub fn flag(value: &Value) -> Option<bool> {
    match scalar::to_text(value).to_ascii_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(true),
        "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Rewrites a duration such as `90s` or `1d` as Go prints it: `1m30s`, `24h0m0s`.
pub fn duration(text: &str) -> Option<String> {
    parse_nanos_with_units(text, &LONG_UNITS).ok().map(format_duration)
}

/// Parses a size such as `1.5g`, `512MB` or `1GiB` into bytes. All units are powers of 1024.
pub fn bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) =
        text.split_at(text.rfind(|c: char| c.is_ascii_digit() || c == '.' || c == ' ')? + 1);
    let number: f64 = number.strip_suffix(' ').unwrap_or(number).parse().ok()?;
    let power = match unit.to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 0,
        [prefix] | [prefix, b'b'] | [prefix, b'i', b'b'] => {
            b"kmgtp".iter().position(|it| it == prefix)? + 1
        }
        _ => return None,
    };
    let bytes = number * 1024_f64.powi(power as i32);
    (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes as i64)
}

/// What encloses the current character of a command.
#[derive(Clone, Copy, PartialEq)]
enum Quote {
    None,
    Single,
    Double,
    Backtick,
    /// `$(...)`.
    Substitution,
}

/// Splits a command into words, and returns the operator at which it was cut off, if any. No shell
/// is involved: Compose ends a command at an unquoted `;`, `&`, `|`, `<` or `>`, and keeps
/// substitutions as they are written.
pub fn words(command: &str) -> Result<(Vec<String>, Option<char>)> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = Quote::None;
    let mut chars = command.chars();
    while let Some(mut c) = chars.next() {
        match (quote, c) {
            (Quote::None, ' ' | '\t' | '\r' | '\n') => {
                words.extend(word.take());
                continue;
            }
            (Quote::None, ';' | '&' | '|' | '<' | '>') => {
                // The `2` of `2>file` belongs to the operator.
                let is_descriptor = |word: &String| {
                    c == '>' && !word.is_empty() && word.bytes().all(|it| it.is_ascii_digit())
                };
                words.extend(word.filter(|word| !is_descriptor(word)));
                return Ok((words, Some(c)));
            }
            (Quote::None, '\'' | '"') | (Quote::Single, '\'') | (Quote::Double, '"') => {
                quote = match (quote, c) {
                    (Quote::None, '\'') => Quote::Single,
                    (Quote::None, _) => Quote::Double,
                    _ => Quote::None,
                };
                word.get_or_insert_default();
                continue;
            }
            (Quote::Single, _) => {}
            (_, '\\') => {
                c = chars.next().context("the command ends with a backslash")?;
                match (quote, c) {
                    (Quote::Backtick | Quote::Substitution, _) => {
                        word.get_or_insert_default().push('\\')
                    }
                    (_, 'n') => c = '\n',
                    (_, 't') => c = '\t',
                    _ => {}
                }
            }
            (Quote::None, '`') => quote = Quote::Backtick,
            (Quote::None, '(') if word.as_ref().is_some_and(|it| it.ends_with('$')) => {
                quote = Quote::Substitution
            }
            (Quote::Backtick, '`') | (Quote::Substitution, ')') => quote = Quote::None,
            (Quote::None | Quote::Substitution, '(' | ')') => {
                bail!("parentheses in a command must be in quotes")
            }
            _ => {}
        }
        word.get_or_insert_default().push(c);
    }
    ensure!(quote == Quote::None, "a quote in the command is not closed");
    words.extend(word);
    Ok((words, None))
}

/// `extra_hosts` in any of its forms as a sorted list of `HOST=ADDRESS`.
pub fn hosts(value: &Value) -> Result<Vec<String>> {
    let mut pairs = Vec::new();
    for (host, addresses) in tree::fields(value) {
        pairs.extend(tree::texts(addresses).map(|address| (host.as_str(), address)));
    }
    for entry in tree::texts(value) {
        let pair = entry.split_once('=').or_else(|| entry.split_once(':'));
        let (host, addresses) =
            pair.with_context(|| format!("expected HOST=ADDRESS, not {entry:?}"))?;
        pairs.extend(addresses.split(',').map(|address| (host, address)));
    }
    let mut hosts = Vec::new();
    for (host, address) in pairs {
        if host.is_empty() || host.len() > MAX_HOST_BYTES || host.contains([':', '=']) {
            bail!("invalid host name {host:?}");
        }
        let bare = address.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        hosts.push(format!("{host}={}", bare.unwrap_or(address)));
    }
    hosts.sort();
    Ok(hosts)
}
