//! Reads and writes config files.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use kontiki_io::files;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads a config file.
pub fn load<T: DeserializeOwned>(path: &Path) -> Result<T> {
    parse(&files::read(path)?).with_context(|| format!("cannot use {}", path.display()))
}

/// Parses the text of a config file.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    toml::from_str(text).map_err(|error| {
        let message = one_line(&error.to_string());
        match table_of_unknown_key(text, &error) {
            Some(header) => anyhow!(
                "{message}. The key comes after {header}, so it is part of that table. If it \
                 should not be, move it above the first table."
            ),
            None => anyhow!(message),
        }
    })
}

/// Writes a config file.
pub fn save<T: Serialize>(path: &Path, config: &T) -> Result<()> {
    files::write_private(path, toml::to_string(config)?.as_bytes())
}

/// TOML errors span several lines and quote the file. This keeps only the position and the reason.
fn one_line(text: &str) -> String {
    let mut lines = text.lines();
    let position = lines.next().unwrap_or_default();
    let reason = lines.filter(|line| !line.contains('|')).collect::<Vec<_>>().join(" ");
    if reason.is_empty() { position.to_owned() } else { format!("{position}: {}", reason.trim()) }
}

/// If the error is about an unknown key below a table's header, returns that header. This happens
/// when someone appends a key to a file that ends with a table.
fn table_of_unknown_key<'a>(text: &'a str, error: &toml::de::Error) -> Option<&'a str> {
    if !error.message().starts_with("unknown field") {
        return None;
    }
    let (earlier_lines, before_key) = text.get(..error.span()?.start)?.rsplit_once('\n')?;
    // Otherwise the unknown name is a header itself, or part of a dotted key or an inline table.
    if !before_key.trim().is_empty() {
        return None;
    }
    let header = earlier_lines.lines().map(str::trim).rfind(|line| line.starts_with('['))?;
    Some(header.split_once('#').map_or(header, |(header, _comment)| header.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServerConfig;

    #[test]
    fn unknown_keys_are_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.toml");
        std::fs::write(&path, "name = \"a\"\nlisten-adress = \"1.2.3.4:1\"\n").unwrap();
        let error = format!("{:#}", load::<ServerConfig>(&path).unwrap_err());
        assert!(error.contains("listen-adress") && !error.contains('\n'), "{error}");
    }

    #[test]
    fn unknown_key_below_a_header_names_the_table() {
        let error = |text: &str| parse::<ServerConfig>(text).unwrap_err().to_string();
        let joined = "name = \"a\"\r\n[join] # the first replica\r\nendpoint = \"a:6443\"\r\n";
        let appended = error(&format!("{joined}cluster-cidr = \"10.244.0.0/14\"\r\n"));
        assert!(appended.contains("unknown field `cluster-cidr`"), "{appended}");
        assert!(appended.contains("comes after [join], so it is part of"), "{appended}");

        for other_mistake in
            [format!("{joined}[bakup]\n"), format!("{joined}token = 1\n"), "\nnam = 1".to_owned()]
        {
            let message = error(&other_mistake);
            assert!(!message.contains("comes after"), "{message}");
        }
    }
}
