//! Asks Git which commit a directory has checked out.

use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_releases::Commit;

/// Returns `None` if Git is not installed, or if the directory is not in a repository.
pub fn commit_of(directory: &Path) -> Option<Commit> {
    let log = git(directory, &["log", "-1", "--no-show-signature", "--format=%H%n%s"])?;
    let (id, subject) = log.split_once('\n')?;
    // Untracked files count as changes, because a build may copy them into the image.
    let status = git(directory, &["status", "--porcelain", "--", "."])?;
    Some(Commit { id: id.into(), subject: subject.trim_end().into(), is_dirty: !status.is_empty() })
}

fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(arguments).current_dir(directory);
    let output = command.stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_says_whether_the_directory_has_other_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        git(path, &["init"]).unwrap();
        assert_eq!(commit_of(path), None);

        let identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
        let commit = ["commit", "--allow-empty", "--no-gpg-sign", "-m", "Add the cart"];
        git(path, &[&identity[..], &commit].concat()).unwrap();
        let clean = commit_of(path).unwrap();
        assert_eq!((clean.subject.as_str(), clean.is_dirty), ("Add the cart", false));

        std::fs::write(path.join("app.py"), "").unwrap();
        assert_eq!(commit_of(path).unwrap().to_string(), format!("{}-dirty", &clean.id[..7]));
    }
}
