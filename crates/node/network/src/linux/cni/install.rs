//! Installs and removes the built-in plugin and its list.

use std::path::Path;
use std::{fs, io};

use super::Cni;
use crate::plugin::shared_file::{SharedFile, remove_empty};
use crate::plugin::{self, LIST, LIST_NAME, PROGRAM, lists};

impl Cni {
    fn program(&self) -> SharedFile {
        SharedFile::new(&self.bin_dir, plugin::NAME, &self.data_dir)
    }

    fn list(&self) -> SharedFile {
        SharedFile::new(&self.config_dir, LIST_NAME, &self.data_dir)
    }

    /// Writes the files that are missing. With `updates_program`, it also replaces the program of
    /// another release.
    pub(super) fn install(&self, updates_program: bool) -> io::Result<()> {
        let is_current = |path: &Path| {
            path.exists() && (!updates_program || fs::read(path).is_ok_and(|it| it == PROGRAM))
        };
        self.program().enter(PROGRAM, 0o755, is_current)?;
        if self.is_user_managed {
            return Ok(());
        }
        self.list().enter(LIST.as_bytes(), 0o644, |_| has_list(&self.config_dir))
    }

    /// The directory stays, because containerd exits if a directory that it watches is removed.
    pub(super) fn remove_list(&self) -> io::Result<()> {
        self.list().leave().map(drop)
    }

    pub(super) fn uninstall(&self) -> io::Result<()> {
        self.remove_list()?;
        self.program().leave().map(remove_empty)
    }
}

/// Whether the list exists in any form. Multus and Cilium disable a list by extending its name.
fn has_list(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(LIST_NAME))
        || lists::built_in(dir).is_some_and(|path| {
            lists::read(&path).is_ok_and(|list| list["plugins"][0]["type"] == plugin::NAME)
        })
}
