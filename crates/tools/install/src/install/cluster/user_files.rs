//! Makes sure that the user keeps the files that the command writes, even if it runs as root in a
//! container of the release's image.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;

use anyhow::{Result, ensure};
use kontiki_local_engine::own_container::is_in_release_image;

/// Fails if the file would be deleted together with the container.
pub fn check_lasts(file: &Path) -> Result<()> {
    if !is_in_release_image() {
        return Ok(());
    }
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let file = std::path::absolute(file)?;
    ensure!(
        file.ancestors().skip(1).find_map(device) != device(Path::new("/")),
        "{} would be deleted together with this container. Mount its directory with `docker run \
         -v`. See `kontiki help operate/create-cluster`.",
        file.display()
    );
    Ok(())
}

/// In the image, gives a file to the owner of the directory that it is in.
pub fn give_to_user(file: &Path) {
    if is_in_release_image()
        && let Ok(file) = file.canonicalize()
        && let Some(Ok(dir)) = file.parent().map(Path::metadata)
    {
        // Some engines refuse this, because they present each file as the user's anyway.
        let _ = chown(&file, Some(dir.uid()), Some(dir.gid()));
    }
}
