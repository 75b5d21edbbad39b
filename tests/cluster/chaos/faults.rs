//! The faults, a row each. Each ends by itself, and says why if it did not really happen: then a run says nothing.

mod clocks;
mod disks;
mod nodes;
pub mod outages;
mod partitions;
mod processes;
mod versions;
mod weather;

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use partitions::has_five;
use versions::has_previous;

use super::world::World;

/// How long a fault lasts: longer than an election, shorter than a client's patience.
const LASTS: Duration = Duration::from_secs(3);

/// Or why it did not.
pub type Happened = Result<(), &'static str>;

/// One kind of fault.
pub struct Fault {
    /// In reports.
    pub name: &'static str,
    /// Whether it can happen here, and is another one than the others.
    pub is_possible: fn(&World) -> bool,
    /// Makes it and ends it.
    pub run: fn(&mut World) -> BoxFuture<'_, Happened>,
}

fn always(_: &World) -> bool {
    true
}

macro_rules! faults {
    ($($name:tt $is_possible:path => $run:path,)*) => {
        /// All of them.
        pub const FAULTS: &[Fault] = &[$(Fault {
            name: $name,
            is_possible: $is_possible,
            run: |world| $run(world).boxed(),
        },)*];
    };
}

/// The first fault: those after it happen to the new build.
pub const UPGRADE: &str = "rolling upgrade and rollback";

faults! {
    UPGRADE has_previous => versions::upgrade,
    "leader killed" always => processes::kill_the_leader,
    "all replicas killed" always => processes::kill_all,
    "leader paused" always => processes::pause_the_leader,
    "follower paused" always => processes::pause_a_follower,
    "leader cut off" always => partitions::cut_the_leader_off,
    "leader hears nobody" always => partitions::deafen_the_leader,
    "leader reaches nobody" always => partitions::mute_the_leader,
    "follower cut off" always => partitions::cut_a_follower_off,
    "bridge" always => partitions::leave_a_bridge,
    "leader in a minority" has_five => partitions::leave_a_minority,
    "ring" has_five => partitions::leave_a_ring,
    "islands" always => partitions::leave_islands,
    "delays" always => weather::delay,
    "lost connections" always => weather::lose,
    "clocks jump" always => clocks::jump,
    "sync error" always => disks::fail_a_sync,
    "hollow agents killed" always => nodes::kill_hollow_agents,
    "agent killed" always => nodes::kill_the_agent,
    "node cut off" always => nodes::cut_off,
    "engine killed" always => nodes::kill_the_engine,
    "node without power" always => nodes::pull_the_plug,
    "rolling restart" always => versions::restart,
    "machine: replica killed" always => outages::kill,
    "machine: replica paused" always => outages::pause,
    "machine: cut off from its peers" always => outages::cut_off_from_peers,
    "machine: cut off from all" always => outages::unplug,
    "machine: out of disk" always => outages::fill_the_disk,
    "machine: replaced" always => outages::replace,
    "machine: renumbered" always => outages::renumber,
}
