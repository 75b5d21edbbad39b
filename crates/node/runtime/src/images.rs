//! Images that Kontiki builds itself from embedded static binaries, so that it never needs to pull
//! any for its own purposes.
//!
//! An image is an archive for `docker load`. It contains no timestamps or host names, so it gets
//! the same id on every node.

pub mod cluster_tags;
pub mod inventory;
pub mod layers;
pub(crate) mod name;
pub mod store;
pub(crate) mod tar;

use bytes::Bytes;
use futures::StreamExt as _;
use serde_json::json;
use sha2::{Digest, Sha256};

use self::tar::Tar;
use crate::Archive;

/// Reference of the pause image. Nodes only load an image that they do not have, so each change of
/// the program takes a new tag.
pub const PAUSE_IMAGE: &str = "kontiki/pause:3";
/// The references of earlier versions, which may still be on nodes that were upgraded.
pub const OLD_PAUSE_IMAGES: &[&str] = &["kontiki/pause:1", "kontiki/pause:2"];
/// Repository of the sample server's images, tagged `v1`, `v2`, ...
pub const SAMPLE_REPOSITORY: &str = "kontiki-sample";

const PAUSE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));
const SAMPLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/sample"));

/// Wraps an in-memory archive as a stream.
pub fn archive_stream(archive: Bytes) -> Archive {
    futures::stream::iter([Ok(archive)]).boxed()
}

pub fn build_pause() -> Bytes {
    build(PAUSE_IMAGE, "pause", PAUSE, &[])
}

pub fn build_sample(version: &str) -> Bytes {
    let reference = format!("{SAMPLE_REPOSITORY}:{version}");
    build(&reference, "kontiki-sample", SAMPLE, &[format!("VERSION={version}")])
}

/// An image with one program at its root, as entry point.
pub fn build(reference: &str, program: &str, binary: &[u8], env: &[String]) -> Bytes {
    let mut layer = Tar::default();
    for dir in ["dev/", "etc/", "proc/", "sys/", "tmp/"] {
        layer.add(dir, 0o755, tar::DIRECTORY, &[]);
    }
    layer.add(program, 0o755, tar::FILE, binary);
    let layer = layer.finish();
    let layer_digest = sha256_hex(&layer);
    let env = [&["PATH=/".to_owned()], env].concat();
    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {
            "Entrypoint": [format!("/{program}")],
            "Env": env,
            "WorkingDir": "/",
        },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{layer_digest}")] },
    })
    .to_string();
    let config_name = format!("{}.json", sha256_hex(config.as_bytes()));
    let layer_name = format!("{layer_digest}/layer.tar");
    let manifest =
        json!([{ "Config": config_name, "RepoTags": [reference], "Layers": [layer_name] }]);

    let mut archive = Tar::default();
    archive.add(&format!("{layer_digest}/"), 0o755, tar::DIRECTORY, &[]);
    archive.add(&layer_name, 0o644, tar::FILE, &layer);
    archive.add(&config_name, 0o644, tar::FILE, config.as_bytes());
    archive.add("manifest.json", 0o644, tar::FILE, manifest.to_string().as_bytes());
    Bytes::from(archive.finish())
}

pub const fn architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_content_gives_the_same_image() {
        assert_eq!(build_sample("v1"), build_sample("v1"));
        assert_ne!(build_sample("v1"), build_sample("v2"));
    }

    #[test]
    fn embedded_programs_are_static_binaries() {
        for binary in [PAUSE, SAMPLE] {
            assert!(binary.starts_with(b"\x7fELF"));
            let number = |at: usize, n_bytes: usize| {
                binary[at..at + n_bytes].iter().rev().fold(0, |sum, byte| sum << 8 | *byte as usize)
            };
            let table = number(32, 8);
            let entry_size = number(54, 2);
            let n_entries = number(56, 2);
            let kinds = (0..n_entries).map(|idx| number(table + idx * entry_size, 4));
            // Type 3 is `PT_INTERP`, which names a dynamic loader.
            assert!(kinds.clone().count() > 0 && kinds.clone().all(|kind| kind != 3));
        }
    }

    #[test]
    fn the_pause_program_leaves_no_zombies() {
        let program = concat!(env!("OUT_DIR"), "/pause");
        let mut pause = std::process::Command::new(program).spawn().unwrap();
        let path = format!("/proc/{}/status", pause.id());
        let ignores_ends = || {
            let status = std::fs::read_to_string(&path).unwrap();
            let mask = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
            let mask = u64::from_str_radix(mask.unwrap().trim(), 16).unwrap();
            // Signals count from 1, and SIGCHLD is number 17.
            mask & (1 << 16) != 0
        };
        let has_begun = (0..500).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            ignores_ends()
        });
        pause.kill().unwrap();
        pause.wait().unwrap();
        assert!(has_begun);
    }

    /// Process 1 does not get a signal for which it has no handler.
    #[test]
    fn the_pause_program_handles_sigterm() {
        let program = concat!(env!("OUT_DIR"), "/pause");
        let mut pause = std::process::Command::new(program).spawn().unwrap();
        let path = format!("/proc/{}/status", pause.id());
        let has_handler = (0..500).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            let status = std::fs::read_to_string(&path).unwrap();
            let mask = status.lines().find_map(|it| it.strip_prefix("SigCgt:"));
            let mask = u64::from_str_radix(mask.unwrap().trim(), 16).unwrap();
            // Signals count from 1, and SIGTERM is number 15.
            mask & (1 << 14) != 0
        });
        let pid = nix::unistd::Pid::from_raw(pause.id().cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let status = pause.wait().unwrap();
        assert!(has_handler);
        assert_eq!(status.code(), Some(0));
    }

    #[test]
    fn archives_are_whole_blocks_with_checked_headers() {
        let archive = build("x:1", "x", b"binary", &[]);
        assert_eq!(archive.len() % 512, 0);
        let mut header = archive[..512].to_vec();
        let stored = std::str::from_utf8(&header[148..154]).unwrap();
        let stored = u64::from_str_radix(stored, 8).unwrap();
        header[148..156].fill(b' ');
        assert_eq!(stored, header.iter().map(|byte| u64::from(*byte)).sum::<u64>());
    }
}
