//! Decides which binary runs when a replica, agent or gateway starts. An upgrade may have put a
//! newer binary into the data directory, or may be trying one out.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};

use crate::binary::{Binary, Digest};
use crate::error::{Error, cannot};
use crate::folder::{Folder, is_private, is_same_file};
use crate::record::{Installed, Record};
use crate::supervisor;

/// The running binary, even if its file has been replaced or deleted.
pub(crate) const RUNNING: &str = "/proc/self/exe";
/// The variable that holds a [`Role`]. Versions pass it to each other, so its values never change.
const ROLE: &str = "KONTIKI_UPGRADE";

/// The role in which one binary starts another during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Checks the config and exits, while the real process keeps running.
    Rehearsal,
    Supervisor,
    /// Serves as the child of a supervisor.
    Trial,
    /// Serves without a supervisor.
    Permanent,
}

impl Role {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Rehearsal => "rehearsal",
            Self::Supervisor => "supervisor",
            Self::Trial => "trial",
            Self::Permanent => "permanent",
        }
    }

    /// `None` after an ordinary start.
    pub fn of_this_process() -> Option<Self> {
        let name = std::env::var_os(ROLE)?;
        let all = [Self::Rehearsal, Self::Supervisor, Self::Trial, Self::Permanent];
        all.into_iter().find(|role| name == role.as_str())
    }

    /// Runs a binary in this role, with the command line of this process.
    pub fn command(self, binary: &Path) -> Command {
        let mut args = std::env::args_os();
        let mut command = Command::new(binary);
        command.arg0(args.next().unwrap_or_default()).args(args);
        command.env(ROLE, self.as_str());
        command
    }
}

/// Whether this process must exit as soon as it has checked its config, because the real one is
/// still running.
pub fn is_rehearsal() -> bool {
    Role::of_this_process() == Some(Role::Rehearsal)
}

/// Replaces this process with the binary that an upgrade has put into `data_dir`, or supervises a
/// trial. Returns `Ok` only if this binary should serve. Call it from the main thread, before the
/// config is checked: the config may have keys that only the binary of an upgrade knows.
pub async fn launch(data_dir: &Path) -> Result<(), Error> {
    let folder = Folder::of(data_dir);
    match Role::of_this_process() {
        None => {
            if let Some(binary) = choose(&folder, &own_path()?, Path::new(RUNNING))? {
                let shown = binary.display();
                eprintln!(
                    "starting {shown}, which `kontiki upgrade` has put in place of this binary"
                );
                return Err(cannot("run", &binary)(Role::Permanent.command(&binary).exec()));
            }
        }
        Some(Role::Supervisor) => {
            reap_children();
            return supervisor::run(&folder).await;
        }
        // The supervisor has the service's process id, so killing it must kill this child too.
        Some(Role::Trial) => nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)
            .map_err(|errno| Error::Restart(errno.into()))?,
        Some(Role::Permanent) => reap_children(),
        Some(Role::Rehearsal) => {}
    }
    kontiki_handover::inherit();
    Ok(())
}

/// Returns the binary to run instead of the one at `path` after an ordinary start, if any.
/// `content` is the file from which the running binary can be read.
fn choose(folder: &Folder, path: &Path, content: &Path) -> Result<Option<PathBuf>, Error> {
    // The normal start-up has better messages for a data directory that cannot be used.
    if !folder.record().exists() {
        return Ok(None);
    }
    let stored = folder.read()?;
    let mut record = stored.clone();
    if record.trial.is_some() {
        drop(folder.lock()?);
        record.fail_trial(
            "the process was stopped, or its machine restarted, during the trial".into(),
        );
    }
    if record.installed.as_ref().is_some_and(|it| it.path == path) {
        follow_replacement(folder, &mut record, path, content)?;
    }
    let mut chosen = None;
    if let (Some(current), Some(installed)) = (&record.current, &record.installed)
        && Digest::of_file(content)? == installed.sha256
    {
        let binary = folder.binary(current);
        check_trusted(&binary).map_err(|error| Error::UnusableRecord {
            path: binary.clone(),
            reason: error.to_string(),
        })?;
        chosen = Some(binary);
    }
    if record != stored {
        match folder.write(&record) {
            Ok(()) => folder.remove_unused(&record, &[]),
            // The next start comes to the same decision.
            Err(error) => eprintln!("{error}"),
        }
    }
    Ok(chosen)
}

/// Updates the record if a package or an administrator has replaced the installed binary since the
/// last upgrade. The replacement wins over the upgraded binary, unless it is an older version.
fn follow_replacement(
    folder: &Folder,
    record: &mut Record,
    path: &Path,
    content: &Path,
) -> Result<(), Error> {
    if record.current.is_none() && record.upgraded_to.is_none() {
        return Ok(());
    }
    let sha256 = Digest::of_file(content)?;
    if record.installed.as_ref().is_some_and(|it| it.sha256 == sha256) {
        return Ok(());
    }
    let build_of = |path: &Path| Binary::inspect(path).ok().map(|it| it.build);
    let kept = record.current.as_ref().and_then(|it| build_of(&folder.binary(it)));
    let upgraded_to = kept.as_ref().map(|it| it.version.clone()).or(record.upgraded_to.clone());
    let downgrade =
        build_of(content).zip(upgraded_to).filter(|(own, newer)| own.is_older_than(newer));
    if let Some((own, newer)) = downgrade {
        if kept.is_some() {
            eprintln!("{}", downgrade_refused(path, &own.version, &newer, folder));
            let path = path.to_owned();
            record.installed = Some(Installed { path, sha256 });
            return Ok(());
        }
        eprintln!(
            "warning: downgrading from {newer} to {}, because {} was replaced while this process was stopped",
            own.version,
            path.display()
        );
    }
    if record.current.take().is_some() {
        record.previous = None;
    }
    record.upgraded_to = None;
    Ok(())
}

/// The message about an older binary that was installed over an upgraded one.
pub(crate) fn downgrade_refused(path: &Path, older: &str, newer: &str, folder: &Folder) -> String {
    format!(
        "{} was replaced by the older version {older}, but this process stays at {newer}. To go \
         back, use `kontiki upgrade --allow-downgrade`, or stop the process and delete {}.",
        path.display(),
        folder.0.display()
    )
}

fn check_trusted(binary: &Path) -> io::Result<()> {
    if is_private(&binary.metadata()?) {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::PermissionDenied, "another user can change the file"))
}

/// The path from which the running binary was started.
pub(crate) fn own_path() -> Result<PathBuf, Error> {
    let path = std::env::current_exe().map_err(cannot("read", Path::new(RUNNING)))?;
    let replaced = path.to_str().and_then(|it| it.strip_suffix(" (deleted)"));
    Ok(replaced.map_or_else(|| path.clone(), PathBuf::from))
}

/// A path that starts the running binary again. Its original path is preferred, because the file
/// name becomes the process's name.
pub(crate) fn own_binary() -> PathBuf {
    let intact = own_path().ok().filter(|path| is_same_file(path, Path::new(RUNNING)));
    intact.unwrap_or_else(|| RUNNING.into())
}

/// Reaps the exited children that the process had started before its `exec`.
fn reap_children() {
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it != WaitStatus::StillAlive) {}
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::binary::tests::{fake, older_fake};
    use crate::record::Trial;

    /// A process that has been upgraded once, and is on trial with a second binary.
    fn upgraded(dir: &Path) -> (Folder, PathBuf, PathBuf) {
        let folder = Folder::of(dir);
        let path = dir.join("kontiki");
        fs::write(&path, "installed").unwrap();
        let installed = Installed { sha256: Digest::of_file(&path).unwrap(), path: path.clone() };
        let [first, second] = ["1", "2"].map(|it| Digest::try_from(it.repeat(64)).unwrap());
        let trial = Trial {
            id: "id".into(),
            from: first.clone(),
            to: second.clone(),
            timeout_s: 1,
            installed: installed.clone(),
        };
        let record = Record {
            installed: Some(installed),
            current: Some(first.clone()),
            trial: Some(trial),
            ..Record::default()
        };
        folder.write(&record).unwrap();
        for digest in [&first, &second] {
            fs::write(folder.binary(digest), "").unwrap();
            fs::set_permissions(folder.binary(digest), Permissions::from_mode(0o700)).unwrap();
        }
        let current = folder.binary(&first);
        (folder, path, current)
    }

    #[test]
    fn start_during_a_trial_goes_back_unless_the_trial_still_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, path, current) = upgraded(dir.path());
        let supervisor = folder.lock().unwrap();
        assert!(matches!(choose(&folder, &path, &path), Err(Error::InUse(_))));
        supervisor.unlock().unwrap();
        assert_eq!(choose(&folder, &path, &path).unwrap(), Some(current));
        let record = folder.read().unwrap();
        assert_eq!((record.trial, &*record.failure.unwrap().trial_id), (None, "id"));
    }

    #[test]
    fn replaced_installed_binary_wins_over_an_earlier_upgrade() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, path, current) = upgraded(dir.path());
        let elsewhere = dir.path().join("other");
        fs::write(&elsewhere, "another build").unwrap();
        assert_eq!(choose(&folder, &elsewhere, &elsewhere).unwrap(), None);
        assert!(current.exists());
        fs::rename(elsewhere, &path).unwrap();
        assert_eq!(choose(&folder, &path, &path).unwrap(), None);
        assert!(!current.exists());
    }

    #[test]
    fn older_installed_binary_does_not_win() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, path, current) = upgraded(dir.path());
        fs::write(&current, fake(0)).unwrap();
        fs::write(&path, older_fake()).unwrap();
        for _ in 0..2 {
            assert_eq!(choose(&folder, &path, &path).unwrap().as_ref(), Some(&current));
        }
        fs::write(&path, fake(1)).unwrap();
        assert_eq!(choose(&folder, &path, &path).unwrap(), None);
    }

    #[test]
    fn unusable_folder_is_an_error_and_a_missing_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, path, current) = upgraded(dir.path());
        let error = || choose(&folder, &path, &path).unwrap_err().to_string();
        fs::set_permissions(current, Permissions::from_mode(0o777)).unwrap();
        assert!(error().contains("another user can change the file"));
        fs::write(folder.record(), r#"{"version": 2}"#).unwrap();
        assert!(error().contains("a newer version"));
        fs::remove_dir_all(&folder.0).unwrap();
        assert_eq!(choose(&folder, &path, &path).unwrap(), None);
    }
}
