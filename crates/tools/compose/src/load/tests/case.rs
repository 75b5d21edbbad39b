//! The format of `*.txt`, in which each case is a small project:
//!
//! ```text
//! === the name of the case
//! flags: -f other.yaml --profile debug
//! env: NAME=value
//! cd: a folder to start in
//! says: a part of the loader's error or warnings
//! --- compose.yaml [bom] [crlf] [latin1] [utf16] [unterminated]
//! the content
//! ```
//! No message may contain `canary`, which stands for a password.

use std::path::PathBuf;

use serde_json::Value;

use crate::load::Options;

#[derive(Default)]
pub struct Case {
    pub name: String,
    pub messages: Vec<String>,
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    start: String,
    /// Each file's header and content.
    files: Vec<(String, String)>,
}

/// A temporary folder, with the project in `project`.
pub struct Folder(tempfile::TempDir);

impl Folder {
    fn root(&self) -> PathBuf {
        self.0.path().canonicalize().unwrap()
    }

    /// Replaces the folder's random path in an answer with `/ROOT`.
    pub fn anonymize(&self, answer: &Value) -> Value {
        serde_json::from_str(&answer.to_string().replace(self.root().to_str().unwrap(), "/ROOT"))
            .unwrap()
    }
}

/// Options with which the environment of the test does not matter.
pub fn isolated(current_dir: PathBuf) -> Options {
    Options {
        current_dir: Some(current_dir),
        environment: Some([("HOME".to_owned(), "/nonexistent/home".to_owned())].into()),
        ..Options::default()
    }
}

impl Case {
    pub fn parse_all(text: &str) -> Vec<Self> {
        let mut cases = Vec::<Self>::new();
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("=== ") {
                cases.push(Self { name: name.to_owned(), ..Self::default() });
                continue;
            }
            let case = cases.last_mut().unwrap();
            if let Some(header) = line.strip_prefix("--- ") {
                case.files.push((header.to_owned(), String::new()));
            } else if let Some((_, content)) = case.files.last_mut() {
                content.extend([line, "\n"]);
            } else {
                match line.split_once(": ").unwrap() {
                    ("flags", flags) => case.flags.extend(flags.split(' ').map(str::to_owned)),
                    ("env", pair) => {
                        let (name, value) = pair.split_once('=').unwrap();
                        case.environment.push((name.to_owned(), value.to_owned()));
                    }
                    ("cd", start) => case.start = start.to_owned(),
                    ("says", message) => case.messages.push(message.to_owned()),
                    _ => panic!("unknown line {line:?}"),
                }
            }
        }
        cases
    }

    pub fn write(&self) -> Folder {
        let folder = Folder(tempfile::tempdir().unwrap());
        let project = folder.root().join("project");
        std::fs::create_dir_all(project.join(&self.start)).unwrap();
        for (header, content) in &self.files {
            let words: Vec<&str> = header.split(' ').collect();
            let path = project.join(words[0]);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, encode(content, &words[1..])).unwrap();
        }
        folder
    }

    pub fn options(&self, folder: &Folder) -> Options {
        let start = folder.root().join("project").join(&self.start);
        let mut options = isolated(start.components().collect());
        options.environment.as_mut().unwrap().extend(self.environment.clone());
        for pair in self.flags.chunks(2) {
            let value = pair[1].clone();
            match pair[0].as_str() {
                "-f" => options.files.push(value.into()),
                "-p" => options.project_name = Some(value),
                "--env-file" => options.env_files.push(value.into()),
                "--profile" => options.profiles.push(value),
                "--project-directory" => options.project_directory = Some(value.into()),
                other => panic!("unknown flag {other}"),
            }
        }
        options
    }
}

fn encode(content: &str, ways: &[&str]) -> Vec<u8> {
    let mut text = content.to_owned();
    if ways.contains(&"unterminated") {
        text.truncate(text.trim_end().len());
    }
    if ways.contains(&"crlf") {
        text = text.replace('\n', "\r\n");
    }
    if ways.contains(&"bom") || ways.contains(&"utf16") {
        text.insert(0, '\u{feff}');
    }
    if ways.contains(&"utf16") {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    } else if ways.contains(&"latin1") {
        text.chars().map(|c| c as u8).collect()
    } else {
        text.into_bytes()
    }
}
