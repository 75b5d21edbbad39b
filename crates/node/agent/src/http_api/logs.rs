//! `GET /logs/`: serves the machine's log directory, like a kubelet, and below `access-log/` the
//! access log of the node's proxy.
//!
//! Pods can write there through a `hostPath`, so symbolic links are not followed: they could expose
//! any file.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use http::StatusCode;
use http::header::{CONTENT_LENGTH, HeaderValue};
use kontiki_traffic::ACCESS_LOG_DIR;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

use super::{HTML, HttpResponse, TEXT, respond, streamed};

const LOG_DIR: &str = "/var/log";
const MAX_ENTRIES: usize = 10_000;
const PATH_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub(super) async fn serve(path: &str, data_dir: &Path) -> HttpResponse {
    let relative = decoded(path.trim_matches('/'));
    let wanted = relative.clone();
    let access_log = data_dir.join(ACCESS_LOG_DIR);
    match tokio::task::spawn_blocking(move || find(Path::new(LOG_DIR), &access_log, &wanted)).await
    {
        Ok(Ok(Entry::Directory(names))) => respond(StatusCode::OK, HTML, page(&relative, &names)),
        Ok(Ok(Entry::File(file, n_bytes))) => {
            // If the file grows meanwhile, serve only its original length.
            let content = tokio::fs::File::from_std(file).take(n_bytes);
            let mut response = streamed(StatusCode::OK, TEXT, ReaderStream::new(content));
            response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(n_bytes));
            response
        }
        Ok(Err(Errno::ENOENT | Errno::ENOTDIR)) => {
            respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n")
        }
        Ok(Err(error)) => respond(StatusCode::FORBIDDEN, TEXT, format!("{}\n", error.desc())),
        Err(_) => respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, "cancelled\n"),
    }
}

enum Entry {
    Directory(Vec<String>),
    File(File, u64),
}

/// Opens a path as if the directory of the access log, if it exists, were mounted in `root`.
fn find(root: &Path, access_log: &Path, relative: &str) -> nix::Result<Entry> {
    if !access_log.exists() {
        return open(root, relative);
    }
    let (first, rest) = relative.split_once('/').unwrap_or((relative, ""));
    if first == ACCESS_LOG_DIR {
        return open(access_log, rest);
    }
    let mut entry = open(root, relative)?;
    if let ("", Entry::Directory(names)) = (relative, &mut entry) {
        names.insert(0, format!("{ACCESS_LOG_DIR}/"));
    }
    Ok(entry)
}

fn open(root: &Path, relative: &str) -> nix::Result<Entry> {
    let io = |error: std::io::Error| Errno::from_raw(error.raw_os_error().unwrap_or(0));
    let dir = File::open(root).map_err(io)?;
    let within = if relative.is_empty() { "." } else { relative };
    let how = OpenHow::new()
        // Opening a FIFO without a writer must not block.
        .flags(OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let file = File::from(openat2(&dir, within, how)?);
    let metadata = file.metadata().map_err(io)?;
    if metadata.is_file() {
        return Ok(Entry::File(file, metadata.len()));
    }
    if !metadata.is_dir() {
        return Err(Errno::EACCES);
    }
    // List through the descriptor, because the path may have been replaced by now.
    let mut names: Vec<String> = std::fs::read_dir(format!("/proc/self/fd/{}", file.as_raw_fd()))
        .map_err(io)?
        .flatten()
        .take(MAX_ENTRIES)
        .map(|entry| {
            let slash = if entry.path().is_dir() { "/" } else { "" };
            format!("{}{slash}", entry.file_name().to_string_lossy())
        })
        .collect();
    names.sort();
    Ok(Entry::Directory(names))
}

/// A directory listing like that of Go's file server. Links are absolute, because the URL may lack
/// its trailing slash.
fn page(dir: &str, names: &[String]) -> String {
    let mut page = String::from(
        "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n",
    );
    let dir = if dir.is_empty() { String::new() } else { format!("{dir}/") };
    for name in names {
        let link = format!("/logs/{dir}{name}");
        let link = utf8_percent_encode(&link, PATH_ESCAPES);
        page.push_str(&format!("<a href=\"{link}\">{}</a>\n", escaped(name)));
    }
    page.push_str("</pre>\n");
    page
}

fn decoded(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&#34;")
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn serves_files_and_directories_without_following_symlinks() {
        let root = TempDir::new();
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(root.join("pods/<b>.log"), "line").unwrap();
        std::os::unix::fs::symlink("/etc/shadow", root.join("innocent.log")).unwrap();
        std::os::unix::fs::symlink("/etc", root.join("etc")).unwrap();
        for (dir, link) in [
            ("", "<a href=\"/logs/pods/\">pods/</a>"),
            ("pods", "<a href=\"/logs/pods/%3Cb%3E.log\">&lt;b&gt;.log</a>"),
        ] {
            let Ok(Entry::Directory(names)) = open(&root, dir) else {
                panic!("a folder");
            };
            assert!(page(dir, &names).contains(link), "{names:?}");
        }
        let Ok(Entry::File(mut file, 4)) = open(&root, "pods/<b>.log") else {
            panic!("a file");
        };
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "line");
        let link = utf8_percent_encode("/logs/<b>%.log", PATH_ESCAPES).to_string();
        assert_eq!(decoded(&link), "/logs/<b>%.log");
        for unsafe_path in ["innocent.log", "etc/shadow", "../etc", "pods/../../etc", "/etc/shadow"]
        {
            assert!(open(&root, unsafe_path).is_err(), "{unsafe_path}");
        }
    }

    #[test]
    fn access_log_is_served_and_nothing_else_of_the_data_directory() {
        let root = TempDir::new();
        let data_dir = TempDir::new();
        let access_log = data_dir.join(ACCESS_LOG_DIR);
        std::fs::create_dir(&access_log).unwrap();
        std::fs::write(access_log.join("access.log"), "line").unwrap();
        std::fs::write(data_dir.join("node.key"), "key").unwrap();
        let get = |path: &str| find(&root, &access_log, path);
        assert!(matches!(get(""), Ok(Entry::Directory(names)) if names == ["access-log/"]));
        assert!(
            matches!(get("access-log"), Ok(Entry::Directory(names)) if names == ["access.log"])
        );
        assert!(matches!(get("access-log/access.log"), Ok(Entry::File(_, 4))));
        assert!(get("access-log/../node.key").is_err());
    }
}
