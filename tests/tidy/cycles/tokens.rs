//! Splits Rust source into tokens, just precisely enough to find its paths and modules.

/// Keywords of the items that end with a block or a semicolon, but never with a comma.
const ITEM_KEYWORDS: &[&str] = &["enum", "fn", "impl", "let", "struct", "trait", "type"];
const CFG_TEST: &[&str] = &["#", "[", "cfg", "(", "test", ")", "]"];

/// Returns the words and the punctuation of `source`. Leaves out comments, string and character
/// literals, and everything that is marked `#[cfg(test)]`.
pub fn product_code(source: &str) -> Vec<&str> {
    let all = split(source);
    let mut rest = all.as_slice();
    let mut kept = Vec::new();
    while let Some((token, tail)) = rest.split_first() {
        if let Some(item) = rest.strip_prefix(CFG_TEST) {
            rest = &item[item_len(item)..];
        } else {
            kept.push(*token);
            rest = tail;
        }
    }
    kept
}

/// The number of tokens in the item, statement or field with which `tokens` begins.
pub fn item_len(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let mut is_item = false;
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return index,
            "}" if depth == 1 => return index + 1,
            ")" | "]" | "}" => depth -= 1,
            ";" if depth == 0 => return index + 1,
            "," if depth == 0 && !is_item => return index + 1,
            word => is_item |= ITEM_KEYWORDS.contains(&word),
        }
    }
    tokens.len()
}

pub fn is_word(token: &str) -> bool {
    token.starts_with(is_word_char)
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn split(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while let Some(first) = rest.chars().next() {
        if let Some(after) = skip_comment(rest).or_else(|| skip_literal(rest)) {
            rest = after.trim_start();
            continue;
        }
        let len = if is_word_char(first) {
            rest.find(|c| !is_word_char(c)).unwrap_or(rest.len())
        } else if rest.starts_with("::") {
            2
        } else {
            first.len_utf8()
        };
        tokens.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    tokens
}

/// If `text` begins with a comment, returns what follows the comment.
fn skip_comment(text: &str) -> Option<&str> {
    if text.starts_with("//") {
        return Some(text.split_once('\n').map_or("", |(_, rest)| rest));
    }
    let mut rest = text.strip_prefix("/*")?;
    while !rest.starts_with("*/") {
        // Block comments can be nested.
        rest = skip_nested_comment(rest).or_else(|| skip_char(rest))?;
    }
    rest.strip_prefix("*/")
}

fn skip_nested_comment(text: &str) -> Option<&str> {
    if text.starts_with("/*") { skip_comment(text) } else { None }
}

/// If `text` begins with a string or character literal, returns what follows the literal.
fn skip_literal(text: &str) -> Option<&str> {
    if let Some(raw) = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let hashes = &raw[..raw.find(|c| c != '#')?];
        let content = raw[hashes.len()..].strip_prefix('"')?;
        return Some(content.split_once(&format!("\"{hashes}"))?.1);
    }
    if let Some(escaped) = text.strip_prefix("'\\") {
        return Some(skip_char(escaped)?.split_once('\'')?.1);
    }
    if let Some(content) = text.strip_prefix('\'') {
        // A lifetime has no closing quote.
        return skip_char(content)?.strip_prefix('\'');
    }
    let mut rest = text.strip_prefix('"')?;
    while !rest.starts_with('"') {
        rest = skip_char(rest.strip_prefix('\\').unwrap_or(rest))?;
    }
    skip_char(rest)
}

fn skip_char(text: &str) -> Option<&str> {
    text.strip_prefix(|_| true)
}
