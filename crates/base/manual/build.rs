//! Generates the table of the manual's pages from the Markdown files in `docs/`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The path is relative, so that several checkouts with a shared target directory can reuse the
/// output of this script.
const DOCS: &str = "../../../docs";

/// The directories of `docs/` that are written for users, in the order in which they are listed.
/// The other directories are for contributors, who have the source.
const CHAPTERS: [&str; 4] = ["start", "guides", "operate", "reference"];

fn main() -> io::Result<()> {
    let mut table = String::from("&[\n");
    for chapter in CHAPTERS {
        println!("cargo::rerun-if-changed={DOCS}/{chapter}");
        add_chapter(chapter, &mut table).map_err(|error| {
            io::Error::other(format!("failed to embed the pages in docs/{chapter}: {error}"))
        })?;
    }
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out_dir.join("pages.rs"), table + "]\n")
}

fn add_chapter(chapter: &str, table: &mut String) -> io::Result<()> {
    let directory = Path::new(DOCS).join(chapter);
    let mut names = Vec::new();
    for entry in fs::read_dir(&directory)? {
        let file_name = entry?.file_name().to_string_lossy().into_owned();
        // Skip hidden files, such as the temporary files of editors.
        if let Some(name) = file_name.strip_suffix(".md")
            && !name.starts_with('.')
        {
            names.push(name.to_owned());
        }
    }
    names.sort();
    for name in names {
        // Embed the text as a literal. `include_str!` would need an absolute path, which would tie
        // the generated file to this checkout.
        let markdown = fs::read_to_string(directory.join(format!("{name}.md")))?;
        let Some(title) = markdown.lines().find_map(|line| line.strip_prefix("# ")) else {
            return Err(io::Error::other(format!("{name}.md has no title")));
        };
        let topic = format!("{chapter}/{name}");
        let _ = writeln!(
            table,
            "Page {{ topic: {topic:?}, title: {title:?}, markdown: {markdown:?} }},"
        );
    }
    Ok(())
}
