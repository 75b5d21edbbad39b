//! Generates the table of the files in `assets/`, so that the binary embeds them all without a list
//! that must be maintained by hand.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Assets are served with `nosniff`, so each needs a content type. A file with another extension
/// fails the build.
const CONTENT_TYPES: &[(&str, &str)] = &[
    ("css", "text/css; charset=utf-8"),
    ("html", "text/html; charset=utf-8"),
    ("ico", "image/x-icon"),
    ("js", "text/javascript; charset=utf-8"),
    ("json", "application/json"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("png", "image/png"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("woff2", "font/woff2"),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=assets");
    let mut table = String::from("&[\n");
    add_directory("", &mut table)?;
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out_dir.join("assets.rs"), table + "]\n")
}

/// Adds the files below `directory` to the table. `directory` is relative to `assets/`, and is
/// empty or ends with a slash.
fn add_directory(directory: &str, table: &mut String) -> io::Result<()> {
    let mut entries =
        fs::read_dir(Path::new("assets").join(directory))?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        // Editors leave such files behind.
        if name.starts_with('.') || name.ends_with('~') {
            continue;
        }
        let path = format!("{directory}{name}");
        if entry.path().is_dir() {
            add_directory(&format!("{path}/"), table)?;
            continue;
        }
        let extension = name.rsplit('.').next().unwrap_or_default();
        let Some((_, content_type)) = CONTENT_TYPES.iter().find(|(it, _)| *it == extension) else {
            let message = format!("assets/{path} has no content type. Add one to build.rs.");
            return Err(io::Error::other(message));
        };
        // Copy the content into the table. `include_bytes!` would need an absolute path, so another
        // clone of the repository could not reuse the build.
        let content = fs::read(entry.path())?;
        let _ = writeln!(table, "({path:?}, {content_type:?}, b\"{}\"),", content.escape_ascii());
    }
    Ok(())
}
