//! Turns the Markdown within a paragraph into styled text: code spans, bold text, links and
//! escapes.

use kontiki_io::style::{Span, Style};

/// A piece of a paragraph.
#[derive(Debug, Clone)]
pub struct Piece {
    pub span: Span,
    /// Whether readers may want to copy the piece, such as a command. Lines do not break inside
    /// such a piece.
    pub is_literal: bool,
}

/// Splits a paragraph into styled pieces. `topic` names the page that contains the paragraph, and
/// is used to resolve relative links.
pub fn pieces(text: &str, topic: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    add_pieces(text, topic, Style::Plain, &mut pieces);
    pieces
}

fn add_pieces(mut text: &str, topic: &str, mut style: Style, pieces: &mut Vec<Piece>) {
    while let Some(first) = text.chars().next() {
        let after_first = &text[first.len_utf8()..];
        if first == '`'
            && let Some((code, rest)) = after_first.split_once('`')
        {
            // Keep the backticks, because nothing else marks code if the output has no colour.
            pieces.push(Piece { span: style.of(format!("`{code}`")), is_literal: true });
            text = rest;
        } else if let Some(rest) = text.strip_prefix("**") {
            style = if style == Style::Strong { Style::Plain } else { Style::Strong };
            text = rest;
        } else if first == '!'
            && let Some(image) = link(after_first)
        {
            text = image.rest;
        } else if let Some(link) = link(text) {
            add_pieces(link.label, topic, style, pieces);
            add_prose(" ", style, pieces);
            let span = Style::Faint.of(format!("({})", destination(link.target, topic)));
            pieces.push(Piece { span, is_literal: true });
            text = link.rest;
        } else if first == '\\' && after_first.starts_with(|c: char| c.is_ascii_punctuation()) {
            add_prose(&after_first[..1], style, pieces);
            text = &after_first[1..];
        } else {
            add_prose(&text[..first.len_utf8()], style, pieces);
            text = after_first;
        }
    }
}

fn add_prose(text: &str, style: Style, pieces: &mut Vec<Piece>) {
    match pieces.last_mut() {
        Some(last) if !last.is_literal && last.span.style == style => last.span.text += text,
        _ => pieces.push(Piece { span: style.of(text), is_literal: false }),
    }
}

struct Link<'a> {
    label: &'a str,
    target: &'a str,
    /// The text after the link.
    rest: &'a str,
}

/// Parses the `[label](target)` that the text starts with.
fn link(text: &str) -> Option<Link<'_>> {
    let text = text.strip_prefix('[')?;
    let mut is_code = false;
    let label_end = text.find(|c| {
        is_code ^= c == '`';
        c == ']' && !is_code
    })?;
    let (target, rest) = text[label_end..].strip_prefix("](")?.split_once(')')?;
    Some(Link { label: &text[..label_end], target, rest })
}

/// Returns the text to print in place of a link's target: a URL, a `kontiki help` command or a path
/// in the source tree. `topic` is the page that contains the link.
fn destination(target: &str, topic: &str) -> String {
    if target.contains(':') {
        return target.to_owned();
    }
    let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
    if file.is_empty() {
        return format!("kontiki help {topic}{anchor}");
    }
    let mut path: Vec<_> = std::iter::once("docs").chain(topic.split('/')).collect();
    path.pop();
    for component in file.split('/') {
        match component {
            "." => {}
            ".." => _ = path.pop(),
            name => path.push(name),
        }
    }
    let path = path.join("/");
    let linked_topic = path.strip_prefix("docs/").and_then(|path| path.strip_suffix(".md"));
    match linked_topic.and_then(kontiki_manual::page) {
        Some(page) => format!("kontiki help {}{anchor}", page.topic),
        None => format!("{path} in Kontiki's source"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> String {
        pieces(text, "operate/backups").into_iter().map(|piece| piece.span.text).collect()
    }

    #[test]
    fn links_say_how_to_reach_their_target() {
        for (markdown, expected) in [
            ("[a](restore.md).", "a (kontiki help operate/restore)."),
            ("[`a[0]`](../reference/cli.md#output)", "`a[0]` (kontiki help reference/cli#output)"),
            ("[a](#b)", "a (kontiki help operate/backups#b)"),
            ("[a](https://example.com/b.md)", "a (https://example.com/b.md)"),
            ("[a](../../SECURITY.md#b)", "a (SECURITY.md in Kontiki's source)"),
            ("![a picture](../dashboard.png)", ""),
        ] {
            assert_eq!(plain(markdown), expected);
        }
    }

    #[test]
    fn code_and_unfinished_markup_stay_as_they_are() {
        for text in ["`[a](b.md) ** \\<`", "[default: `a`] (b)", "é ` [a]( \\"] {
            assert_eq!(plain(text), text);
        }
    }

    #[test]
    fn bold_text_gets_a_style_and_escapes_are_removed() {
        let spans: Vec<_> = pieces("\\<a> **b**", "").into_iter().map(|it| it.span).collect();
        assert_eq!(spans, ["<a> ".into(), Style::Strong.of("b")]);
    }
}
