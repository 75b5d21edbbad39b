//! What happened in a run, in numbers.

/// Each with what it counts.
macro_rules! counts {
    ($($name:ident $what:literal,)*) => {
        /// What happened in a run; also whether faults fired at all.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct Outcome {
            $(#[doc = $what] pub $name: u64,)*
            /// Changes with whatever is different between two runs.
            pub trace: u64,
        }

        impl Outcome {
            /// Sums up.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// What never happened.
            pub fn missing(&self) -> Vec<&'static str> {
                let all = [$((stringify!($name), self.$name),)*];
                let missing = all.into_iter().filter(|(_, count)| *count == 0);
                missing.map(|(name, _)| name).collect()
            }
        }
    };
}

counts! {
    acknowledged "Writes that were told as done.",
    unknown "Writes without answer.",
    reads "Linearizable reads.",
    forwarded "Requests that took proposals to a leader.",
    stops "Replicas that were asked to stop.",
    transfers "Transfers of leadership.",
    crashes "Processes that ended.",
    dropped "Messages that did not arrive.",
    duplicated "Messages that arrived twice.",
    partitions "Times that replicas were cut off from one another.",
    snapshots "Snapshots that a replica received.",
    stalls "Times that replicas stood still.",
    slow_disks "Times that disks were slow.",
    full_disks "Times that disks had no room.",
    refused "Proposals that a full disk refused.",
    disk_errors "Writes that failed, each the end of its process.",
    torn "Log records of which a crash left a part.",
    clock_jumps "Wall clocks that were set.",
    replaced "Replicas that left the membership, each for a new one.",
    lost_nodes "Nodes that nobody heard until their pods were evicted.",
    watched "Events that watchers got.",
    governed "Writes of leaders that took effect.",
    containers "Containers that ran.",
    revision "The last revision.",
}
