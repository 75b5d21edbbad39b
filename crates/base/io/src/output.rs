//! Command output: progress with durations, tables and JSON. Everything that the binary prints or
//! logs passes through this module, which escapes control characters so that text from the cluster
//! cannot control a terminal.

use std::fmt::{self, Write as _};
use std::io::{IsTerminal as _, Write};
use std::time::Duration;

use crate::style::{self, Span, Style};

/// How the line begins with which this program reports the error that ends it.
pub const ERROR_PREFIX: &str = "kontiki: ";

/// Replaces `std::println` in crates that import this one with `#[macro_use]`. It escapes control
/// characters, and ignores a closed output (`kontiki status | head -1`) instead of panicking.
#[macro_export]
macro_rules! println {
    () => { $crate::output::write_stdout(format_args!("\n")) };
    ($($text:tt)*) => { $crate::output::write_stdout(format_args!("{}\n", format_args!($($text)*))) };
}

/// Replaces `std::print` in the same way.
#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::output::write_stdout(format_args!($($text)*)) };
}

/// Replaces `std::eprintln` in the same way, and keeps the text on one line.
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::output::write_stderr_line(&format!($($text)*)) };
}

pub fn write_stdout(text: fmt::Arguments<'_>) {
    let _ = std::io::stdout().write_all(printable(&text.to_string()).as_bytes());
}

pub fn write_stderr_line(text: &str) {
    let _ = std::io::stderr().write_all((single_line(text) + "\n").as_bytes());
}

/// Prints a document that another program will read. It is escaped only for a terminal, because
/// escapes would change its data.
pub fn document(text: &str) {
    if std::io::stdout().is_terminal() {
        print!("{text}");
    } else {
        let _ = std::io::stdout().write_all(text.as_bytes());
    }
}

/// Standard error as the destination of a log. Each write is one event and becomes one line.
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        write_stderr_line(String::from_utf8_lossy(event).trim_end_matches('\n'));
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Escapes control characters, except for line feeds and tabs. The escapes are JSON's, so JSON
/// keeps its meaning.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        // Unicode's line separators and bidirectional overrides make text appear in another place
        // than where it is.
        let moves_text = matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if moves_text || (c.is_control() && c != '\n' && c != '\t') {
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Like [`printable`], and also escapes line feeds and tabs, so that the text cannot pose as
/// further lines or columns.
pub fn single_line(text: &str) -> String {
    printable(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Prints the steps of a long command, each with the time that it took.
pub struct Progress {
    started: tokio::time::Instant,
    step: tokio::time::Instant,
    name: String,
    /// Whether a step is in progress.
    is_open: bool,
}

impl Default for Progress {
    fn default() -> Self {
        let now = tokio::time::Instant::now();
        Self { started: now, step: now, name: String::new(), is_open: false }
    }
}

impl Progress {
    /// Starts a step and prints its name.
    pub fn begin(&mut self, name: &str) {
        self.step = tokio::time::Instant::now();
        self.is_open = true;
        self.name = name.to_owned();
        self.print_name();
    }

    fn print_name(&self) {
        print!("  {:<16}", self.name);
        let _ = std::io::stdout().flush();
    }

    /// Prints a line during a step.
    pub fn note(&mut self, text: &str) {
        println!("\n    {text}");
        self.print_name();
    }

    /// Ends the step with its result.
    pub fn end(&mut self, result: &str) {
        self.is_open = false;
        let duration = format!(" ({})", seconds(self.step.elapsed()));
        style::write_stdout_line(&[Style::Good.of(result), Style::Faint.of(duration)]);
    }

    /// Marks the current step as failed, if there is one.
    pub fn fail(&mut self) {
        if std::mem::take(&mut self.is_open) {
            style::write_stdout_line(&[Style::Bad.of("failed")]);
        }
    }

    /// Time since the command started.
    pub fn total(&self) -> String {
        seconds(self.started.elapsed())
    }
}

impl Drop for Progress {
    /// Ends the current line, so that an error message starts on a new one.
    fn drop(&mut self) {
        self.fail();
    }
}

/// Prints a command's error to standard error, on one line and without credentials.
pub fn print_error(error: &anyhow::Error) {
    // A parser's message may quote a value of a config file.
    let message = crate::error_chain::ErrorChain(error.as_ref()).to_string();
    let message = crate::redact::credentials(&message).replace('\n', " ");
    style::write_stderr_line(&[Style::Bad.of(ERROR_PREFIX.trim_end()), " ".into(), message.into()]);
}

/// Prints a line that begins with `warning:` to standard error.
pub fn warn(message: &str) {
    style::write_stderr_line(&[Style::Warning.of("warning:"), " ".into(), message.into()]);
}

/// Formats a number of bytes as `512 B`, `1.5 GiB` or `120 GiB`.
pub fn size(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = "KiB";
    for larger in ["MiB", "GiB", "TiB", "PiB", "EiB"] {
        if value.round() >= 1024.0 {
            (value, unit) = (value / 1024.0, larger);
        }
    }
    let n_decimals = usize::from(value < 99.95);
    format!("{value:.n_decimals$} {unit}")
}

/// Formats a duration as `1.2 s`.
pub fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// Prints a table with columns aligned like kubectl's.
pub fn table(headers: &[&str], rows: &[Vec<String>]) {
    let plain = |row: &Vec<String>| row.iter().map(|cell| cell.as_str().into()).collect();
    styled_table(headers, &rows.iter().map(plain).collect::<Vec<_>>());
}

/// Like [`table`], with a style for each cell.
pub fn styled_table(headers: &[&str], rows: &[Vec<Span>]) {
    for line in align(headers, rows) {
        style::write_stdout_line(&line);
    }
}

/// The lines of a table, with padding between the cells and none at the end.
fn align(headers: &[&str], rows: &[Vec<Span>]) -> Vec<Vec<Span>> {
    const GAP: usize = 3;
    let headers: Vec<Span> = headers.iter().map(|it| Style::Strong.of(*it)).collect();
    let all = || std::iter::once(&headers).chain(rows);
    let width = |cell: &Span| single_line(&cell.text).chars().count();
    let column_width = |idx: usize| all().filter_map(|row| row.get(idx)).map(width).max();
    let widths: Vec<usize> = (0..headers.len()).filter_map(column_width).collect();
    let line = |row: &Vec<Span>| {
        let mut spans = Vec::new();
        for (cell, column) in row.iter().zip(&widths) {
            spans.extend([cell.clone(), " ".repeat(column - width(cell) + GAP).into()]);
        }
        while spans.pop_if(|span| span.text.trim().is_empty()).is_some() {}
        spans
    };
    all().map(line).collect()
}

/// Prints a value as indented JSON.
pub fn json(value: &serde_json::Value) {
    println!("{value:#}");
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOSTILE: &str = "a\u{1b}]0;title\u{7}\r\u{9b}2J\u{7f}\u{202e}ü\n\tb";

    #[test]
    fn control_characters_are_escaped() {
        let escaped = r"a\u001b]0;title\u0007\u000d\u009b2J\u007f\u202eü";
        assert_eq!(printable(HOSTILE), format!("{escaped}\n\tb"));
        assert_eq!(single_line(HOSTILE), format!(r"{escaped}\n\tb"));
    }

    #[test]
    fn sizes_use_the_largest_binary_unit() {
        for (bytes, expected) in [
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (3 << 29, "1.5 GiB"),
            (120 << 30, "120 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_escaped_text() {
        let rows = [vec![Style::Bad.of("ü\n"), "b".into()], vec!["c".into(), "".into()]];
        let text = |line: &Vec<Span>| line.iter().map(|it| single_line(&it.text)).collect();
        let lines: Vec<String> = align(&["A", "B"], &rows).iter().map(text).collect();
        assert_eq!(lines, ["A     B", r"ü\n   b", "c"]);
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = json!({HOSTILE: [HOSTILE, "\\\u{9b}"]});
        let printed = printable(&format!("{value:#}"));
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), value);
    }
}
