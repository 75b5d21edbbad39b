//! Rolling restarts, upgrades and rollbacks: one replica at a time restarts while the others serve.

use std::path::Path;

use kontiki_tests::{kontiki_binary, previous_binary};

use super::{FaultResult, Testbed};

/// Whether a previous build was given, and either runs now or can be rolled back to.
pub fn has_previous(testbed: &Testbed) -> bool {
    previous_binary().is_some_and(|old| testbed.replicas.program == old || can_roll_back(testbed))
}

/// A rollback is impossible if the previous build has an older data format, which the replicas
/// leave once all are upgraded.
fn can_roll_back(testbed: &Testbed) -> bool {
    testbed.first_format.trim() == kontiki_state::format::NEWEST.to_string()
}

pub async fn restart(testbed: &mut Testbed) -> FaultResult {
    let program = testbed.replicas.program.clone();
    roll(testbed, &program).await;
    Ok(())
}

/// Upgrades from the previous build to the one under test, rolls back if possible, and upgrades
/// again.
pub async fn upgrade(testbed: &mut Testbed) -> FaultResult {
    let old = previous_binary().ok_or("KONTIKI_PREVIOUS is not set")?;
    let new = kontiki_binary();
    if testbed.replicas.program == old {
        roll_forward(testbed, &new).await;
    }
    if can_roll_back(testbed) {
        // Agents must never be newer than the replicas.
        testbed.replace_agents(&old).await;
        roll(testbed, &old).await;
        roll_forward(testbed, &new).await;
    }
    Ok(())
}

async fn roll_forward(testbed: &mut Testbed, new: &Path) {
    roll(testbed, new).await;
    testbed.replace_agents(new).await;
}

async fn roll(testbed: &mut Testbed, program: &Path) {
    let replicas = &mut testbed.replicas;
    replicas.program = program.to_owned();
    for idx in 0..replicas.all.len() {
        let replica = &mut replicas.all[idx];
        replica.stop().await;
        replica.program = program.to_owned();
        replica.run();
        replicas.ready().await;
    }
}
