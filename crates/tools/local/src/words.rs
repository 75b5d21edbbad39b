//! Formats counts for the messages of commands.

/// Returns a count with its noun, such as `1 node` or `2 nodes`.
pub fn counted(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}
