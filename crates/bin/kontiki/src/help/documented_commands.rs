//! Checks that the parser accepts every `kontiki` command line in the README and in `docs/`.
//!
//! A line in a code block must be complete. A mention in the text, such as `kontiki upgrade`, may
//! lack arguments, but the commands and flags that it names must exist.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::commands::Cli;
use crate::help;

/// Values for the placeholders in the docs, where the parser does not accept arbitrary text.
const PLACEHOLDERS: [(&str, &str); 6] = [
    ("BENCHMARK", "get"),
    ("COMMAND", "status"),
    ("N", "1"),
    ("ROLE", "server"),
    ("TOPIC", "reference/cli"),
    ("TOPIC#SECTION", "reference/cli#output"),
];

/// The characters at which the shell ends a command's arguments.
const OPERATORS: [char; 7] = ['|', '&', ';', '(', ')', '<', '>'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    CodeBlock,
    Text,
}

fn markdown_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("the folder is readable") {
        let path = entry.expect("the folder is readable").path();
        if path.is_dir() {
            found.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// The `kontiki` commands in the code blocks and code spans of a page.
fn commands_of_page(page: &str) -> Vec<(Place, String)> {
    let mut found = Vec::new();
    for (idx, part) in page.split("```").enumerate() {
        let (place, code, separator) = if idx.is_multiple_of(2) {
            (Place::Text, part.replace('\n', " "), '`')
        } else {
            (Place::CodeBlock, part.replace("\\\n", " "), '\n')
        };
        // A block's first line names its language. In the text, every second piece is a span.
        let step = if place == Place::Text { 2 } else { 1 };
        for line in code.split(separator).skip(1).step_by(step) {
            found.extend(commands_of_line(line).into_iter().map(|command| (place, command)));
        }
    }
    found
}

fn commands_of_line(line: &str) -> Vec<String> {
    let code = line.split_once("# ").map_or(line, |(code, _comment)| code);
    let mut found = Vec::new();
    for segment in code.split(OPERATORS) {
        let words: Vec<&str> =
            segment.split_whitespace().skip_while(|word| precedes_program(word)).collect();
        if words.first() == Some(&"kontiki") {
            found.push(words.join(" "));
        }
    }
    found
}

/// Whether a word is a prompt, a variable's assignment, or `sudo` or one of its flags.
fn precedes_program(word: &str) -> bool {
    matches!(word, "$" | "sudo" | "-E") || word.contains('=')
}

/// Arguments are split at spaces, so a documented one may have quotes but no spaces.
fn check(place: Place, command: &str) -> Result<(), clap::Error> {
    let words = command.split(' ').filter(|word| *word != "...").map(fill_in);
    match help::parse(Cli::command(), words.collect()) {
        Ok(_) => Ok(()),
        Err(error) if !error.use_stderr() => Ok(()),
        Err(error) if place == Place::Text && is_only_incomplete(&error) => Ok(()),
        Err(error) => Err(error),
    }
}

fn fill_in(word: &str) -> OsString {
    let word = word.trim_matches(['"', '\'']);
    let placeholder = PLACEHOLDERS.iter().find(|(name, _)| *name == word);
    OsString::from(placeholder.map_or(word, |(_, value)| *value))
}

fn is_only_incomplete(error: &clap::Error) -> bool {
    match error.kind() {
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        // clap reports a flag without its value as an empty value.
        ErrorKind::InvalidValue => matches!(
            error.get(ContextKind::InvalidValue),
            Some(ContextValue::String(value)) if value.is_empty()
        ),
        _ => false,
    }
}

#[test]
fn parser_accepts_every_documented_command() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut pages = markdown_files(&root.join("docs"));
    pages.push(root.join("README.md"));
    let mut n_commands = 0;
    let mut problems = Vec::new();
    for page in &pages {
        for (place, command) in commands_of_page(&fs::read_to_string(page).unwrap()) {
            n_commands += 1;
            if let Err(error) = check(place, &command) {
                problems.push(format!("{}: `{command}`: {error}", page.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(n_commands > 200, "only {n_commands} commands found");
}

#[test]
fn commands_are_found_in_pipes_and_across_lines() {
    let page = "Run `kontiki\nlist`, not `kontiki-NAME` or kontiki stop.\n\
                ```console\n\
                $ sudo kontiki up \\\n    --detach    # or kontiki start\n\
                kontiki sample | A=b kontiki apply -f - >log && kubectl --context kontiki get pods\n\
                version=$(kontiki version)\n\
                ```\n";
    let expected = [
        (Place::Text, "kontiki list"),
        (Place::CodeBlock, "kontiki up --detach"),
        (Place::CodeBlock, "kontiki sample"),
        (Place::CodeBlock, "kontiki apply -f -"),
        (Place::CodeBlock, "kontiki version"),
    ];
    assert_eq!(commands_of_page(page), expected.map(|(place, line)| (place, line.to_owned())));
}

#[test]
fn only_the_text_may_leave_out_arguments() {
    for (command, is_valid_in_text, is_valid_in_block) in [
        ("kontiki agent --hollow N", true, true),
        ("kontiki install ROLE --help", true, true),
        ("kontiki upgrade", true, false),
        ("kontiki install agent --join ...", true, false),
        ("kontiki stauts", false, false),
        ("kontiki upgrade --unknown", false, false),
        ("kontiki token create --role admin", false, false),
        ("kontiki down --now --timeout 1", false, false),
    ] {
        assert_eq!(check(Place::Text, command).is_ok(), is_valid_in_text, "{command}");
        assert_eq!(check(Place::CodeBlock, command).is_ok(), is_valid_in_block, "{command}");
    }
}
