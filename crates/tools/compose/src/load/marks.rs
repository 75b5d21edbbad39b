//! Shows which texts of a loaded project came from variables.
//!
//! A marked load leaves a mark in place of each `$NAME` or `${...}` in the keys whose values can be
//! moved into a Secret. The mark contains the expression, so it survives merging and the splitting
//! of commands, and can be turned back into a template that is evaluated without the files.

use std::sync::LazyLock;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use regex::Regex;

use super::reader::Reader;
use super::tracker::Place;
use super::{Variables, interpolate};
use crate::mapping::Warnings;

/// The delimiters of a mark. Unicode reserves these noncharacters for a program's internal use.
const OPEN: char = '\u{fdd0}';
const CLOSE: char = '\u{fdd1}';
/// The labels whose values are the commands of backup hooks.
pub const BACKUP_HOOKS: [&str; 2] = ["backup.kontiki.io/before", "backup.kontiki.io/after"];

/// Classifies a string of a Compose file by the keys that lead to it.
pub(super) fn place(keys: &[&str], text: &str) -> Place {
    let can_hide = match keys {
        ["services", _, "environment" | "command" | "entrypoint", ..]
        | ["services", _, "healthcheck", "test"]
        | ["services", _, "post_start" | "pre_stop", "command" | "environment", ..]
        | ["configs", _, "content"] => true,
        ["services", _, "labels" | "annotations", label] => BACKUP_HOOKS.contains(label),
        ["services", _, "labels" | "annotations"] => {
            text.split_once('=').is_some_and(|(label, _)| BACKUP_HOOKS.contains(&label))
        }
        _ => false,
    };
    match keys {
        ["services", service, key, ..] => {
            Place::Key { service: Some((*service).to_owned()), key: (*key).to_owned(), can_hide }
        }
        [key, ..] if !key.starts_with("x-") => {
            Place::Key { service: None, key: (*key).to_owned(), can_hide }
        }
        _ => Place::Extension,
    }
}

pub fn mark(expression: &str) -> String {
    format!("{OPEN}{}{CLOSE}", URL_SAFE_NO_PAD.encode(expression))
}

pub fn has_mark(text: &str) -> bool {
    text.contains(OPEN)
}

/// Turns a marked text into a template in the syntax of Compose files.
pub fn template(marked: &str) -> String {
    let mut template = String::new();
    let mut rest = marked;
    while let Some((before, after)) = rest.split_once(OPEN)
        && let Some((encoded, after)) = after.split_once(CLOSE)
    {
        template += &before.replace('$', "$$");
        let decoded = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
        let expression = String::from_utf8_lossy(&decoded);
        // Without braces, the text after a name could become part of it.
        match expression.strip_prefix('$').filter(|it| !it.starts_with('{')) {
            Some(name) => template += &format!("${{{name}}}"),
            None => template += &expression,
        }
        rest = after;
    }
    template + &rest.replace('$', "$$")
}

/// The names of the variables that a template refers to.
pub fn variables(template: &str) -> impl Iterator<Item = &str> {
    static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\$\$|\$\{?([A-Za-z_][A-Za-z0-9_]*)").expect("the pattern is valid")
    });
    REFERENCE.captures_iter(template).filter_map(|it| Some(it.get(1)?.as_str()))
}

/// Evaluates a template. Also returns the number of unset variables that have left a gap.
pub fn evaluate(template: &str, sources: &[&Variables]) -> Result<(String, usize)> {
    let warnings = Warnings::default();
    let text = interpolate::text(template, sources, &Reader::new(&warnings, None))?;
    Ok((text, warnings.into_vec().len()))
}
