//! The flags that select machine-readable output: `-o json`, `-o yaml` and `--json`.

use anyhow::Result;
use serde_json::Value;

use crate::output;

/// The flags of a command that prints either text for people or one document for programs.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct FormatArgs {
    /// Print a document in this format instead of text
    #[arg(id = "output", short, long, value_name = "FORMAT")]
    format: Option<Format>,
    /// The same as `-o json`
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    Json,
    Yaml,
}

impl FormatArgs {
    /// Whether a document was requested. Standard output must then contain nothing else.
    pub fn is_document(self) -> bool {
        self.json || self.format.is_some()
    }

    /// Prints the document in the requested format.
    pub fn print(self, document: &Value) -> Result<()> {
        match self.format {
            Some(Format::Yaml) => output::document(&to_yaml(document)?),
            Some(Format::Json) | None => output::json(document),
        }
        Ok(())
    }
}

pub fn to_yaml(document: &Value) -> Result<String> {
    // Each value stays on the line of its key, where scripts look for it.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(serde_saphyr::to_string_with_options(document, options)?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        format: FormatArgs,
    }

    fn parse(line: &str) -> Option<FormatArgs> {
        let words = ["kontiki"].into_iter().chain(line.split_whitespace());
        Some(Command::try_parse_from(words).ok()?.format)
    }

    #[test]
    fn formats_are_spelled_as_in_kubectl() {
        assert!(!parse("").unwrap().is_document());
        assert!(parse("--json").unwrap().is_document());
        for line in ["-o yaml", "-oyaml", "-o=yaml", "--output yaml"] {
            assert_eq!(parse(line).unwrap().format, Some(Format::Yaml), "{line}");
        }
        for line in ["-o wide", "-o yaml --json"] {
            assert!(parse(line).is_none(), "{line}");
        }
    }

    #[test]
    fn yaml_has_the_same_value_as_json() {
        let texts = ["", "007", "no", "null", "1e3", "a: b", "a\nb\n", "\u{1b}[2J"];
        let document = json!({"texts": texts, "none": null, "empty": [], "big": u64::MAX});
        let yaml = to_yaml(&document).unwrap();
        assert_eq!(serde_saphyr::from_str::<Value>(&yaml).unwrap(), document);
    }
}
