//! Reads log files as the engine writes them.

use std::fs;
use std::io::Write as _;

use futures::FutureExt as _;
use serde_json::json;
use tempfile::TempDir;

use super::lines::MAX_HELD_BYTES;
use super::*;

const PART_BYTES: usize = 16 * 1024;

struct LogDir(TempDir);

impl LogDir {
    fn new() -> Self {
        let dir = Self(TempDir::new().unwrap());
        dir.append(b"");
        dir
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("c-json.log")
    }

    fn append(&self, bytes: &[u8]) {
        let mut options = fs::File::options();
        let mut file = options.create(true).append(true).open(self.path()).unwrap();
        file.write_all(bytes).unwrap();
    }

    /// Writes text in parts of 16 KiB, at a number of seconds after 1970.
    fn write(&self, stream: &str, second: u8, text: &str) {
        for part in text.as_bytes().chunks(PART_BYTES) {
            let log = std::str::from_utf8(part).unwrap();
            let time = format!("1970-01-01T00:00:{second:02}.5Z");
            let record = json!({"log": log, "stream": stream, "attrs": {"a": "b"}, "time": time});
            self.append(format!("{record}\n").as_bytes());
        }
    }

    fn rotate(&self) {
        fs::rename(self.path(), self.0.path().join("c-json.log.1")).unwrap();
        self.append(b"");
    }

    async fn text(&self, options: LogOptions) -> String {
        collect(read(Reader::open(&self.path(), Format::Docker, &options).unwrap(), None)).await
    }

    async fn tail(&self, n_lines: i64) -> String {
        let options = LogOptions { tail_lines: Some(n_lines), ..LogOptions::default() };
        self.text(options).await
    }
}

async fn collect(log: Log) -> String {
    let chunks: Vec<Bytes> = log.try_collect().await.unwrap();
    String::from_utf8(chunks.concat()).unwrap()
}

fn with_timestamps() -> LogOptions {
    LogOptions { timestamps: true, ..LogOptions::default() }
}

fn stamp(second: u8) -> String {
    format!("1970-01-01T00:00:{second:02}.500000000Z")
}

#[tokio::test]
async fn long_line_is_one_line_despite_rotation_and_the_other_stream() {
    let dir = LogDir::new();
    let half = "x".repeat(5 * PART_BYTES);
    dir.write("stdout", 1, "first\n");
    dir.write("stdout", 2, &half);
    dir.write("stderr", 3, "warning\n");
    dir.rotate();
    dir.write("stdout", 2, &format!("{half}\n"));
    dir.write("stderr", 4, "no line feed");
    let long = format!("{half}{half}\n");
    let lines = ["first\n", "warning\n", &long, "no line feed"];
    for n_lines in 0..=5_usize {
        let expected = lines[4_usize.saturating_sub(n_lines)..].concat();
        assert!(dir.tail(n_lines as i64).await == expected, "{n_lines}");
    }
    let stamped = [1, 3, 2, 4]
        .into_iter()
        .zip(lines)
        .map(|(second, line)| format!("{} {line}", stamp(second)));
    assert!(dir.text(with_timestamps()).await == stamped.collect::<String>());
    let since =
        |since_unix_ms| LogOptions { since_unix_ms: Some(since_unix_ms), ..LogOptions::default() };
    assert_eq!(dir.text(since(3500)).await, "warning\nno line feed");
    assert_eq!(dir.text(since(3501)).await, "no line feed");
}

#[tokio::test]
async fn line_too_long_to_hold_back_has_one_timestamp() {
    let dir = LogDir::new();
    let line = "x".repeat(3 * MAX_HELD_BYTES) + "\n";
    dir.write("stdout", 1, "first\n");
    dir.write("stdout", 2, &line);
    let options = LogOptions { tail_lines: Some(1), ..with_timestamps() };
    assert!(dir.text(options).await == format!("{} {line}", stamp(2)));
}

#[tokio::test]
async fn damaged_records_are_skipped() {
    let dir = LogDir::new();
    dir.write("stdout", 1, "a\n");
    dir.append(b"{\"log\":\"cut\n");
    dir.append(&vec![0; 3 * MAX_RECORD_BYTES]);
    dir.write("stdout", 2, "b\n");
    dir.write("stdout", 3, "c\n");
    dir.append(b"{\"log\":\"still being writ");
    assert_eq!(dir.text(LogOptions::default()).await, "a\nb\nc\n");
    assert_eq!(dir.tail(1).await, "c\n");
    assert_eq!(dir.tail(9).await, "a\nb\nc\n");
}

#[tokio::test]
async fn followed_log_survives_rotation_and_truncation_and_ends_with_the_container() {
    let dir = LogDir::new();
    dir.write("stdout", 1, "old\n");
    let options = LogOptions { follow: true, tail_lines: Some(0), ..LogOptions::default() };
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let reader = Reader::open(&dir.path(), Format::Docker, &options).unwrap();
    let mut log = read(reader, Some(ended.map(drop).boxed()));
    dir.write("stdout", 2, "a\n");
    dir.rotate();
    dir.write("stdout", 3, "b\n");
    dir.rotate();
    dir.write("stdout", 4, "a longer line\n");
    for expected in ["a\n", "b\n", "a longer line\n"] {
        assert_eq!(log.try_next().await.unwrap().unwrap(), expected);
    }
    fs::write(dir.path(), "").unwrap();
    dir.write("stdout", 5, "c\n");
    assert_eq!(log.try_next().await.unwrap().unwrap(), "c\n");
    dir.write("stderr", 6, "last words");
    drop(end);
    assert_eq!(collect(log).await, "last words");
}

#[tokio::test]
async fn cri_records_keep_any_bytes_and_are_found_in_the_middle_of_a_rotation() {
    let dir = LogDir::new();
    dir.append(b"1970-01-01T02:00:01.5+02:00 stdout P a \n");
    dir.append(b"1970-01-01T00:00:02.5Z stderr F \n");
    dir.append(b"damaged\n\0\0");
    dir.append(b"1970-01-01T00:00:03.5Z stdout F:later \xff b\n");
    dir.append(b"1970-01-01T00:00:04.5Z stdout F still being writ");
    fs::rename(dir.path(), rotated_path(&dir.path())).unwrap();
    let bytes = async |options: LogOptions| {
        let log = read(open(dir.path(), Format::Cri, &options).await.unwrap(), None);
        log.try_collect::<Vec<Bytes>>().await.unwrap().concat()
    };
    assert_eq!(bytes(LogOptions::default()).await, b"\na \xff b\n");
    let last = bytes(LogOptions { tail_lines: Some(1), ..with_timestamps() }).await;
    assert_eq!(last, [stamp(1).as_bytes(), b" a \xff b\n"].concat());
}
