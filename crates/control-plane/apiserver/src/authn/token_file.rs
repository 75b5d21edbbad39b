//! Static bearer tokens from a CSV file, in the format of upstream's `--token-auth-file`.

use std::collections::HashMap;

use parking_lot::RwLock;
use sha2::{Digest, Sha256};

use crate::request::User;

/// A token list that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("token list, line {line}: expected token,user,uid[,\"group1,group2\"]")]
pub struct TokensError {
    /// The number of the malformed line, starting at 1.
    pub line: usize,
}

/// Accepted bearer tokens. The list can be reloaded at any time. Only hashes are stored, so that the time of a lookup reveals
/// nothing about the tokens.
#[derive(Debug, Default)]
pub struct Tokens(RwLock<HashMap<[u8; 32], User>>);

impl Tokens {
    /// Replaces the list with the contents of a CSV file, one `token,user,uid,"group1,group2"` per line.
    pub fn load(&self, csv: &str) -> Result<(), TokensError> {
        let mut users = HashMap::new();
        for (idx, line) in csv.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (token, user) = parse_line(line).ok_or(TokensError { line: idx + 1 })?;
            users.insert(digest(token), user);
        }
        *self.0.write() = users;
        Ok(())
    }

    pub fn insert(&self, token: &str, user: User) {
        self.0.write().insert(digest(token), user);
    }

    pub(super) fn find(&self, token: &str) -> Option<User> {
        self.0.read().get(&digest(token)).cloned()
    }
}

fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

fn parse_line(line: &str) -> Option<(&str, User)> {
    // An unclosed quote means that the line was truncated.
    if line.matches('"').count() % 2 == 1 {
        return None;
    }
    // Spreadsheets may quote every column.
    let mut columns = line
        .splitn(4, ',')
        .map(|column| column.trim().trim_matches('"'));
    let (token, name, uid) = (columns.next()?, columns.next()?, columns.next()?);
    if token.is_empty() || name.is_empty() {
        return None;
    }
    let groups = columns.next().unwrap_or_default();
    let groups = groups
        .split(',')
        .map(str::trim)
        .filter(|group| !group.is_empty());
    let groups = groups.map(str::to_owned).collect();
    Some((
        token,
        User {
            name: name.to_owned(),
            uid: uid.to_owned(),
            groups,
            ..User::default()
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_file_reloads_and_reports_malformed_line() {
        let tokens = Tokens::default();
        tokens
            .load("# staff\nt1,ann,u1,\"dev,ops\"\nt2, bob ,u2\n")
            .unwrap();
        let ann = tokens.find("t1").unwrap();
        assert_eq!((ann.name.as_str(), ann.uid.as_str()), ("ann", "u1"));
        assert_eq!(ann.groups, ["dev", "ops"]);
        assert_eq!(tokens.find("t2").unwrap().groups, Vec::<String>::new());
        assert_eq!(
            tokens.load("t3,cy,u3\nnonsense"),
            Err(TokensError { line: 2 })
        );
        assert!(tokens.find("t1").is_some(), "a bad list replaces nothing");
        let cut_off = tokens.load("t3,cy,u3,\"dev,op");
        assert_eq!(cut_off, Err(TokensError { line: 1 }));
        tokens.load("\"t3\",\"cy\",\"u3\"\r\n").unwrap();
        assert_eq!(tokens.find("t3").unwrap().name, "cy");
        assert!(tokens.find("t1").is_none());
    }
}
