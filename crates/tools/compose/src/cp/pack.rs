//! Packs a local file or directory into a tar archive, for `cp` into a container.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kontiki_io::output;
use tar::{Builder, Header};

use crate::exec::INPUT_BYTES;

/// Writes an archive in which `root` is called `name`. If `name` is empty, the archive has only the
/// contents of the directory. Links are not followed.
pub fn write(writer: impl Write, root: &Path, name: &Path) -> Result<()> {
    // Dropping a builder writes the end of the archive, so a failed copy would look complete to the
    // reader. To prevent that, the builder writes through a `Gate`, which rejects all writes after
    // a failure.
    let mut writer = Gate { inner: BufWriter::with_capacity(INPUT_BYTES, writer), is_open: true };
    let mut archive = Builder::new(&mut writer);
    let mut pending = vec![(root.to_owned(), name.to_owned())];
    while let Some((path, name)) = pending.pop() {
        let children = add(&mut archive, &path, &name)
            .inspect_err(|_| archive.get_mut().is_open = false)
            .with_context(|| format!("failed to copy {}", path.display()))?;
        pending.extend(children.iter().map(|child| (path.join(child), name.join(child))));
    }
    Ok(archive.into_inner()?.flush()?)
}

/// Adds one entry to the archive. For a directory, returns the names of its children.
fn add(
    archive: &mut Builder<impl Write>,
    path: &Path,
    name: &Path,
) -> Result<Vec<std::ffi::OsString>> {
    let found = path.symlink_metadata()?;
    let mut header = Header::new_gnu();
    header.set_metadata(&found);
    if found.is_file() {
        let mut content = File::open(path)?.take(found.len());
        archive.append_data(&mut header, name, &mut content)?;
        ensure!(content.limit() == 0, "the file shrank while it was being read");
        return Ok(Vec::new());
    }
    header.set_size(0);
    if found.is_dir() {
        if !name.as_os_str().is_empty() {
            archive.append_data(&mut header, name, io::empty())?;
        }
        return fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect();
    }
    if found.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(path)?)?;
    } else {
        output::warn(&format!("{} is not copied: it is a socket, pipe or device", path.display()));
    }
    Ok(Vec::new())
}

/// A writer that fails once it is closed.
struct Gate<W> {
    inner: W,
    is_open: bool,
}

impl<W: Write> Write for Gate<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_open { self.inner.write(bytes) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
