//! Names the snapshots that `kontiki snapshot save` puts into a directory, and removes the oldest
//! ones for `--keep`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_consensus::offline::{self, Keys, Summary};
use tempfile::NamedTempFile;

const PREFIX: &str = "kontiki-";
const SUFFIX: &str = ".snapshot";
const TIME: &str = "%Y%m%dT%H%M%SZ";
/// How many seconds after the current one are tried for a free name.
const NAME_ATTEMPTS: u64 = 60;

/// The file name of a snapshot. Sorting by name is the same as sorting by time.
fn name(unix_ms: u64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(unix_ms as i64).unwrap_or_default();
    format!("{PREFIX}{}{SUFFIX}", time.format(TIME))
}

/// Whether a file has a name of this form. Other files in the directory belong to the user.
fn is_snapshot_name(name: &str) -> bool {
    let time = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    time.is_some_and(|time| chrono::NaiveDateTime::parse_from_str(time, TIME).is_ok())
}

/// Gives a snapshot its final name, which contains the time. An existing file is never replaced,
/// because another cluster may have saved it in the same second.
pub fn persist(mut file: NamedTempFile, dir: &Path, unix_ms: u64) -> Result<PathBuf> {
    for second in 0..NAME_ATTEMPTS {
        let path = dir.join(name(unix_ms + second * 1000));
        match file.persist_noclobber(&path) {
            Ok(_) => return Ok(path),
            Err(taken) if taken.error.kind() == ErrorKind::AlreadyExists => file = taken.file,
            Err(failed) => bail!("cannot write {}: {}", path.display(), failed.error),
        }
    }
    bail!(
        "cannot name the snapshot, because {} already has a file for each of the next \
         {NAME_ATTEMPTS} seconds",
        dir.display()
    )
}

/// Removes the oldest snapshots of the cluster that `newest` is from, so that `n_kept` remain,
/// including `newest`.
pub fn keep(dir: &Path, newest: &Path, n_kept: usize) -> Result<()> {
    let newest_header = offline::header(newest)?;
    let entries =
        std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let others: Vec<PathBuf> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_str().is_some_and(is_snapshot_name))
        .map(|entry| entry.path())
        .filter(|path| path != newest)
        .collect();
    let n_others = others.len();
    let mut earlier: Vec<(u64, PathBuf)> = others
        .into_iter()
        .filter_map(|path| {
            let header = offline::header(&path).ok()?;
            precedes(&header, &newest_header).then_some((header.0.revision, path))
        })
        .collect();
    // Sort by revision and not by name, because a clock may have been wrong.
    earlier.sort();
    for (_, old) in earlier.iter().rev().skip(n_kept.saturating_sub(1)) {
        std::fs::remove_file(old).with_context(|| format!("cannot remove {}", old.display()))?;
        println!("  removed         {}", old.display());
    }
    if let n_left @ 1.. = n_others - earlier.len() {
        println!("  skipped         {n_left} that may not belong to this cluster");
    }
    Ok(())
}

/// Returns whether a snapshot is an earlier state of the same cluster. The CAs must match as well
/// as the ID, because a cluster that is set up again from the same config file may have the same
/// ID.
fn precedes((old, old_keys): &(Summary, Keys), (new, new_keys): &(Summary, Keys)) -> bool {
    // During a rotation, the file holds both the old and the new CA.
    let authorities = |keys: &Keys| {
        let pem = keys.get("api-ca.crt").map_or("", String::as_str);
        let certificates = pem.split("-----BEGIN").skip(1);
        certificates.map(|it| it.trim().to_owned()).collect::<Vec<_>>()
    };
    let current = authorities(new_keys);
    old.cluster_id == new.cluster_id
        && old.revision <= new.revision
        && authorities(old_keys).iter().any(|it| current.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_never_replaces_one_of_the_same_second() {
        let dir = tempfile::tempdir().unwrap();
        let save = || {
            let file = NamedTempFile::new_in(&dir).unwrap();
            persist(file, dir.path(), 1_766_000_000_000).unwrap()
        };
        assert!(save().ends_with("kontiki-20251217T193320Z.snapshot"));
        assert!(save().ends_with("kontiki-20251217T193321Z.snapshot"));
    }

    #[test]
    fn a_cluster_is_identified_by_id_authority_and_revision() {
        let header = |id: &str, revision, authorities: &str| {
            let summary = Summary {
                cluster_id: id.into(),
                created_unix_ms: 0,
                revision,
                applied: None,
                size_bytes: 0,
                keys: Vec::new(),
            };
            let pem = authorities.chars().map(|it| format!("-----BEGIN {it}\n"));
            (summary, Keys::from([("api-ca.crt".into(), pem.collect())]))
        };
        let newest = header("prod", 9, "ab");
        assert!(precedes(&header("prod", 9, "a"), &newest));
        for other in [header("prod+1", 1, "a"), header("prod", 1, "c"), header("prod", 10, "a")] {
            assert!(!precedes(&other, &newest), "{other:?}");
        }
    }
}
