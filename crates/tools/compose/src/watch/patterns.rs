//! Lists of patterns with the rules of `.dockerignore`: a pattern also matches everything below a
//! matching directory, `!` makes an exception, and the last match wins.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use globset::{GlobBuilder, GlobMatcher};

use crate::load::clean_path;

#[derive(Clone, Default)]
pub struct Patterns {
    /// The directory that the patterns are relative to.
    root: PathBuf,
    patterns: Vec<Pattern>,
}

#[derive(Clone)]
struct Pattern {
    glob: GlobMatcher,
    is_exception: bool,
    /// The components before the first one with a wildcard.
    literal_prefix: PathBuf,
}

impl Patterns {
    pub fn new<'a>(root: &Path, texts: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let texts = texts.into_iter().map(str::trim).filter(|it| !it.is_empty());
        let parse = |text: &str| {
            Pattern::new(root, text).with_context(|| format!("invalid pattern {text:?}"))
        };
        Ok(Self { root: root.to_owned(), patterns: texts.map(parse).collect::<Result<_>>()? })
    }

    /// Reads the ignore file of a build. `DOCKERFILE.dockerignore` takes precedence over the
    /// `.dockerignore` of the context.
    pub fn of_build(context: &Path, dockerfile: &str) -> Result<Self> {
        for name in [format!("{dockerfile}.dockerignore"), ".dockerignore".to_owned()] {
            let path = context.join(name);
            let bytes = match std::fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                bytes => bytes.with_context(|| format!("failed to read {}", path.display()))?,
            };
            let text = String::from_utf8_lossy(&bytes);
            let lines = text.trim_start_matches('\u{feff}').lines();
            // In an ignore file, a leading slash stands for the context.
            let patterns = Self::new(Path::new("/"), lines.filter(|line| !line.starts_with('#')))
                .with_context(|| path.display().to_string())?;
            return Ok(Self { root: context.to_owned(), ..patterns });
        }
        Ok(Self::default())
    }

    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    pub fn matches(&self, path: &Path) -> bool {
        let Ok(relative) = path.strip_prefix(&self.root) else {
            return false;
        };
        let is_match = |pattern: &&Pattern| {
            let mut ancestors = relative.ancestors().filter(|it| !it.as_os_str().is_empty());
            ancestors.any(|it| pattern.glob.is_match(it))
        };
        self.patterns.iter().rfind(is_match).is_some_and(|it| !it.is_exception)
    }

    /// Whether a directory matches, and no exception can apply below it.
    pub fn matches_all_in(&self, directory: &Path) -> bool {
        let relative = directory.strip_prefix(&self.root).unwrap_or(directory);
        let may_apply = |pattern: &Pattern| {
            let prefix = &pattern.literal_prefix;
            pattern.is_exception && (prefix.starts_with(relative) || relative.starts_with(prefix))
        };
        self.matches(directory) && !self.patterns.iter().any(may_apply)
    }
}

impl Pattern {
    fn new(root: &Path, text: &str) -> Result<Self> {
        let path = clean_path(Path::new(text.strip_prefix('!').unwrap_or(text).trim()));
        let relative = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
        let parts: Vec<&str> = relative.split('/').filter(|it| !it.is_empty()).collect();
        let to_glob = |part: &&str| {
            let part = escape_braces(part);
            // To Docker, `**.log` matches at any depth.
            match part.strip_prefix("**").filter(|rest| !rest.is_empty()) {
                Some(rest) => format!("**/*{rest}"),
                None => part,
            }
        };
        let glob = parts.iter().map(to_glob).collect::<Vec<_>>().join("/");
        Ok(Self {
            glob: GlobBuilder::new(&glob).literal_separator(true).build()?.compile_matcher(),
            is_exception: text.starts_with('!'),
            literal_prefix: parts
                .iter()
                .take_while(|it| !it.contains(['*', '?', '[', '\\']))
                .collect(),
        })
    }
}

/// Escapes the braces that globset would read as alternatives. Docker takes them literally.
fn escape_braces(pattern: &str) -> String {
    let mut glob = String::new();
    let mut chars = pattern.chars();
    let mut is_in_class = false;
    while let Some(char) = chars.next() {
        match char {
            // Within a class, globset takes a backslash literally.
            '\\' if is_in_class && chars.as_str().starts_with(['{', '}']) => {}
            '\\' => glob.extend(['\\'].into_iter().chain(chars.next())),
            '{' | '}' if !is_in_class => glob.extend(['\\', char]),
            _ => {
                is_in_class = char == '[' || is_in_class && char != ']';
                glob.push(char);
            }
        }
    }
    glob
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_are_plain_characters_whether_escaped_or_not() {
        for (pattern, matching, other) in [
            (r"\{a,b\}", "{a,b}", "a"),
            (r"**/\{\{name}}.*", "x/{{name}}.rs", "x/name.rs"),
            (r"a\\{b}", r"a\{b}", "a{b}"),
            (r"[{}]a", "}a", "[a"),
            (r"[\{]a", "{a", r"\a"),
            (r"\[{a}", "[{a}", "[a"),
        ] {
            let patterns = Patterns::new(Path::new("/"), [pattern]).unwrap();
            let matches = |name: &str| patterns.matches(&Path::new("/").join(name));
            assert!(matches(matching) && !matches(other), "{pattern}");
        }
    }

    #[test]
    fn ignore_file_is_read_as_by_docker() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let text = "\u{feff}modules/\r\n# comment\r\n/*.md\r\n!README.md\r\n**.log\r\n./out\r\n!out/keep\r\n{a,b}\r\n";
        std::fs::write(root.join(".dockerignore"), text).unwrap();
        let patterns = Patterns::of_build(root, "Dockerfile").unwrap();
        for path in ["modules", "modules/a/b", "a.md", "a.log", "x/y/a.log", "out/a", "{a,b}"] {
            assert!(patterns.matches(&root.join(path)), "{path}");
        }
        for path in ["", "x/modules", "x/a.md", "README.md", "out/keep/a", "a", "# comment"] {
            assert!(!patterns.matches(&root.join(path)), "{path}");
        }
        assert!(patterns.matches_all_in(&root.join("modules")));
        assert!(!patterns.matches_all_in(&root.join("out")));

        // As with `/app/tmp` in the context `/app`.
        std::fs::write(root.join(".dockerignore"), format!("{}/tmp", root.display())).unwrap();
        let patterns = Patterns::of_build(root, "Dockerfile").unwrap();
        assert!(!patterns.matches(&root.join("tmp")));
        assert!(patterns.matches(&root.join(root.strip_prefix("/").unwrap()).join("tmp")));

        std::fs::write(root.join("Dockerfile.dockerignore"), "[").unwrap();
        let error = Patterns::of_build(root, "Dockerfile").err().unwrap();
        assert!(format!("{error:#}").contains("Dockerfile.dockerignore: invalid pattern \"[\""));
    }
}
