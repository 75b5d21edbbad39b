//! Disks that fail, and disks that fill up.

use std::process::Stdio;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use super::{Happened, World};
use crate::chaos::machine::with_test;
use crate::chaos::replicas::Replica;

/// What is left of a disk that is as good as full: less than the reserve of a replica.
const LEFT_BYTES: u64 = 48 << 20;
const FILLER: &str = "filler";

/// The next sync of the leader's fails: it must end rather than go on.
pub async fn fail_a_sync(world: &mut World) -> Happened {
    let replicas = &mut world.replicas;
    let leader = replicas.leader().await;
    let pid = replicas.all[leader].pid().to_string();
    let mut strace = with_test("strace")
        .args(["-f", "-p", &pid, "-e", "trace=fsync,fdatasync"])
        .args(["-e", "inject=fsync,fdatasync:error=EIO"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let ended = replicas.all[leader].ended("a replica whose sync failed ends");
    ended.await;
    strace.wait().unwrap();
    replicas.all[leader].run();
    replicas.ready().await;
    Ok(())
}

/// Fills a replica's disk up to its reserve and beyond.
pub fn fill(replica: &Replica) {
    let stat = statvfs(&replica.dir).unwrap();
    let free = stat.blocks_available() as u64 * stat.fragment_size() as u64;
    let n_bytes = i64::try_from(free.saturating_sub(LEFT_BYTES)).unwrap();
    let file = std::fs::File::create(replica.dir.join(FILLER)).unwrap();
    fallocate(file, FallocateFlags::empty(), 0, n_bytes).unwrap();
}

/// Undoes `fill`.
pub fn free(replica: &Replica) {
    std::fs::remove_file(replica.dir.join(FILLER)).unwrap();
}
