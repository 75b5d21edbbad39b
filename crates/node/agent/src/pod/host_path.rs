//! `hostPath`: a file or folder of the machine, of the type that the volume names.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use super::volumes::make_dir;

/// Makes what is to be made, and checks that it is what it should be.
pub(super) fn ensure(path: &str, kind: &str) -> Result<(), String> {
    let path = Path::new(path);
    if !path.exists() {
        let made = match kind {
            // Docker's bind mounts want the source to be there; upstream makes a folder then.
            "" | "DirectoryOrCreate" => make_dir(path, 0o755),
            "FileOrCreate" => fs::write(path, b""),
            _ => Ok(()),
        };
        made.map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let found = fs::metadata(path).ok().map(|found| found.file_type());
    let is = |check: fn(&fs::FileType) -> bool| found.as_ref().is_some_and(check);
    let (is_right, wanted) = match kind {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => (is(fs::FileType::is_dir), "a directory"),
        "File" | "FileOrCreate" => (is(fs::FileType::is_file), "a file"),
        "Socket" => (is(FileTypeExt::is_socket), "a socket file"),
        "CharDevice" => (is(FileTypeExt::is_char_device), "a character device"),
        "BlockDevice" => (is(FileTypeExt::is_block_device), "a block device"),
        other => return Err(format!("{other} is an invalid volume type")),
    };
    if is_right {
        Ok(())
    } else {
        Err(format!(
            "hostPath type check failed: {} is not {wanted}",
            path.display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn folders_of_the_machine_are_what_they_should_be_and_stay_as_they_are() {
        let folder = std::env::temp_dir().join(format!("kontiki-host-{}", std::process::id()));
        make_dir(&folder, 0o1777).unwrap();
        let at = |name: &str| folder.join(name).to_string_lossy().into_owned();
        ensure(&at(""), "DirectoryOrCreate").unwrap();
        let mode = fs::metadata(&folder).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o1777, "it was there before");
        ensure(&at("new"), "FileOrCreate").unwrap();
        for kind in ["Directory", "DirectoryOrCreate", "Socket", "BlockDevice"] {
            let why = ensure(&at("new"), kind).unwrap_err();
            assert!(why.starts_with("hostPath type check failed"), "{why}");
        }
        ensure("/dev/null", "CharDevice").unwrap();
        assert!(ensure(&at("none"), "Directory").is_err());
        fs::remove_dir_all(&folder).unwrap();
    }
}
