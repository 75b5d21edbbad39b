//! Known bugs of systems like this one, to be made on purpose: a simulation that does not find them proves nothing.
//!
//! Each is made where the simulation meets the product (disk, network, the entries that are applied, what clients conclude),
//! so that the product's own code carries none of them.

/// A known bug and how it is found.
pub struct Known {
    pub bug: Bug,
    /// For `KONTIKI_SIM_BUG`.
    pub name: &'static str,
    /// Where the search begins. A seed that finds it no longer, since the simulation has changed, only costs time: the next
    /// ones follow.
    pub first: u64,
    /// Files of the invariants that it breaks: whichever of them a seed shows first.
    pub checkers: &'static [&'static str],
}

/// One bug, its name, a seed that found it, what it breaks, and what somebody did wrong.
macro_rules! bugs {
    ($($bug:ident $name:literal $seed:literal [$($checker:literal)+] $what:literal,)*) => {
        /// A known bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug { $(#[doc = $what] $bug,)* }

        /// All of them.
        pub const BUGS: &[Known] = &[$(
            Known { bug: Bug::$bug, name: $name, first: $seed, checkers: &[$($checker),+] },
        )*];
    };
}

bugs! {
    LogNotSynced "log-not-synced" 126 ["agreement" "acknowledged" "openraft"]
        "Entries are acknowledged before they are on the disk.",
    VoteNotSynced "vote-not-synced" 14 ["votes" "agreement" "acknowledged" "openraft"]
        "A vote is given before it is on the disk.",
    VoteForgotten "vote-forgotten" 2 ["votes" "agreement" "acknowledged" "openraft"]
        "A restarted replica does not know how it voted.",
    LogCutShort "log-cut-short" 14 ["agreement" "acknowledged" "openraft"]
        "The end of the log is gone after a crash, and nobody minds.",
    WipedReplicaReturns "wiped-replica-returns" 8 ["votes" "agreement" "acknowledged" "openraft"]
        "A replica that lost its disk returns under its old id.",
    TornRecordTrusted "torn-record-trusted" 24 ["agreement"]
        "The beginning of a record is taken for the record.",
    FailedWriteRepeated "failed-write-repeated" 4 ["disk_errors"]
        "After a failed write the next one succeeds, and all is told as done.",
    PurgedTooEarly "purged-too-early" 10 ["agreement" "openraft" "life" "disk"]
        "The log is purged though the state on the disk still needs it.",
    AppliedTooFar "applied-too-far" 0 ["agreement"]
        "The state on the disk says that it is further than it is.",
    AppliedTwice "applied-twice" 4 ["agreement" "machine"]
        "The state on the disk says that it is less far than it is.",
    SnapshotNotInstalled "snapshot-not-installed" 2 ["agreement" "machine"]
        "A received snapshot moves the index and leaves the objects.",
    AppendAcknowledgedUnheard "append-acknowledged-unheard" 0 ["agreement" "acknowledged" "openraft"]
        "A follower that got nothing counts for the quorum.",
    VoteCountedUnheard "vote-counted-unheard" 16 ["agreement" "acknowledged" "openraft"]
        "A voter that was not reached counts for a candidate.",
    EntrySkipped "entry-skipped" 2 ["agreement"]
        "A replica leaves an entry out.",
    ApplyDependsOnReplica "apply-depends-on-replica" 0 ["agreement"]
        "What is stored depends on who stores it.",
    RevisionIgnored "revision-ignored" 4 ["preconditions"]
        "A stale revision is no conflict.",
    UidIgnored "uid-ignored" 184 ["preconditions"]
        "Another object of the same name is taken for the one that was meant.",
    FenceIgnored "fence-ignored" 72 ["fence"]
        "A deposed leader's writes are applied.",
    HalfTransactions "half-transactions" 44 ["unknown"]
        "Of a refused transaction some operations are applied.",
    ReadsWithoutBarrier "reads-without-barrier" 2 ["reads"]
        "A read answers with whatever the replica has.",
    TimeoutIsSuccess "timeout-is-success" 0 ["acknowledged"]
        "A write without answer is told as done.",
    TimeoutIsFailure "timeout-is-failure" 0 ["unknown"]
        "A write without answer is told as not done.",
    BlindRetry "blind-retry" 184 ["unknown"]
        "A write without answer is sent again under another identity.",
    WatchResumesLate "watch-resumes-late" 0 ["watches"]
        "A watch resumes after an event that it did not send.",
    WatchRepeats "watch-repeats" 0 ["watches"]
        "A watch resumes with an event that it sent.",
    WatchIgnoresLostHistory "watch-ignores-lost-history" 52 ["watches"]
        "A watch goes on though its place in the history is gone.",
    RoomGivenTwice "room-given-twice" 111 ["capacity"]
        "A binding without answer frees its room, and then takes effect.",
    SessionWithoutBarrier "session-without-barrier" 29 ["identity" "adoption" "convergence"]
        "A node begins with whatever its replica has.",
    RemovedBeforeEnded "removed-before-ended" 61 ["identity"]
        "A pod's object goes before its containers have ended.",
    PagesOfTwoRevisions "pages-of-two-revisions" 4 ["lists"]
        "The second page of a list is of another revision than the first.",
}

/// Those that the environment names: one, all or, without a word, none.
pub fn asked() -> Vec<&'static Known> {
    let Ok(name) = std::env::var("KONTIKI_SIM_BUG") else {
        return Vec::new();
    };
    let named = BUGS
        .iter()
        .filter(|known| known.name == name || name == "all");
    let named: Vec<_> = named.collect();
    assert!(!named.is_empty(), "no bug {name:?}");
    named
}
