//! Known bugs of systems like this one. They are injected on purpose, to show that the simulation
//! detects them.
//!
//! Each is injected at the boundary of the product (disk, network, applied entries, clients), so
//! that the product's own code contains none of them.

pub struct KnownBug {
    pub bug: Bug,
    /// Its name in `KONTIKI_SIM_BUG`.
    pub name: &'static str,
    /// Where the search begins. If this seed no longer finds the bug, the following ones are tried.
    pub first_seed: u64,
    /// The file names of the checkers that may detect it.
    pub checkers: &'static [&'static str],
}

/// Each entry has a variant, a name, a first seed, the checkers and a description.
macro_rules! bugs {
    ($($bug:ident $name:literal $seed:literal [$($checker:literal)+] $description:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug { $(#[doc = $description] $bug,)* }

        pub const BUGS: &[KnownBug] = &[$(
            KnownBug { bug: Bug::$bug, name: $name, first_seed: $seed, checkers: &[$($checker),+] },
        )*];
    };
}

bugs! {
    LogNotSynced "log-not-synced" 126 ["kept_entries" "agreement" "acknowledged" "openraft"]
        "Entries are acknowledged before they are on the disk.",
    VoteNotSynced "vote-not-synced" 14 ["votes" "agreement" "acknowledged" "openraft"]
        "A vote is granted before it is on the disk.",
    VoteForgotten "vote-forgotten" 2 ["votes" "agreement" "acknowledged" "openraft"]
        "A restarted replica does not know how it voted.",
    LogCutShort "log-cut-short" 14 ["kept_entries" "agreement" "acknowledged" "openraft"]
        "The end of the log is silently lost in a crash.",
    WipedReplicaReturns "wiped-replica-returns" 8 ["votes" "kept_entries" "agreement" "acknowledged" "openraft"]
        "A replica that lost its disk returns under its old id.",
    TornRecordTrusted "torn-record-trusted" 24 ["agreement"]
        "A torn record is accepted as complete.",
    FailedWriteRepeated "failed-write-repeated" 24 ["disk_errors"]
        "The replica continues after a failed write, and acknowledges it.",
    PurgedTooEarly "purged-too-early" 10 ["agreement" "openraft" "process" "disk"]
        "The log is purged though the state on the disk still needs it.",
    AppliedTooFar "applied-too-far" 0 ["agreement"]
        "The applied index on the disk is ahead of the stored state.",
    AppliedTwice "applied-twice" 4 ["agreement" "machine"]
        "The applied index on the disk is behind the stored state.",
    SnapshotNotInstalled "snapshot-not-installed" 2 ["agreement" "machine"]
        "Installing a snapshot advances the index but keeps the old objects.",
    AppendAcknowledgedUnheard "append-acknowledged-unheard" 0 ["kept_entries" "agreement" "acknowledged" "openraft"]
        "An unreachable follower counts towards the quorum.",
    VoteCountedUnheard "vote-counted-unheard" 16 ["agreement" "acknowledged" "openraft"]
        "An unreachable voter counts as having granted its vote.",
    EntrySkipped "entry-skipped" 2 ["agreement"]
        "A replica skips an entry.",
    ApplyDependsOnReplica "apply-depends-on-replica" 0 ["agreement"]
        "The result of applying an entry depends on the replica.",
    RevisionIgnored "revision-ignored" 4 ["preconditions"]
        "Revision preconditions are ignored.",
    UidIgnored "uid-ignored" 202 ["preconditions"]
        "Uid preconditions are ignored.",
    FenceIgnored "fence-ignored" 72 ["fence"]
        "A deposed leader's writes are applied.",
    HalfTransactions "half-transactions" 56 ["unknown"]
        "A rejected transaction is partly applied.",
    ReadsWithoutBarrier "reads-without-barrier" 2 ["reads"]
        "Reads skip the read barrier.",
    ReadsTrustLease "reads-trust-lease" 0 ["deposed_leader" "reads"]
        "A leader confirms a read by responses from before it, if they are younger than the lease.",
    TimeoutIsSuccess "timeout-is-success" 0 ["acknowledged"]
        "A write that timed out is reported as successful.",
    TimeoutIsFailure "timeout-is-failure" 0 ["unknown"]
        "A write that timed out is reported as failed.",
    BlindRetry "blind-retry" 184 ["unknown"]
        "A write that timed out is retried as a new, unconditional proposal.",
    WatchResumesLate "watch-resumes-late" 0 ["watches"]
        "A watch resumes after an event that it did not send.",
    WatchRepeats "watch-repeats" 0 ["watches"]
        "A watch resumes with an event that it sent.",
    WatchIgnoresLostHistory "watch-ignores-lost-history" 70 ["watches"]
        "A watch continues although its revision has been compacted.",
    RoomGivenTwice "room-given-twice" 231 ["capacity"]
        "A binding that timed out releases its resources, and then takes effect.",
    SessionWithoutBarrier "session-without-barrier" 29 ["identity" "adoption" "convergence"]
        "A session starts without a read barrier.",
    RemovedBeforeEnded "removed-before-ended" 109 ["identity"]
        "A pod is removed before its containers have ended.",
    PagesOfTwoRevisions "pages-of-two-revisions" 4 ["lists"]
        "The second page of a list is of another revision than the first.",
}

/// The bugs that `KONTIKI_SIM_BUG` selects: one, all, or none if it is unset.
pub fn from_env() -> Vec<&'static KnownBug> {
    let Ok(name) = std::env::var("KONTIKI_SIM_BUG") else {
        return Vec::new();
    };
    let is_selected = |known: &&KnownBug| known.name == name || name == "all";
    let selected: Vec<_> = BUGS.iter().filter(is_selected).collect();
    assert!(!selected.is_empty(), "unknown bug {name:?}");
    selected
}
