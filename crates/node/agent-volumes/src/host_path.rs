//! `hostPath` volumes.

use std::fs;
use std::os::unix::fs::FileTypeExt;

use kontiki_agent_core::files::with_path;
use kontiki_runtime::node_container;

use super::Error;
use super::dirs::make_dir;

/// Creates the path if the volume's type asks for that, and checks its file type.
pub(crate) fn ensure(path: &str, kind: &str) -> Result<(), Error> {
    let path = &*node_container::host_path(path);
    if !path.exists() {
        let made = match kind {
            // Docker's bind mounts need an existing source, so create a directory, like upstream.
            "" | "DirectoryOrCreate" => make_dir(path, 0o755),
            "FileOrCreate" => fs::write(path, b""),
            _ => Ok(()),
        };
        made.map_err(with_path(path))?;
    }
    // The kubelet's message for a failed check has no cause either.
    let found = fs::metadata(path).ok().map(|found| found.file_type());
    let is = |check: fn(&fs::FileType) -> bool| found.as_ref().is_some_and(check);
    let (is_right, expected) = match kind {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => (is(fs::FileType::is_dir), "a directory"),
        "File" | "FileOrCreate" => (is(fs::FileType::is_file), "a file"),
        "Socket" => (is(FileTypeExt::is_socket), "a socket file"),
        "CharDevice" => (is(FileTypeExt::is_char_device), "a character device"),
        "BlockDevice" => (is(FileTypeExt::is_block_device), "a block device"),
        other => return Err(Error::InvalidHostPathType(other.to_owned())),
    };
    if is_right { Ok(()) } else { Err(Error::WrongHostPathType(path.to_owned(), expected)) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn host_path_type_is_checked_and_existing_mode_is_kept() {
        let dir = TempDir::new();
        make_dir(&dir, 0o1777).unwrap();
        let at = |name: &str| dir.join(name).to_string_lossy().into_owned();
        ensure(&at(""), "DirectoryOrCreate").unwrap();
        let mode = fs::metadata(&*dir).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o1777, "it was there before");
        ensure(&at("new"), "FileOrCreate").unwrap();
        for kind in ["Directory", "DirectoryOrCreate", "Socket", "BlockDevice"] {
            let reason = ensure(&at("new"), kind).unwrap_err().to_string();
            assert!(reason.starts_with("hostPath type check failed"), "{reason}");
        }
        ensure("/dev/null", "CharDevice").unwrap();
        assert!(ensure(&at("none"), "Directory").is_err());
    }
}
