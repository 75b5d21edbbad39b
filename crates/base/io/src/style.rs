//! Colour on terminals. A style is stored separately from its text, never embedded in it, so the
//! text is always escaped, and only this module writes escape sequences.

use std::ffi::OsString;
use std::io::{IsTerminal, Write as _};

use crate::output::single_line;

/// Prints one line that consists of strings and [`Span`]s.
#[macro_export]
macro_rules! println_styled {
    ($($part:expr),+ $(,)?) => { $crate::style::write_stdout_line(&[$($crate::style::Span::from($part)),+]) };
}

/// The role of a piece of text, which determines its colour. The text must be understandable
/// without the colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Plain,
    /// Green: healthy, finished or added.
    Good,
    /// Yellow: needs attention, or changed.
    Warning,
    /// Red: failed or removed.
    Bad,
    /// Bold: a heading, or a command to type.
    Strong,
    /// Dim: a detail.
    Faint,
}

impl Style {
    /// The text in this style.
    pub fn of(self, text: impl Into<String>) -> Span {
        let text = text.into();
        Span { style: self, text }
    }

    /// The parameter of the terminal's "select graphic rendition" sequence.
    fn code(self) -> Option<u8> {
        match self {
            Self::Plain => None,
            Self::Good => Some(32),
            Self::Warning => Some(33),
            Self::Bad => Some(31),
            Self::Strong => Some(1),
            Self::Faint => Some(2),
        }
    }
}

/// A part of a line, in one style.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    pub style: Style,
    pub text: String,
}

impl From<String> for Span {
    fn from(text: String) -> Self {
        Style::Plain.of(text)
    }
}

impl From<&str> for Span {
    fn from(text: &str) -> Self {
        Style::Plain.of(text)
    }
}

/// Prints one line. Line feeds in the spans are escaped, like all control characters.
pub fn write_stdout_line(spans: &[Span]) {
    let mut stdout = std::io::stdout();
    let line = render(spans, has_colour(&stdout)) + "\n";
    let _ = stdout.write_all(line.as_bytes());
}

/// Like [`write_stdout_line`], for standard error.
pub fn write_stderr_line(spans: &[Span]) {
    let mut stderr = std::io::stderr();
    let line = render(spans, has_colour(&stderr)) + "\n";
    let _ = stderr.write_all(line.as_bytes());
}

fn has_colour(stream: &impl IsTerminal) -> bool {
    wants_colour(stream.is_terminal(), |name| std::env::var_os(name))
}

/// Follows the same conventions as `--help`: `NO_COLOR` takes precedence over `CLICOLOR_FORCE`, and
/// that over the type of the terminal.
fn wants_colour(is_terminal: bool, variable: impl Fn(&str) -> Option<OsString>) -> bool {
    let is_set = |name| variable(name).is_some_and(|value| !value.is_empty());
    let is_capable = is_terminal && variable("TERM").is_some_and(|term| term != "dumb");
    let is_off = variable("CLICOLOR").is_some_and(|value| value == "0");
    !is_set("NO_COLOR") && (is_set("CLICOLOR_FORCE") || (is_capable && !is_off))
}

fn render(spans: &[Span], has_colour: bool) -> String {
    let render_span = |span: &Span| {
        let text = single_line(&span.text);
        match span.style.code() {
            Some(code) if has_colour && !text.is_empty() => format!("\x1b[{code}m{text}\x1b[0m"),
            _ => text,
        }
    };
    spans.iter().map(render_span).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn styled_text_is_escaped_with_and_without_colour() {
        let spans = [Style::Bad.of("a\x1b[2J\n"), " \x1b[31mb".into()];
        assert_eq!(render(&spans, false), r"a\u001b[2J\n \u001b[31mb");
        let coloured = "\x1b[31ma\\u001b[2J\\n\x1b[0m \\u001b[31mb";
        assert_eq!(render(&spans, true), coloured);
    }

    #[test]
    fn colour_needs_a_terminal_and_yields_to_no_color() {
        for (is_terminal, variables, expected) in [
            (true, "TERM=xterm", true),
            (true, "TERM=xterm NO_COLOR=", true),
            (true, "TERM=xterm NO_COLOR=1", false),
            (true, "TERM=xterm CLICOLOR=0", false),
            (true, "TERM=dumb", false),
            (false, "TERM=xterm", false),
            (false, "CLICOLOR_FORCE=1", true),
            (false, "CLICOLOR_FORCE=1 NO_COLOR=1", false),
        ] {
            let variable = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|it| it.split_once('='));
                Some(pairs.find(|(key, _)| *key == name)?.1.into())
            };
            assert_eq!(wants_colour(is_terminal, variable), expected, "{variables}");
        }
    }
}
