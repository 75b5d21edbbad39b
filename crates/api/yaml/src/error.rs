//! Parse errors, with their line numbers.

use kontiki_base::limits::NESTING_DEPTH;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Error {
    /// Counted from 1, in the whole text.
    pub line: usize,
    pub problem: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("the text is not UTF-8, nor UTF-16 with a byte order mark. Save the file as UTF-8.")]
    Encoding,
    /// Holds the parser's message.
    #[error("{0}")]
    Syntax(String),
    #[error("only a comment may follow `---` on its line")]
    Separator,
    #[error("the value does not match its tag !!{0}")]
    Tag(String),
    #[error("JSON has no infinity and no NaN. Put the value in quotes.")]
    NotFinite,
    #[error("a key must be a string, a number or a boolean. Is this a template with `{{{{ }}}}`?")]
    Key,
    #[error("the value of `<<` must be a mapping or a list of mappings")]
    Merge,
    #[error("an anchor contains an alias of itself")]
    Cycle,
    #[error("values are nested deeper than {NESTING_DEPTH} levels")]
    TooDeep,
    #[error("the text has too many mappings")]
    TooManyMappings,
    #[error("document contains excessive aliasing")]
    TooManyCopies,
}

impl Problem {
    pub(crate) fn at(self, line: usize) -> Error {
        Error { line, problem: self }
    }
}
