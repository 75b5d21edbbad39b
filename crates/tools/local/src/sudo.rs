//! The user who has started this command with sudo, and access to that user's files with that
//! user's rights.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::unistd::{self, Gid, Uid, User};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub uid: Uid,
    pub gid: Gid,
    pub home: PathBuf,
}

impl Caller {
    /// `None` unless this process runs as root on behalf of another user.
    pub fn find() -> Option<Self> {
        let id = |name| std::env::var(name).ok()?.parse::<u32>().ok();
        let uid = Uid::from_raw(id("SUDO_UID")?);
        if uid.is_root() || !unistd::geteuid().is_root() {
            return None;
        }
        // `sudo -E` keeps the caller's `HOME`.
        let home = std::env::var_os("HOME")
            .map(PathBuf::from)
            .filter(|it| it.metadata().is_ok_and(|it| it.uid() == uid.as_raw()));
        Some(Self {
            uid,
            gid: Gid::from_raw(id("SUDO_GID")?),
            home: home.or_else(|| Some(User::from_uid(uid).ok()??.dir))?,
        })
    }

    /// Runs `work` with the caller's file permissions. The files that it creates belong to the
    /// caller, and a symbolic link only leads where the caller could go anyway.
    pub fn act<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        // The ids for file access belong to a thread, but the groups to the whole process.
        let groups = unistd::getgroups()?;
        unistd::setgroups(&[]).context("cannot give up root's groups")?;
        let as_caller = || {
            unistd::setfsgid(self.gid);
            unistd::setfsuid(self.uid);
            // These calls report no errors, only the previous value.
            let ids = (unistd::setfsuid(self.uid), unistd::setfsgid(self.gid));
            ensure!(ids == (self.uid, self.gid), "cannot act as user {}", self.uid);
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(as_caller).join());
        unistd::setgroups(&groups)?;
        result.map_err(|_| anyhow!("failed to act as user {}", self.uid))?
    }
}
