//! Killed and paused replicas.

use nix::sys::signal::Signal;

use super::{FAULT_DURATION, FaultResult, Testbed};

pub async fn kill_leader(testbed: &mut Testbed) -> FaultResult {
    let replicas = &mut testbed.replicas;
    let leader = replicas.leader().await;
    replicas.all[leader].kill();
    replicas.wait_for_new_leader(leader).await;
    replicas.all[leader].run();
    replicas.ready().await;
    Ok(())
}

pub async fn kill_all(testbed: &mut Testbed) -> FaultResult {
    let replicas = &mut testbed.replicas;
    replicas.all.iter_mut().for_each(|replica| replica.kill());
    replicas.all.iter_mut().for_each(|replica| replica.run());
    replicas.ready().await;
    Ok(())
}

pub async fn pause_leader(testbed: &mut Testbed) -> FaultResult {
    let replicas = &testbed.replicas;
    let leader = replicas.leader().await;
    replicas.all[leader].signal(Signal::SIGSTOP);
    replicas.wait_for_new_leader(leader).await;
    resume(testbed, leader).await
}

pub async fn pause_follower(testbed: &mut Testbed) -> FaultResult {
    let replicas = &testbed.replicas;
    let follower = (replicas.leader().await + 1) % replicas.all.len();
    replicas.all[follower].signal(Signal::SIGSTOP);
    resume(testbed, follower).await
}

/// Resumes a paused replica after the others have accepted writes. It must not serve stale reads.
async fn resume(testbed: &Testbed, paused: usize) -> FaultResult {
    tokio::time::sleep(FAULT_DURATION).await;
    testbed.replicas.all[paused].signal(Signal::SIGCONT);
    testbed.replicas.ready().await;
    Ok(())
}
