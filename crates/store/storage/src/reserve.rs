//! Disk space that a replica sets aside, so that it can still start and record deletions after
//! something else has filled its disk.
//!
//! The reserve consists of two files. A running replica frees only one of them, because whatever
//! fills the disk may take that space too. The second file is freed at the next start, so that the
//! replica can always start again.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::fcntl::{FallocateFlags, fallocate};

use crate::{Error, files};

const FOR_RUNNING: &str = "reserve-running";
const FOR_STARTING: &str = "reserve-starting";
const HALF_BYTES: i64 = 32 << 20;
/// Reserved space is freed when the disk has less free space than this. The limit leaves room to
/// replace the write-ahead log: the new log, and the table file that receives the old log's
/// entries, take about 9 MiB.
const RELEASE_BELOW_BYTES: u64 = 16 << 20;
/// Space is only reserved while the disk has more free space than this, so that reserving it never
/// keeps a replica from accepting writes.
const RESERVE_ABOVE_BYTES: u64 = 384 << 20;

/// Frees half of the reserve if the disk is full, and restores the reserve if the disk has room.
pub fn adjust(dir: &Path) -> Result<(), Error> {
    adjust_to(dir, files::free_bytes(dir)?)
}

/// Frees as much of the reserve as the replica needs in order to start. Call it before writing any
/// file.
pub fn release_for_start(dir: &Path) -> Result<(), Error> {
    for path in [FOR_RUNNING, FOR_STARTING].map(|name| dir.join(name)) {
        if path.exists() && files::free_bytes(dir)? < RELEASE_BELOW_BYTES {
            files::remove(&path)?;
        }
    }
    Ok(())
}

fn adjust_to(dir: &Path, free_bytes: u64) -> Result<(), Error> {
    let running = dir.join(FOR_RUNNING);
    if free_bytes < RELEASE_BELOW_BYTES && running.exists() {
        files::remove(&running)?;
    } else if free_bytes > RESERVE_ABOVE_BYTES {
        allocate(&dir.join(FOR_STARTING))?;
        allocate(&running)?;
    }
    Ok(())
}

/// Allocates the blocks of a reserve file, unless they are already allocated. The file's length
/// stays zero, so that programs that copy the data directory have nothing to read. In a copied data
/// directory, the file has no blocks until this function allocates them.
fn allocate(path: &Path) -> Result<(), Error> {
    if allocated_bytes(path) >= HALF_BYTES.unsigned_abs() {
        return Ok(());
    }
    fallocate(files::create(path)?, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, HALF_BYTES)
        .map_err(|errno| Error::io(path)(errno.into()))
}

fn allocated_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.blocks() * 512)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_replica_frees_one_half_and_reserves_it_again() {
        let dir = tempfile::tempdir().unwrap();
        let reserved_mib = |free_mib: u64| {
            adjust_to(dir.path(), free_mib << 20).unwrap();
            [FOR_RUNNING, FOR_STARTING].map(|name| allocated_bytes(&dir.path().join(name)) >> 20)
        };
        assert_eq!(reserved_mib(300), [0, 0]);
        assert_eq!([1000, 20].map(reserved_mib), [[32, 32]; 2]);
        assert_eq!([10, 0, 300].map(reserved_mib), [[0, 32]; 3]);
        assert_eq!(reserved_mib(1000), [32, 32]);
    }
}
