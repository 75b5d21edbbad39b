//! Lays out a page of the manual for a terminal. It supports the Markdown that the manual uses:
//! headings, paragraphs, lists, tables and fenced code blocks.

use std::iter::Peekable;
use std::str::Lines;

use kontiki_io::style::{Span, Style};

use super::inline::{Piece, pieces};

const FENCE: &str = "```";
const COLUMN_GAP: &str = "  ";

#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    Text(Vec<Span>),
    /// A line of a code block. It is neither wrapped nor indented, so that it can be copied.
    Code(String),
}

/// Lays out a page or a part of it in lines of `width` characters. Code and long words may exceed
/// the width. `topic` names the page, because links are relative to it.
pub fn render(markdown: &str, topic: &str, width: usize) -> Vec<Line> {
    let mut layout = Layout { topic, width, lines: Vec::new() };
    let mut source = markdown.lines().peekable();
    while let Some(line) = source.next() {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        match block_at(text) {
            Block::Blank => layout.blank_line(),
            Block::Comment => skip_comment(text, &mut source),
            Block::Heading => layout.heading(text),
            Block::Code => layout.code(text, indent, &mut source),
            Block::Table => layout.table(text, &mut source),
            Block::ListItem { marker } => {
                layout.paragraph(&line[..indent + marker], &text[marker..], &mut source);
            }
            Block::Paragraph => layout.paragraph(&line[..indent], text, &mut source),
        }
    }
    layout.lines.pop_if(|line| is_blank(line));
    layout.lines
}

/// The kind of Markdown block that begins at a line.
#[derive(PartialEq, Eq)]
enum Block {
    Blank,
    Comment,
    Heading,
    Code,
    Table,
    /// `marker` is the length of the bullet or number, including the space after it.
    ListItem {
        marker: usize,
    },
    Paragraph,
}

/// Returns the kind of block that begins with the line `text`, which must not be indented.
fn block_at(text: &str) -> Block {
    let first_word = text.split(' ').next().unwrap_or_default();
    let is_number = first_word.strip_suffix('.').is_some_and(|it| it.parse::<u8>().is_ok());
    if text.is_empty() {
        Block::Blank
    } else if text.starts_with("<!--") {
        Block::Comment
    } else if text.starts_with(FENCE) {
        Block::Code
    } else if text.starts_with('|') {
        Block::Table
    } else if first_word.chars().all(|c| c == '#') {
        Block::Heading
    } else if (first_word == "-" || is_number) && text.len() > first_word.len() {
        Block::ListItem { marker: first_word.len() + 1 }
    } else {
        Block::Paragraph
    }
}

fn skip_comment(first_line: &str, source: &mut Peekable<Lines>) {
    if !first_line.contains("-->") {
        source.find(|line| line.contains("-->"));
    }
}

fn is_blank(line: &Line) -> bool {
    matches!(line, Line::Text(spans) if spans.is_empty())
}

struct Layout<'a> {
    topic: &'a str,
    width: usize,
    lines: Vec<Line>,
}

impl Layout<'_> {
    fn blank_line(&mut self) {
        if self.lines.last().is_some_and(|line| !is_blank(line)) {
            self.lines.push(Line::Text(Vec::new()));
        }
    }

    fn heading(&mut self, text: &str) {
        self.wrap("", "", &with_style(pieces(text, self.topic), Style::Strong));
    }

    /// Lays out a code block. The lines of backticks around it are kept, because nothing else shows
    /// where the code ends if the output has no colour.
    fn code(&mut self, fence: &str, indent: usize, source: &mut Peekable<Lines>) {
        self.lines.push(Line::Text(vec![Style::Faint.of(fence)]));
        let list_indent = " ".repeat(indent);
        for line in source.take_while(|line| !line.trim_start().starts_with(FENCE)) {
            self.lines.push(Line::Code(line.strip_prefix(&list_indent).unwrap_or(line).to_owned()));
        }
        self.lines.push(Line::Text(vec![Style::Faint.of(FENCE)]));
    }

    /// Lays out a paragraph or a list item. `prefix` is the indentation of the first line, followed
    /// by the bullet or number if this is a list item.
    fn paragraph(&mut self, prefix: &str, first_line: &str, source: &mut Peekable<Lines>) {
        let mut text = first_line.to_owned();
        while let Some(line) = source.next_if(|line| continues_paragraph(prefix, line)) {
            text.push(' ');
            text += line.trim();
        }
        self.wrap(prefix, &" ".repeat(prefix.len()), &pieces(&text, self.topic));
    }

    fn table(&mut self, header: &str, source: &mut Peekable<Lines>) {
        let mut rows = vec![self.cells(header)];
        // Skip the line of dashes below the header.
        source.next();
        while let Some(line) = source.next_if(|line| block_at(line.trim_start()) == Block::Table) {
            rows.push(self.cells(line));
        }
        let column_width = |column: usize| {
            rows.iter().filter_map(|row| row.get(column)).map(|cell| cell_width(cell)).max()
        };
        let widths: Vec<_> = (0..rows[0].len()).filter_map(column_width).collect();
        let table_width: usize = widths.iter().map(|width| width + COLUMN_GAP.len()).sum();
        if table_width.saturating_sub(COLUMN_GAP.len()) <= self.width {
            self.aligned_table(rows, &widths);
        } else {
            self.table_as_records(&rows[0], &rows[1..]);
        }
    }

    fn cells(&self, row: &str) -> Vec<Vec<Piece>> {
        // A vertical bar inside a cell is escaped as `\|`, even within a code span.
        let row = row.trim().replace("\\|", "\0");
        let cells = row.split_terminator('|').skip(1);
        cells.map(|cell| pieces(&cell.trim().replace('\0', "|"), self.topic)).collect()
    }

    fn aligned_table(&mut self, mut rows: Vec<Vec<Vec<Piece>>>, widths: &[usize]) {
        for cell in &mut rows[0] {
            *cell = with_style(std::mem::take(cell), Style::Strong);
        }
        for row in rows {
            let mut spans = Vec::new();
            let mut padding = String::new();
            for (cell, width) in row.into_iter().zip(widths) {
                let unused = width - cell_width(&cell);
                if !cell.is_empty() {
                    spans.push(std::mem::take(&mut padding).into());
                    spans.extend(cell.into_iter().map(|piece| piece.span));
                }
                padding += &" ".repeat(unused);
                padding += COLUMN_GAP;
            }
            self.lines.push(Line::Text(spans));
        }
    }

    /// Lays out a table that is too wide. Each cell gets its own line, which starts with the title
    /// of the column.
    fn table_as_records(&mut self, header: &[Vec<Piece>], rows: &[Vec<Vec<Piece>>]) {
        for row in rows {
            self.blank_line();
            for (column, (title, cell)) in header.iter().zip(row).enumerate() {
                if cell.is_empty() {
                    continue;
                }
                let mut line = with_style(title.clone(), Style::Faint);
                if !line.is_empty() {
                    line.push(Piece { span: Style::Faint.of(": "), is_literal: false });
                }
                if column == 0 {
                    line.extend(with_style(cell.clone(), Style::Strong));
                    self.wrap("", "    ", &line);
                } else {
                    line.extend(cell.clone());
                    self.wrap("  ", "    ", &line);
                }
            }
        }
    }

    fn wrap(&mut self, first_prefix: &str, prefix: &str, pieces: &[Piece]) {
        let mut line = vec![Span::from(first_prefix)];
        let mut column = first_prefix.len();
        for (index, word) in words(pieces).into_iter().enumerate() {
            let word_width: usize = word.iter().map(|span| span.text.chars().count()).sum();
            if index > 0 && column + 1 + word_width > self.width {
                self.lines.push(Line::Text(std::mem::replace(&mut line, vec![prefix.into()])));
                column = prefix.len();
            } else if index > 0 {
                // The search skips faint text. Make the space before such text faint too, so that
                // no stray space is left in search results.
                let is_faint = word[0].style == Style::Faint;
                line.push(if is_faint { Style::Faint.of(" ") } else { " ".into() });
                column += 1;
            }
            line.extend(word);
            column += word_width;
        }
        if line.len() > 1 {
            self.lines.push(Line::Text(line));
        }
    }
}

/// Whether `line` continues the current paragraph. Outside of a list, a numbered line only starts a
/// new list if its number is 1. Any other number, as in "5. Then", is taken as the end of a wrapped
/// sentence.
fn continues_paragraph(prefix: &str, line: &str) -> bool {
    let text = line.trim_start();
    match block_at(text) {
        Block::Paragraph => true,
        Block::ListItem { .. } => {
            prefix.is_empty() && !text.starts_with("- ") && !text.starts_with("1. ")
        }
        _ => false,
    }
}

/// Splits text at the spaces where a line may break. A word can have parts in several styles.
fn words(pieces: &[Piece]) -> Vec<Vec<Span>> {
    let mut words = Vec::new();
    let mut word = Vec::new();
    for Piece { span, is_literal } in pieces {
        if *is_literal {
            word.push(span.clone());
            continue;
        }
        for (index, part) in span.text.split(' ').enumerate() {
            if index > 0 {
                words.push(std::mem::take(&mut word));
            }
            if !part.is_empty() {
                word.push(span.style.of(part));
            }
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Gives a style to the pieces that have none.
fn with_style(mut pieces: Vec<Piece>, style: Style) -> Vec<Piece> {
    for piece in pieces.iter_mut().filter(|piece| piece.span.style == Style::Plain) {
        piece.span.style = style;
    }
    pieces
}

fn cell_width(cell: &[Piece]) -> usize {
    cell.iter().map(|piece| piece.span.text.chars().count()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(line: &Line) -> String {
        match line {
            Line::Text(spans) => spans.iter().map(|span| &*span.text).collect(),
            Line::Code(code) => code.clone(),
        }
    }

    fn plain(markdown: &str, width: usize) -> Vec<String> {
        render(markdown, "operate/backups", width).iter().map(text_of).collect()
    }

    #[test]
    fn paragraphs_and_list_items_are_wrapped_but_code_spans_are_not() {
        let markdown = "one two\nthree `a b c`, port\n53. Yes\n\n1. four five\n   six\n2. seven\n";
        assert_eq!(
            plain(markdown, 13),
            ["one two three", "`a b c`, port", "53. Yes", "", "1. four five", "   six", "2. seven"]
        );
        assert_eq!(plain("a `b c d` e", 4), ["a", "`b c d`", "e"]);
    }

    #[test]
    fn code_in_a_list_can_be_copied() {
        let markdown = "- a\n  ```sh\n  cat <<END # [b](c.md)\n    <!-- d -->\n\n  END\n  ```\n";
        assert_eq!(
            plain(markdown, 5),
            ["- a", "```sh", "cat <<END # [b](c.md)", "  <!-- d -->", "", "END", "```"]
        );
    }

    #[test]
    fn comments_and_pictures_leave_no_gap() {
        let markdown = "<!-- a -->\n\n# B\n\n<!-- c\nd -->\n\n![e](e.png)\n\nf\n\n";
        assert_eq!(plain(markdown, 80), ["# B", "", "f"]);
    }

    #[test]
    fn table_is_aligned_only_if_it_fits() {
        let markdown = "| key | meaning |\n|---|---|\n| `a\\|b` | one two |\n| c | |\n";
        assert_eq!(plain(markdown, 14), ["key    meaning", "`a|b`  one two", "c"]);
        assert_eq!(plain(markdown, 13), ["key: `a|b`", "  meaning:", "    one two", "", "key: c"]);
    }

    /// Fails if a page starts to use Markdown that this module does not support.
    #[test]
    fn no_markup_is_left_in_any_page() {
        for page in kontiki_manual::pages() {
            for line in render(page.markdown, page.topic, usize::MAX) {
                if matches!(line, Line::Code(_)) {
                    continue;
                }
                let text = text_of(&line);
                let prose: String = text.split('`').step_by(2).collect();
                for markup in ["](", "<!--", "**", "|---"] {
                    assert!(!prose.contains(markup), "{}: {text}", page.topic);
                }
            }
        }
    }
}
