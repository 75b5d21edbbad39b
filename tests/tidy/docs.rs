//! Checks that links to the documentation lead somewhere, and that the book has every page.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::root;

const DOCS: &str = "docs";
const SUMMARY: &str = "docs/SUMMARY.md";
/// Folders with build output or downloaded packages. Hidden folders other than `.github` are
/// skipped too.
const SKIPPED_FOLDERS: [&str; 4] = ["__pycache__", "dist", "node_modules", "target"];

/// The project's text files, by their path from the root. This does not ask git, so that the
/// checks also work in a source archive, and cover a page before it is added.
fn text_files() -> BTreeMap<PathBuf, String> {
    let root = root();
    let mut files = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().flatten() {
            let path = entry.path();
            let kind = entry.file_type().unwrap();
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_hidden = name.starts_with('.') && name != ".github";
            if is_hidden || SKIPPED_FOLDERS.contains(&name.as_str()) || name.ends_with(".log") {
                continue;
            }
            if kind.is_dir() {
                folders.push(path);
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

/// The anchors of a page's headings, as GitHub and mdBook derive them.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in prose_lines(page).filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut slug = heading.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        // A repeated heading gets a number.
        let mut anchor = slug.clone();
        let mut n_repeats = 0;
        while !found.insert(anchor) {
            n_repeats += 1;
            anchor = format!("{slug}-{n_repeats}");
        }
    }
    found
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
    let page = files.get(path).filter(|_| is_page(path))?;
    (!anchors(page).contains(anchor?)).then_some("no such heading")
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

/// Messages, comments and alerts name a page by its path from the root.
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
fn anchors_drop_punctuation_and_number_repeats() {
    let page = "# A replica's `data-dir`\n## From 0.1.0\n```sh\n# comment\n```\n## From 0.1.0\n";
    let expected = ["a-replicas-data-dir", "from-010", "from-010-1"];
    assert_eq!(anchors(page), expected.map(str::to_owned).into());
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
