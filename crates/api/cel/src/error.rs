//! Errors of expressions, with the messages of cel-go, which Kubernetes users know.

/// The maximum number of reported errors for an expression.
pub(super) const MAX_ISSUES: usize = 20;

/// An expression that can't be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct CompileError {
    /// The full message: each issue with its source line.
    text: String,
    pub(crate) issues: Vec<Issue>,
    is_result_type_error: bool,
}

/// One problem in an expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issue {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    pub message: String,
}

impl CompileError {
    /// Builds the error from issues given as (byte offset in the source, message).
    pub(super) fn new(source: &str, mut issues: Vec<(u32, String)>) -> Self {
        issues.sort_by_key(|(offset, _)| *offset);
        issues.truncate(MAX_ISSUES);
        let issues: Vec<Issue> = issues
            .into_iter()
            .map(|(offset, message)| Issue::at_offset(source, offset, message))
            .collect();
        let texts: Vec<String> = issues.iter().map(|issue| issue.render(source)).collect();
        let text = texts.join("\n");
        Self { text, issues, is_result_type_error: false }
    }

    /// The expression has the wrong result type.
    pub(super) fn result(message: String) -> Self {
        Self { is_result_type_error: true, ..Self::without_position(message) }
    }

    /// Whether the expression is valid but has the wrong result type.
    pub fn is_result_type_error(&self) -> bool {
        self.is_result_type_error
    }

    /// The detail of the validation error for a field that contains the expression.
    pub fn detail(&self) -> String {
        if self.is_result_type_error {
            self.text.clone()
        } else {
            format!("compilation failed: {}", self.text)
        }
    }

    /// An issue of the expression as a whole.
    pub(super) fn without_position(message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            text: message.clone(),
            issues: vec![Issue { line: 1, column: 1, message }],
            is_result_type_error: false,
        }
    }
}

impl Issue {
    fn at_offset(source: &str, offset: u32, message: String) -> Self {
        let before = source.get(..offset as usize).unwrap_or(source);
        let line_start = before.rfind('\n').map_or(0, |i| i + 1);
        Self {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            message,
        }
    }

    fn render(&self, source: &str) -> String {
        let line = source.lines().nth(self.line - 1).unwrap_or_default();
        let dots = ".".repeat(self.column - 1);
        format!(
            "ERROR: <input>:{}:{}: {}\n | {line}\n | {dots}^",
            self.line, self.column, self.message
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// A runtime error, such as a missing key or a division by zero.
    #[error("{0}")]
    Failed(String),
    /// The operands of an operator or a function have the wrong types.
    #[error("no such overload")]
    NoSuchOverload,
    /// The budget is exhausted. Unlike other errors, `||` and `&&` do not absorb this one.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostExceeded,
}

impl EvalError {
    pub fn failed(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }

    pub(super) fn no_such_key(key: &str) -> Self {
        Self::Failed(format!("no such key: {key}"))
    }

    pub(super) fn no_such_overload() -> Self {
        Self::NoSuchOverload
    }
}
