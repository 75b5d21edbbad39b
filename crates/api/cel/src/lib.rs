//! CEL, the expression language of Kubernetes: an expression is compiled once, and evaluated on
//! JSON with a limited cost.
//!
//! ```text
//! source ─ lexer ─ parser ─▶ tree ─ checker ─▶ Program ─ evaluator(variables, budget) ─▶ Value
//! ```
//!
//! This is Kontiki's own implementation, because no library offers all of: a cost budget at run
//! time, upstream's error messages with positions, evaluation on borrowed JSON, and Kubernetes'
//! function libraries. See `docs/design/dependencies.md`.
//!
//! Deliberately absent: protobuf messages, a clock.

pub mod admission;
mod ast;
mod authorizer;
mod budget;
mod check;
mod cost;
pub mod device_selector;
mod environment;
mod error;
mod eval;
mod formats;
mod functions;
mod lexer;
pub mod mutation;
mod parser;
mod program;
mod schema_types;
#[cfg(test)]
mod tests;
mod time;
mod types;
mod url;
mod value;

pub use authorizer::{Authorizer, Authz, Check, Decision};
pub use budget::{Budget, MATCH_CONDITIONS_UNITS, PER_CALL_UNITS, TOTAL_UNITS};
pub use cost::{ChildBounds, SizeBounds};
pub use environment::Environment;
pub use error::{CompileError, EvalError};
pub use formats::is_base64;
pub use program::{Program, Variables};
pub use schema_types::type_of_schema;
pub use time::parse_schema_duration;
pub use types::{ListSemantics, Type, escape_property, is_reserved_word};
pub use url::is_request_uri;
pub use value::Value;
