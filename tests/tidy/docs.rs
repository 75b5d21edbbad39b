//! Checks that links and messages name pages of the documentation that exist, and that the book
//! has every page.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::{dependencies, packages, root};

const DOCS: &str = "docs";
const SUMMARY: &str = "docs/SUMMARY.md";
/// Directories with build output or downloaded packages. Hidden directories other than `.github`
/// are skipped too.
const SKIPPED_DIRECTORIES: [&str; 4] = ["__pycache__", "dist", "node_modules", "target"];

/// The project's text files, by their path from the root. This does not ask git, so that the
/// checks also work in a source archive, and cover a page before it is added.
fn text_files() -> BTreeMap<PathBuf, String> {
    let root = root();
    let mut files = BTreeMap::new();
    let mut directories = vec![root.clone()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().flatten() {
            let path = entry.path();
            let kind = entry.file_type().unwrap();
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_hidden = name.starts_with('.') && name != ".github";
            if is_hidden || SKIPPED_DIRECTORIES.contains(&name.as_str()) || name.ends_with(".log") {
                continue;
            }
            if kind.is_dir() {
                directories.push(path);
            } else if kind.is_file()
                && let Ok(text) = String::from_utf8(fs::read(&path).unwrap())
            {
                files.insert(path.strip_prefix(&root).unwrap().to_owned(), text);
            }
        }
    }
    files
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The lines of a page that are not in a code block.
fn prose_lines(page: &str) -> impl Iterator<Item = &str> {
    let mut is_in_block = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_in_block ^= is_fence;
        !is_fence && !is_in_block
    })
}

/// The targets of a page's inline links and images, except for absolute URLs and empty targets.
fn relative_links(page: &str) -> Vec<String> {
    let prose = prose_lines(page).collect::<Vec<_>>().join("\n");
    let mut found = Vec::new();
    for paragraph in prose.split("\n\n") {
        // Every second piece is a code span.
        let text: String = paragraph.split('`').step_by(2).collect();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        found.extend(targets.filter(|it| !it.is_empty() && !it.contains(':')).map(str::to_owned));
    }
    found
}

/// The paths of pages below `docs/` that a text names, each with its anchor if it has one.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-_".contains(c))
        .map(|word| word.trim_matches(['.', '/']))
        .filter(|word| word.starts_with("docs/"))
        .filter(|word| is_page(Path::new(split_anchor(word).0)))
}

fn split_anchor(target: &str) -> (&str, Option<&str>) {
    target.split_once('#').map_or((target, None), |(path, anchor)| (path, Some(anchor)))
}

/// The file that a link of `page` leads to, as a path from the root.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let (relative, _) = split_anchor(link);
    if relative.is_empty() {
        return page.to_owned();
    }
    let mut path = page.parent().unwrap().to_owned();
    for component in Path::new(relative).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if path.pop() => {}
            other => path.push(other),
        }
    }
    path
}

/// Why a reference to this file and anchor is broken, if it is.
fn problem(
    files: &BTreeMap<PathBuf, String>,
    path: &Path,
    anchor: Option<&str>,
) -> Option<&'static str> {
    if !root().join(path).exists() {
        return Some("no such file");
    }
    if !is_page(path) {
        return None;
    }
    let anchor = anchor?;
    let sections = kontiki_manual::sections(files.get(path)?);
    sections.iter().all(|section| section.anchor != anchor).then_some("no such heading")
}

/// The files below `crates/` that are part of the product, without their tests. String literals
/// that are broken over lines with `\` are joined.
fn product_sources() -> Vec<(PathBuf, String)> {
    let is_test = |path: &Path| {
        let mut names = path.iter().map(|name| name.to_string_lossy());
        names.any(|name| matches!(name.trim_end_matches(".rs"), "tests" | "testing"))
    };
    let files = text_files().into_iter();
    let sources = files.filter(|(path, _)| path.starts_with("crates") && !is_test(path));
    sources.map(|(path, text)| (path, product_code(&text))).collect()
}

fn product_code(text: &str) -> String {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    code.split("\\\n").map(str::trim_start).collect()
}

/// The topics that code names, each with its anchor if it has one. A topic either follows
/// `kontiki help`, or is a whole string literal, which a message or a link is then built from.
fn named_topics(code: &str) -> Vec<&str> {
    let is_in_topic = |c: char| c.is_ascii_alphanumeric() || "/#-_.".contains(c);
    let arguments = code.split("kontiki help ").skip(1);
    let arguments = arguments.filter_map(|rest| rest.split(|c| !is_in_topic(c)).next());
    // This leaves out flags and placeholders.
    let arguments = arguments.filter(|it| it.starts_with(|c: char| c.is_ascii_lowercase()));
    let chapters: BTreeSet<_> =
        kontiki_manual::pages().iter().filter_map(|page| page.topic.split('/').next()).collect();
    let literals = code.split('"').filter(|literal| {
        let chapter = literal.split_once('/').map(|(chapter, _)| chapter);
        chapter.is_some_and(|it| chapters.contains(it)) && literal.chars().all(is_in_topic)
    });
    arguments.map(|argument| argument.trim_end_matches('.')).chain(literals).collect()
}

/// The files of the documentation that code names outside of comments. A path in a macro such as
/// `include_str!` is relative, and is not a message.
fn files_in_messages(code: &str) -> Vec<&str> {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.filter(|line| !line.contains("../docs/")).flat_map(mentions).collect()
}

#[test]
fn messages_name_topics_that_exist() {
    let mut n_topics = 0;
    let mut problems = Vec::new();
    for (path, code) in product_sources() {
        for topic in named_topics(&code) {
            n_topics += 1;
            if !kontiki_manual::exists(topic) {
                problems.push(format!("{}: the manual has no {topic}", path.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(n_topics > 5, "only {n_topics} topics found");
}

/// Users have no checkout, so a path in the source leads them nowhere.
#[test]
fn messages_name_no_files_of_the_documentation() {
    let mut problems = Vec::new();
    for (path, code) in product_sources() {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let files = files_in_messages(&code).into_iter();
            problems.extend(files.map(|file| format!("{}: {file}", path.display())));
        }
    }
    assert!(problems.is_empty(), "write `kontiki help TOPIC` instead:\n{}", problems.join("\n"));
}

#[test]
fn topics_and_files_are_found_in_messages() {
    let code = product_code(
        "// docs/README.md\n\
         f(\"See `kontiki help \\\n    operate/a#b`, `kontiki help --list` or kontiki help c.\");\n\
         g(\"`kontiki help TOPIC`, `kontiki help {page}`\", \"guides/d\", \"apps/v1\");\n\
         h(\"See docs/SUMMARY.md.\");\n\
         #[cfg(test)]\nmod tests { \"`kontiki help e`\" }",
    );
    assert_eq!(named_topics(&code), ["operate/a#b", "c", "guides/d"]);
    assert_eq!(files_in_messages(&code), [SUMMARY]);
}

/// Every crate that depends on the manual is compiled again when a page changes.
#[test]
fn only_the_dashboard_and_the_binary_depend_on_the_manual() {
    for package in packages() {
        let name = package["name"].as_str().unwrap();
        let is_allowed = matches!(name, "kontiki" | "kontiki-dashboard");
        let has_dependency = dependencies(&package, false).any(|it| it == "kontiki-manual");
        assert!(is_allowed || !has_dependency, "{name} may only use the manual in its tests");
    }
}

#[test]
fn links_lead_to_files_and_headings() {
    let files = text_files();
    let mut n_links = 0;
    let mut problems = Vec::new();
    for (page, text) in files.iter().filter(|(path, _)| is_page(path)) {
        for link in relative_links(text) {
            n_links += 1;
            if let Some(problem) = problem(&files, &resolve(page, &link), split_anchor(&link).1) {
                problems.push(format!("{}: {link}: {problem}", page.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(n_links > 500, "only {n_links} links found");
}

/// Comments, scripts and alerts name a page by its path from the root.
#[test]
fn mentioned_pages_exist() {
    let files = text_files();
    let mut n_mentions = 0;
    let mut problems = Vec::new();
    for (file, text) in &files {
        for mention in mentions(text) {
            n_mentions += 1;
            let (path, anchor) = split_anchor(mention);
            if let Some(problem) = problem(&files, Path::new(path), anchor) {
                problems.push(format!("{}: {mention}: {problem}", file.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(n_mentions > 50, "only {n_mentions} mentions found");
}

#[test]
fn summary_and_index_list_every_page() {
    let files = text_files();
    let pages = files.keys().filter(|path| path.starts_with(DOCS) && is_page(path));
    let pages: Vec<_> = pages.filter(|path| *path != Path::new(SUMMARY)).collect();
    for list in [SUMMARY, "docs/README.md"].map(Path::new) {
        let links = relative_links(&files[list]);
        let listed: BTreeSet<_> = links.iter().map(|link| resolve(list, link)).collect();
        let missing: Vec<_> =
            pages.iter().filter(|page| **page != list && !listed.contains(**page)).collect();
        assert!(missing.is_empty(), "{} does not list {missing:?}", list.display());
    }
}

#[test]
fn links_are_only_found_outside_of_code() {
    let page = "[`a`](a.md#x), `[b](b.md)`, [c](https://example.com), [d]()\n\
                ```\n[e](e.md)\n```\n![f\ng](../f.png)\n";
    assert_eq!(relative_links(page), ["a.md#x", "../f.png"]);
    assert_eq!(resolve(Path::new("a/b/c.md"), "../d.md#x"), Path::new("a/d.md"));
    assert_eq!(resolve(Path::new("a/b/c.md"), "#x"), Path::new("a/b/c.md"));
}

#[test]
fn mentions_leave_out_other_sites_and_files() {
    let text = "See docs/SUMMARY.md. (../docs/README.md#reference), docs/book.toml and \
                https://example.com/docs/other.md";
    assert_eq!(mentions(text).collect::<Vec<_>>(), [SUMMARY, "docs/README.md#reference"]);
}
