//! `/logs/`: the machine's log folder, as a kubelet shows it.
//!
//! Pods may write there (a `hostPath`), so no link is followed: one that was put there must not show another file.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use http::StatusCode;
use http::header::{CONTENT_LENGTH, HeaderValue};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

use super::{Answer, HTML, TEXT, respond, streamed};

/// Where the machine keeps its logs.
const FOLDER: &str = "/var/log";
/// Names of a folder that are listed.
const NAMES: usize = 10_000;

/// Answers for a path below `/logs`.
pub(super) async fn serve(path: &str) -> Answer {
    let wanted = decoded(path.trim_matches('/'));
    let found = tokio::task::spawn_blocking(move || open(Path::new(FOLDER), &wanted)).await;
    match found {
        Ok(Ok(Found::Folder(page))) => respond(StatusCode::OK, HTML, page),
        Ok(Ok(Found::File(file, n_bytes))) => {
            // A file that grows meanwhile is shown as it was.
            let content = tokio::fs::File::from_std(file).take(n_bytes);
            let mut answer = streamed(StatusCode::OK, TEXT, ReaderStream::new(content));
            let headers = answer.headers_mut();
            headers.insert(CONTENT_LENGTH, HeaderValue::from(n_bytes));
            answer
        }
        Ok(Err(Errno::ENOENT | Errno::ENOTDIR)) => {
            respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n")
        }
        Ok(Err(error)) => respond(StatusCode::FORBIDDEN, TEXT, format!("{}\n", error.desc())),
        Err(_) => respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, "cancelled\n"),
    }
}

enum Found {
    Folder(String),
    File(File, u64),
}

fn open(root: &Path, wanted: &str) -> nix::Result<Found> {
    let io = |error: std::io::Error| Errno::from_raw(error.raw_os_error().unwrap_or(0));
    let folder = File::open(root).map_err(io)?;
    let within = if wanted.is_empty() { "." } else { wanted };
    let how = OpenHow::new()
        // A pipe that nobody writes to holds nobody up.
        .flags(OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let found: OwnedFd = openat2(&folder, within, how)?;
    let file = File::from(found);
    let about = file.metadata().map_err(io)?;
    if about.is_file() {
        return Ok(Found::File(file, about.len()));
    }
    if !about.is_dir() {
        return Err(Errno::EACCES);
    }
    // By the open folder: its path may be another's by now.
    let open = PathBuf::from(format!(
        "/proc/self/fd/{}",
        std::os::fd::AsRawFd::as_raw_fd(&file)
    ));
    let mut names: Vec<String> = std::fs::read_dir(open)
        .map_err(io)?
        .flatten()
        .take(NAMES)
        .map(|entry| {
            let slash = if entry.path().is_dir() { "/" } else { "" };
            format!("{}{slash}", entry.file_name().to_string_lossy())
        })
        .collect();
    names.sort();
    Ok(Found::Folder(page(wanted, &names)))
}

/// A list of links, as Go's file server writes it; each from the top, for the path may lack its last slash.
fn page(folder: &str, names: &[String]) -> String {
    let mut page = String::from(
        "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n",
    );
    let folder = if folder.is_empty() {
        String::new()
    } else {
        format!("{folder}/")
    };
    for name in names {
        let link = encoded(&format!("/logs/{folder}{name}"));
        page.push_str(&format!("<a href=\"{link}\">{}</a>\n", escaped(name)));
    }
    page.push_str("</pre>\n");
    page
}

fn decoded(path: &str) -> String {
    let mut parts = path.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let code = part
            .get(..2)
            .and_then(|code| u8::from_str_radix(code, 16).ok());
        match code {
            Some(code) => {
                bytes.push(code);
                bytes.extend_from_slice(&part.as_bytes()[2..]);
            }
            None => {
                bytes.push(b'%');
                bytes.extend_from_slice(part.as_bytes());
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn encoded(path: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte);
    let encode = |byte: u8| {
        if plain(byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    path.bytes().map(encode).collect()
}

fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&#34;")
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn files_and_folders_are_shown_and_links_are_not_followed() {
        let root = std::env::temp_dir().join(format!("kontiki-logs-{}", std::process::id()));
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(root.join("pods/<b>.log"), "line").unwrap();
        std::os::unix::fs::symlink("/etc/shadow", root.join("innocent.log")).unwrap();
        std::os::unix::fs::symlink("/etc", root.join("etc")).unwrap();
        let Ok(Found::Folder(page)) = open(&root, "") else {
            panic!("a folder");
        };
        assert!(page.contains("<a href=\"/logs/pods/\">pods/</a>"), "{page}");
        let Ok(Found::Folder(page)) = open(&root, "pods") else {
            panic!("a folder");
        };
        assert!(
            page.contains("<a href=\"/logs/pods/%3Cb%3E.log\">&lt;b&gt;.log</a>"),
            "{page}"
        );
        let Ok(Found::File(mut file, 4)) = open(&root, "pods/<b>.log") else {
            panic!("a file");
        };
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "line");
        assert_eq!(decoded(&encoded("/logs/<b>%.log")), "/logs/<b>%.log");
        for hostile in [
            "innocent.log",
            "etc/shadow",
            "../etc",
            "pods/../../etc",
            "/etc/shadow",
        ] {
            assert!(open(&root, hostile).is_err(), "{hostile}");
        }
        std::fs::remove_dir_all(&root).unwrap();
    }
}
