//! Reads the image settings of the running containerd.
//!
//! containerd 2 does not report them through its API. Instead, this runs `config dump` with the
//! binary of the process behind the socket, which prints the configuration including defaults and
//! imports. The result is cached until containerd restarts.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use tokio::net::UnixStream;
use tokio::process::Command;

use crate::cri::Cri;
use crate::images::PAUSE_IMAGE;

pub(super) const DEFAULT_SNAPSHOTTER: &str = "overlayfs";
const DUMP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DaemonConfig {
    pub sandbox_image: String,
    pub snapshotter: String,
    /// The directories of `hosts.toml` files, or the reason why they are unknown.
    pub hosts_dirs: Result<Vec<PathBuf>, String>,
    /// See [`crate::Runtime::download_slots`].
    pub download_slots: Option<usize>,
}

impl DaemonConfig {
    fn unknown(error: &io::Error) -> Self {
        Self {
            sandbox_image: PAUSE_IMAGE.to_owned(),
            snapshotter: DEFAULT_SNAPSHOTTER.to_owned(),
            hosts_dirs: Err(error.to_string()),
            download_slots: None,
        }
    }

    fn parse(dump: &str) -> io::Result<Self> {
        let config: toml::Table = dump.parse().map_err(io::Error::other)?;
        let text = |plugin: &str, path: &[&str]| {
            let section = config.get("plugins")?.get(plugin)?;
            path.iter().try_fold(section, |table, key| table.get(*key))?.as_str()
        };
        // containerd 2 has moved the keys of 1.7 to another plugin.
        let setting = |new: &[&str], old: &[&str]| {
            text("io.containerd.cri.v1.images", new)
                .or_else(|| text("io.containerd.grpc.v1.cri", old))
                .filter(|value| !value.is_empty())
        };
        let sandbox_image = setting(&["pinned_images", "sandbox"], &["sandbox_image"]);
        let snapshotter = setting(&["snapshotter"], &["containerd", "snapshotter"]);
        let hosts = setting(&["registry", "config_path"], &["registry", "config_path"]);
        // Since 2.1, CRI pulls through the transfer service by default, whose limit applies to all
        // pulls together. CRI's own limit applies to each pull.
        let value = |plugin: &str, key: &str| config.get("plugins")?.get(plugin)?.get(key);
        let is_local = value("io.containerd.cri.v1.images", "use_local_image_pull");
        let download_slots = value("io.containerd.transfer.v1.local", "max_concurrent_downloads")
            .and_then(|slots| usize::try_from(slots.as_integer()?).ok())
            .filter(|slots| *slots > 0 && is_local.and_then(toml::Value::as_bool) == Some(false));
        Ok(Self {
            download_slots,
            sandbox_image: sandbox_image.unwrap_or(PAUSE_IMAGE).to_owned(),
            snapshotter: snapshotter.unwrap_or(DEFAULT_SNAPSHOTTER).to_owned(),
            hosts_dirs: Ok(hosts.into_iter().flat_map(std::env::split_paths).collect()),
        })
    }
}

impl Cri {
    pub(in crate::cri) async fn download_slots_inner(&self) -> Option<usize> {
        self.daemon_config().await.download_slots
    }

    /// The image settings of containerd. If they cannot be read, this assumes the settings of the
    /// built-in containerd.
    pub(super) async fn daemon_config(&self) -> DaemonConfig {
        let socket = match SocketId::of(&self.config.socket) {
            Ok(socket) => socket,
            Err(error) => return DaemonConfig::unknown(&error),
        };
        let mut cached = self.images.daemon_config.lock().await;
        if let Some((_, config)) = cached.as_ref().filter(|(of, _)| *of == socket) {
            return config.clone();
        }
        let pid = match listener_pid(&self.config.socket).await {
            Ok(pid) => pid,
            Err(error) => return DaemonConfig::unknown(&error),
        };
        let config = dump(pid).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read containerd's configuration");
            DaemonConfig::unknown(&error)
        });
        *cached = Some((socket, config.clone()));
        config
    }
}

/// Identifies a containerd process without connecting to it. Each process creates a new socket
/// file.
#[derive(PartialEq, Eq)]
pub(super) struct SocketId {
    inode: u64,
    /// The socket's modification time. The inode alone is not enough, because inode numbers are
    /// reused.
    pub modified: SystemTime,
}

impl SocketId {
    pub fn of(socket: &Path) -> io::Result<Self> {
        let found = socket.metadata()?;
        Ok(Self { inode: found.ino(), modified: found.modified()? })
    }
}

/// The PID of the process that listens on a socket, or 0 if it is in another PID namespace.
async fn listener_pid(socket: &Path) -> io::Result<i32> {
    Ok(UnixStream::connect(socket).await?.peer_cred()?.pid().unwrap_or(0))
}

async fn dump(pid: i32) -> io::Result<DaemonConfig> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let command_line = std::fs::read(process.join("cmdline")).unwrap_or_default();
    let words: Vec<&OsStr> = command_line.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
    // The listener may be a proxy or systemd instead of containerd. Never run those binaries.
    if !words.first().is_some_and(|program| Path::new(program).ends_with("containerd")) {
        return Err(io::Error::other(
            "the process that listens on the socket is not containerd, or is not visible to the \
             agent",
        ));
    }
    let output = Command::new(process.join("exe"))
        .arg0("containerd")
        .args(config_file(&words).into_iter().flat_map(|file| [OsStr::new("--config"), file]))
        .args(["config", "dump"])
        .current_dir(process.join("cwd"))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(DUMP_TIMEOUT, output).await??;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("`containerd config dump` failed: {}", cause.trim())));
    }
    DaemonConfig::parse(&String::from_utf8_lossy(&output.stdout))
}

fn config_file<'a>(words: &[&'a OsStr]) -> Option<&'a OsStr> {
    words.iter().enumerate().find_map(|(index, word)| {
        let flag = word.to_str()?.strip_prefix('-')?.trim_start_matches('-');
        match flag.split_once('=') {
            Some(("c" | "config", file)) => Some(OsStr::new(file)),
            None if matches!(flag, "c" | "config") => words.get(index + 1).copied(),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_in_the_sections_of_both_versions() {
        let old = r#"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "pause:3"
            containerd.snapshotter = "native"
            registry.config_path = "/a:/b""#;
        let new = r#"
            [plugins."io.containerd.cri.v1.images"]
            pinned_images.sandbox = "pause:3"
            snapshotter = "native"
            registry.config_path = "/a:/b""#;
        let expected = DaemonConfig {
            sandbox_image: "pause:3".into(),
            snapshotter: "native".into(),
            hosts_dirs: Ok(vec!["/a".into(), "/b".into()]),
            download_slots: None,
        };
        for dump in [old, new] {
            assert_eq!(DaemonConfig::parse(dump).unwrap(), expected);
        }
    }

    #[test]
    fn pulls_share_download_slots_only_in_the_transfer_service() {
        let slots = |is_local: bool, max: u32| {
            let dump = format!(
                r#"[plugins]
                "io.containerd.cri.v1.images".use_local_image_pull = {is_local}
                "io.containerd.transfer.v1.local".max_concurrent_downloads = {max}"#
            );
            DaemonConfig::parse(&dump).unwrap().download_slots
        };
        assert_eq!([slots(false, 3), slots(false, 0), slots(true, 3)], [Some(3), None, None]);
    }

    #[test]
    fn config_file_is_found_in_each_spelling() {
        for (line, file) in [
            ("containerd --log-level info -c /a", Some("/a")),
            ("containerd --config=/a", Some("/a")),
            ("containerd --root config", None),
        ] {
            let words: Vec<&OsStr> = line.split(' ').map(OsStr::new).collect();
            assert_eq!(config_file(&words), file.map(OsStr::new));
        }
    }
}
