//! The table of faults. Each heals itself, and returns an error if it had no effect, which
//! invalidates the run.

mod clocks;
mod disks;
mod network;
mod nodes;
pub mod outages;
mod partitions;
mod processes;
mod versions;

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use partitions::has_five;
use versions::has_previous;

use super::testbed::Testbed;

/// How long a fault lasts: longer than an election, and no longer than a client's timeout.
const FAULT_DURATION: Duration = Duration::from_secs(3);

/// The error says why the fault had no effect.
pub type FaultResult = Result<(), &'static str>;

pub struct Fault {
    pub name: &'static str,
    /// Whether the fault is possible in this cluster, and distinct from the other faults.
    pub is_possible: fn(&Testbed) -> bool,
    /// Injects the fault and heals it.
    pub run: fn(&mut Testbed) -> BoxFuture<'_, FaultResult>,
}

fn always(_: &Testbed) -> bool {
    true
}

macro_rules! faults {
    ($($name:tt $is_possible:path => $run:path,)*) => {
        pub const FAULTS: &[Fault] = &[$(Fault {
            name: $name,
            is_possible: $is_possible,
            run: |testbed| $run(testbed).boxed(),
        },)*];
    };
}

/// This fault runs first, so that all later faults hit the new build.
pub const UPGRADE: &str = "rolling upgrade and rollback";

faults! {
    UPGRADE has_previous => versions::upgrade,
    "leader killed" always => processes::kill_leader,
    "all replicas killed" always => processes::kill_all,
    "leader paused" always => processes::pause_leader,
    "follower paused" always => processes::pause_follower,
    "leader cut off" always => partitions::isolate_leader,
    "leader hears nobody" always => partitions::block_leader_inbound,
    "leader reaches nobody" always => partitions::block_leader_outbound,
    "follower cut off" always => partitions::isolate_follower,
    "bridge" always => partitions::bridge,
    "leader in a minority" has_five => partitions::leader_in_minority,
    "ring" has_five => partitions::ring,
    "islands" always => partitions::isolate_all,
    "delays" always => network::delay,
    "lost connections" always => network::drop_connections,
    "clocks jump" always => clocks::jump,
    "sync error" always => disks::fail_fsync,
    "hollow agents killed" always => nodes::kill_hollow_agents,
    "agent killed" always => nodes::kill_agent,
    "node cut off" always => nodes::cut_off,
    "engine killed" always => nodes::kill_engine,
    "node without power" always => nodes::power_loss,
    "rolling restart" always => versions::restart,
    "machine: replica killed" always => outages::kill,
    "machine: replica paused" always => outages::pause,
    "machine: cut off from its peers" always => outages::cut_off_from_peers,
    "machine: cut off from all" always => outages::unplug,
    "machine: out of disk" always => outages::fill_disk,
    "machine: replaced" always => outages::replace,
    "machine: renumbered" always => outages::renumber,
}
