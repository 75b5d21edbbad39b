//! Connects `kontiki server`, `agent` and `gateway` to the crate `kontiki-upgrade`, so that
//! `kontiki upgrade` can replace their binary.

use std::path::{Path, PathBuf};

use anyhow::Result;
use kontiki_daemon::data_dir::DataDir;
use kontiki_upgrade::{Build, Upgrader};
use serde::Deserialize;

/// Build information that an upgrade finds by searching the binary's file. `storeFormat` must be
/// the newest format that this binary reads.
const MARKER: &str =
    concat!(r#"kontiki-build:{"storeFormat":3,"version":""#, env!("KONTIKI_VERSION"), "\"}\0");

/// The part of a config file that is read before the binary is chosen. It only has `data-dir`,
/// because the file may contain keys that only a newer binary knows.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Location {
    data_dir: Option<PathBuf>,
}

/// Finds the data directory from `--config` and `--data-dir`, waits until it is mounted, and
/// returns it. If an upgrade has put another binary there, that binary replaces this process, and
/// the function does not return.
pub async fn launch(
    config: &Option<PathBuf>,
    data_dir: &Option<PathBuf>,
    default: PathBuf,
) -> Result<DataDir> {
    let configured = match (data_dir, config) {
        (None, Some(config)) => kontiki_config::load::<Location>(config)?.data_dir,
        _ => data_dir.clone(),
    };
    let path = configured.unwrap_or(default);
    let dir = DataDir::new(&path, config.as_deref());
    if kontiki_upgrade::is_rehearsal() {
        // Do not wait in a rehearsal. The upgrade should report the missing mount, and not a
        // timeout.
        dir.check_mounts()?;
    } else {
        dir.wait_for_mounts().await?;
    }
    kontiki_upgrade::launch(&path).await?;
    Ok(dir)
}

/// Runs the work of a process whose config has been checked. `is_enabled` is the key
/// `remote-upgrade`.
pub async fn run(
    data_dir: &Path,
    is_enabled: Option<bool>,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    if kontiki_upgrade::is_rehearsal() {
        return Ok(());
    }
    Upgrader::new(data_dir, own_build(), is_enabled.unwrap_or(true))?.run(work).await
}

fn own_build() -> Build {
    // `black_box` keeps the optimizer from splitting or removing the marker, which must stay in the
    // binary's file in one piece.
    Build::find(std::hint::black_box(MARKER).as_bytes()).expect("the marker is well-formed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_describes_itself() {
        let binary = kontiki_upgrade::Binary::inspect(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(binary.build, own_build());
        assert_eq!(binary.build.version, crate::commands::version::CLIENT);
    }
}
