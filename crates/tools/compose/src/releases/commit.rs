//! Asks Git which commit a directory has checked out.

use std::path::Path;

use kontiki_releases::Commit;

use crate::git::git;

/// Returns `None` if Git is not installed, or if the directory is not in a repository.
pub async fn commit_of(directory: &Path) -> Option<Commit> {
    let log = git(directory, &["log", "-1", "--no-show-signature", "--format=%H%n%s"]).await?;
    let (id, subject) = log.split_once('\n')?;
    // Untracked files count as changes, because a build may copy them into the image.
    let status = git(directory, &["status", "--porcelain", "--", "."]).await?;
    Some(Commit { id: id.into(), subject: subject.trim_end().into(), is_dirty: !status.is_empty() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn commit_says_whether_the_directory_has_other_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        git(path, &["init"]).await.unwrap();
        assert_eq!(commit_of(path).await, None);

        let identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
        let commit = ["commit", "--allow-empty", "--no-gpg-sign", "-m", "Add the cart"];
        git(path, &[&identity[..], &commit].concat()).await.unwrap();
        let clean = commit_of(path).await.unwrap();
        assert_eq!((clean.subject.as_str(), clean.is_dirty), ("Add the cart", false));

        std::fs::write(path.join("app.py"), "").unwrap();
        assert_eq!(commit_of(path).await.unwrap().to_string(), format!("{}-dirty", &clean.id[..7]));
    }
}
