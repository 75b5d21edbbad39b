//! Disks that fail to sync.

use std::process::Stdio;

use super::{FaultResult, Testbed};
use crate::chaos::machine::child_command;

/// Fails the leader's next fsync. The leader must exit instead of continuing.
pub async fn fail_fsync(testbed: &mut Testbed) -> FaultResult {
    let replicas = &mut testbed.replicas;
    let leader = replicas.leader().await;
    let pid = replicas.all[leader].pid().to_string();
    let mut strace = child_command("strace")
        .args(["-f", "-p", &pid, "-e", "trace=fsync,fdatasync"])
        .args(["-e", "inject=fsync,fdatasync:error=EIO"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let ended = replicas.all[leader].wait_for_exit("the replica exits after its failed fsync");
    ended.await;
    strace.wait().unwrap();
    replicas.all[leader].run();
    replicas.ready().await;
    Ok(())
}
