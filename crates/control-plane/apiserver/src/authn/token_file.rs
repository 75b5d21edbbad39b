//! Static bearer tokens from a CSV file, in the format of upstream's `--token-auth-file`.
//!
//! Beyond upstream's format, a file may have comments, spaces around its columns, and groups in
//! several unquoted columns.

use std::collections::HashMap;

use csv::{ReaderBuilder, StringRecord, Trim};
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

/// Accepted bearer tokens. The list can be reloaded at any time. Only hashes are stored, so that
/// the time of a lookup reveals nothing about the tokens.
#[derive(Debug, Default)]
pub struct Tokens(RwLock<HashMap<[u8; 32], User>>);

impl Tokens {
    /// Replaces the list with the contents of a CSV file, one `token,user,uid,"group1,group2"` per
    /// record.
    pub fn load(&self, csv: &str) -> Result<(), TokensError> {
        let mut users = HashMap::new();
        let mut lines = (1..).zip(csv.trim_start_matches('\u{feff}').lines());
        while let Some((line, first)) = lines.next() {
            let first = first.trim();
            if first.is_empty() || first.starts_with('#') {
                continue;
            }
            let malformed = || TokensError { line };
            let record =
                join_record(first, lines.by_ref().map(|(_, text)| text)).ok_or_else(malformed)?;
            let columns = split_columns(&record).ok_or_else(malformed)?;
            if columns[0].is_empty() {
                tracing::warn!(line, "token list: ignoring a line without a token");
                continue;
            }
            let user = parse_user(&columns, record.contains('"'), line).ok_or_else(malformed)?;
            if users.insert(digest(&columns[0]), user).is_some() {
                tracing::warn!(
                    line,
                    "token list: this line replaces an earlier one with the same token"
                );
            }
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

/// Joins the lines of a record, and removes the spaces before its columns, after which `csv` would
/// not recognize a quote.
///
/// Returns `None` if a quote stays open, which means that the file was truncated. `csv` would
/// accept that.
fn join_record<'a>(first: &'a str, mut rest: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut record = String::new();
    let mut line = first;
    let mut is_quoted = false;
    loop {
        for c in line.chars() {
            is_quoted ^= c == '"';
            if is_quoted || !c.is_whitespace() || !record.ends_with(',') {
                record.push(c);
            }
        }
        if !is_quoted {
            return Some(record);
        }
        record.push('\n');
        line = rest.next()?;
    }
}

/// The columns of a record, of which there are at least three.
fn split_columns(record: &str) -> Option<StringRecord> {
    let parse = |text: &str| {
        let mut reader =
            ReaderBuilder::new().has_headers(false).trim(Trim::All).from_reader(text.as_bytes());
        let mut records = reader.records();
        let first = records.next()?.ok()?;
        if records.next().is_some() { None } else { Some(first) }
    };
    let mut columns = parse(record)?;
    // A spreadsheet that expects semicolons treats the line as one cell, and quotes it as a whole.
    if columns.len() == 1 {
        columns = parse(&columns[0])?;
    }
    // A line break within these columns comes from a missing quote.
    let has_line_break = columns.iter().take(4).any(|column| column.contains('\n'));
    (columns.len() >= 3 && !has_line_break).then_some(columns)
}

/// Upstream ignores the columns after the fourth. In a record without quotes, such as
/// `token,user,uid,dev,ops`, they are read as additional groups, because existing files rely on
/// that.
fn parse_user(columns: &StringRecord, has_quotes: bool, line: usize) -> Option<User> {
    let has_more_groups = !has_quotes
        && columns.get(3).is_some_and(|groups| !groups.is_empty())
        && columns.iter().skip(4).any(|column| !column.is_empty());
    if has_more_groups {
        tracing::warn!(
            line,
            "token list: treating all columns after the third as groups. Put the list of groups \
             in quotes to show which columns are groups."
        );
    }
    let groups = columns
        .iter()
        .skip(3)
        .take(if has_more_groups { usize::MAX } else { 1 })
        .flat_map(|column| column.split(','))
        .map(str::trim)
        .filter(|group| !group.is_empty())
        .map(str::to_owned)
        .collect();
    (!columns[1].is_empty()).then(|| User {
        name: columns[1].to_owned(),
        uid: columns[2].to_owned(),
        groups,
        ..User::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_file_reloads_and_reports_malformed_line() {
        let tokens = Tokens::default();
        tokens.load("# staff\nt1,ann,u1,\"dev,ops\"\nt2, bob ,u2\n").unwrap();
        let ann = tokens.find("t1").unwrap();
        assert_eq!((ann.name.as_str(), ann.uid.as_str()), ("ann", "u1"));
        assert_eq!(ann.groups, ["dev", "ops"]);
        assert_eq!(tokens.find("t2").unwrap().groups, Vec::<String>::new());
        assert_eq!(tokens.load("t3,cy,u3\nnonsense"), Err(TokensError { line: 2 }));
        assert!(tokens.find("t1").is_some(), "a bad list replaces nothing");
        let cut_off = tokens.load("t3,cy,u3,\"dev,op");
        assert_eq!(cut_off, Err(TokensError { line: 1 }));
        tokens.load("\"t3\",\"cy\",\"u3\"\r\n").unwrap();
        assert_eq!(tokens.find("t3").unwrap().name, "cy");
        assert!(tokens.find("t1").is_none());
    }

    /// The user of the token `t`, as `name|uid|group|group`.
    fn user_in(csv: &str) -> String {
        let tokens = Tokens::default();
        tokens.load(csv).unwrap();
        let user = tokens.find("t").unwrap();
        [vec![user.name, user.uid], user.groups].concat().join("|")
    }

    #[test]
    fn columns_are_read_as_csv() {
        for (csv, expected) in [
            (r#"t,"Doe, Ann","CN=ann,O=acme","dev,ops""#, "Doe, Ann|CN=ann,O=acme|dev|ops"),
            (r#"t,"Ann ""Root"" Doe",1"#, r#"Ann "Root" Doe|1"#),
            (r#"t,ann,1,"dev",system:masters"#, "ann|1|dev"),
            ("t,ann,1,,a note", "ann|1"),
            ("u,bob,2,dev,\"a note\r\n# of\r\n\r\nlines\"\r\nt,ann,1,dev,,", "ann|1|dev"),
            ("\u{feff}\"t\",ann,1\r\n,,,\r\n", "ann|1"),
            ("t,bob,2\nt,ann,1", "ann|1"),
        ] {
            assert_eq!(user_in(csv), expected, "{csv}");
        }
    }

    #[test]
    fn spellings_that_upstream_lacks_keep_working() {
        for csv in [
            "  # ann's \"token\n t , \"ann\" ,\t1, \"dev, ops\" ",
            "t,ann,1,dev,ops",
            r#""t,ann,1,""dev,ops""""#,
        ] {
            assert_eq!(user_in(csv), "ann|1|dev|ops", "{csv}");
        }
    }

    #[test]
    fn malformed_record_is_reported_by_its_first_line() {
        for record in [
            "t;ann;1",
            "t,,1",
            "t,\"ann,1\"",
            "t,ann,1,\"dev\nu,bob,2,\"system:masters",
            "t,ann,1,dev,5\" disk\nu,bob,2,dev,3\" disk",
        ] {
            let loaded = Tokens::default().load(&format!("v,cy,3,dev,\"two\nlines\"\n{record}\n"));
            assert_eq!(loaded, Err(TokensError { line: 3 }), "{record}");
        }
    }
}
