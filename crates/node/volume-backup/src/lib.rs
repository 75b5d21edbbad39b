//! Backups of local volumes, in the repository format of restic.
