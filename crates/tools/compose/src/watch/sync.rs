//! Copies files into containers and deletes them there, with the containers' `tar` and `rm`.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use kontiki_client::api::ApiClient;
use kontiki_pod_options::exec::Request;
use tar::{Builder, Header};

use crate::cluster::Replica;
use crate::exec;

/// An archive is sent once it has this size, because it is held in memory.
const ARCHIVE_BYTES: usize = 16 << 20;
const MAX_FILE_BYTES: u64 = 1 << 30;
/// The paths of one `rm` are part of a URL.
const PATH_BYTES_PER_COMMAND: usize = 8 << 10;
/// The exit codes of a command that could not be started.
const NOT_STARTED: [i32; 2] = [126, 127];

/// Absolute paths in the container, and the local paths whose state they are to get.
pub type Files = BTreeMap<PathBuf, PathBuf>;

pub async fn run(api: &ApiClient, replicas: &[Replica], files: &Files) -> Result<()> {
    let in_all = async |command: &[String], input: &[u8]| {
        try_join_all(replicas.iter().map(|it| execute(api, it, command, input))).await
    };
    for command in removals(files) {
        in_all(&command, &[]).await?;
    }
    // With `-o`, files belong to the user who extracts them.
    let extract = ["tar", "-x", "-o", "-f", "-", "-C", "/"].map(String::from);
    let mut files = files.iter();
    while let Some(archive) = next_archive(&mut files)? {
        in_all(&extract, &archive).await?;
    }
    Ok(())
}

/// Runs a command as the container's user, and if it fails, as root: images often have files that
/// their user may only read.
async fn execute(
    api: &ApiClient,
    replica: &Replica,
    command: &[String],
    input: &[u8],
) -> Result<()> {
    let path = replica.path("exec");
    let program = &command[0];
    let needed = || {
        format!(
            "failed to run {program} in {} (`sync` needs {program} in the image)",
            replica.name()
        )
    };
    let (code, output) = exec::capture(api, &path, command, input).await.with_context(needed)?;
    if code == 0 {
        return Ok(());
    }
    ensure!(!NOT_STARTED.contains(&code), "{}: {}", needed(), output.trim());
    let as_root = Request::RunAs { user: "0", command }.to_words();
    let failed = format!("{program} failed in {}: {}", replica.name(), output.trim());
    match exec::capture(api, &path, &as_root, input).await {
        Ok((0, _)) => Ok(()),
        Ok(_) => bail!(failed),
        Err(error) => Err(error.context(failed)),
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// The commands that delete the files that no longer exist here.
fn removals(files: &Files) -> Vec<Vec<String>> {
    let mut commands: Vec<Vec<String>> = Vec::new();
    let mut n_bytes = 0;
    let mut previous = None::<&PathBuf>;
    for (target, source) in files {
        let is_covered = previous.is_some_and(|directory| target.starts_with(directory));
        if is_covered || !source.symlink_metadata().is_err_and(|error| is_gone(&error)) {
            continue;
        }
        previous = Some(target);
        let target = target.to_string_lossy().into_owned();
        n_bytes += target.len();
        match commands.last_mut() {
            Some(command) if n_bytes <= PATH_BYTES_PER_COMMAND => command.push(target),
            _ => {
                n_bytes = target.len();
                commands.push(vec!["rm".to_owned(), "-rf".to_owned(), target]);
            }
        }
    }
    commands
}

/// Packs the next files that exist; `None` if there are no more.
fn next_archive<'a>(
    files: &mut impl Iterator<Item = (&'a PathBuf, &'a PathBuf)>,
) -> Result<Option<Vec<u8>>> {
    let mut archive = Builder::new(Vec::new());
    for (target, source) in files {
        let name = target.strip_prefix("/")?;
        let added =
            source.symlink_metadata().and_then(|found| add(&mut archive, name, source, &found));
        match added {
            Err(error) if is_gone(&error) => {}
            added => added.with_context(|| format!("failed to read {}", source.display()))?,
        }
        if archive.get_ref().len() >= ARCHIVE_BYTES {
            break;
        }
    }
    if archive.get_ref().is_empty() {
        return Ok(None);
    }
    Ok(Some(archive.into_inner()?))
}

fn add(
    archive: &mut Builder<Vec<u8>>,
    name: &Path,
    source: &Path,
    found: &Metadata,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_metadata(found);
    header.set_size(0);
    if found.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(source)?)
    } else if found.is_file() {
        if found.len() > MAX_FILE_BYTES {
            return Err(io::Error::other(
                "files over 1 GiB are not synced. Add this file to `ignore`.",
            ));
        }
        // The size may have changed since `found` was read.
        let content = fs::read(source)?;
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, &content[..])
    } else if found.is_dir() && fs::read_dir(source)?.next().is_none() {
        // `tar` creates other directories for their files. An entry would change the mode of an
        // existing one, or replace a link to it.
        archive.append_data(&mut header, name, io::empty())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn existing_files_are_packed_and_the_others_deleted() {
        let local = tempfile::tempdir().unwrap();
        let container = tempfile::tempdir().unwrap();
        let at = |path: &str| local.path().join(path);
        let long = format!("bin/{}", "x".repeat(150));
        fs::create_dir(at("bin")).unwrap();
        fs::create_dir(at("empty")).unwrap();
        fs::write(at(&long), "text").unwrap();
        fs::set_permissions(at(&long), fs::Permissions::from_mode(0o755)).unwrap();
        symlink("missing", at("link")).unwrap();
        let names = ["bin", &long, "empty", "link", "old", "old/a", "old.txt"];
        let files: Files = names.map(|name| (Path::new("/app").join(name), at(name))).into();

        assert_eq!(removals(&files), [["rm", "-rf", "/app/old", "/app/old.txt"]]);
        let mut rest = files.iter();
        let archive = next_archive(&mut rest).unwrap().unwrap();
        assert!(next_archive(&mut rest).unwrap().is_none());
        tar::Archive::new(&archive[..]).unpack(container.path()).unwrap();
        let app = container.path().join("app");
        assert_eq!(fs::read_to_string(app.join(&long)).unwrap(), "text");
        assert_eq!(app.join(&long).metadata().unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_link(app.join("link")).unwrap(), Path::new("missing"));
        assert!(app.join("empty").is_dir());
    }
}
