//! Switches that each break one rule of the protocol, to show that a test would notice. The rules,
//! each with the name of its switch, are in `docs/protocol/`.
//!
//! A switch works only with the `mutants` feature, on the thread that set it. Without the feature
//! [`on`] is a constant `false`, so release builds contain none of this.

/// Whether this build has the switches, and the other hooks of the simulation.
pub const ARE_BUILT: bool = cfg!(any(test, feature = "mutants"));

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident => $label:literal,)*) => {
        /// A rule that is broken.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Mutant {
            $($(#[$doc])* $name,)*
        }

        impl Mutant {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }
        }
    };
}

mutants! {
    /// A read that waits behind the owner's put is answered from the owner's cache, without a
    /// read-index check.
    GetFromOwnerMemory => "get-from-owner-memory",
    /// A read answers the highest version that it met, although only a minority holds it.
    GetUnrewritten => "get-unrewritten",
    /// While replicas change, the new ones alone make a quorum.
    NoJointQuorums => "no-joint-quorums",
    /// A worker forgets at a restart what it promised.
    ForgetPromises => "forget-promises",
    /// An operation whose put somebody has written over is applied again.
    RetryUncertain => "retry-uncertain",
    /// An operation whose put cannot be found is applied again, although the put may have been
    /// deleted and collected.
    RetryOverCollected => "retry-over-collected",
    /// Nobody checks a row's checksum.
    RowUnverified => "row-unverified",
    /// Nobody checks a piece's checksum.
    PieceUnverified => "piece-unverified",
    /// A replica answers that it has no row where it has a damaged one.
    DamagedAsMissing => "damaged-as-missing",
    /// A damaged value counts towards a quorum for an older version.
    DamagedValueVotes => "damaged-value-votes",
    /// Any put replaces a row whose ballot is damaged.
    DamagedOverwritten => "damaged-overwritten",
    /// A replica vouches for the keys in its holes.
    HoleIgnored => "hole-ignored",
    /// Holes are closed while puts of the term in which they opened may still land.
    HoleClosedUnfenced => "hole-closed-unfenced",
    /// A copy takes the highest intact version, however few replicas vouch for it.
    CopyPastDamage => "copy-past-damage",
    /// A row without a checksum is taken from one replica.
    UncheckedFromOne => "unchecked-from-one",
    /// A worker whose promises are damaged keeps its identity.
    DamagedPromisesKept => "damaged-promises-kept",
    /// A worker that has seen its database lose commits starts afresh without a record of that.
    RollbackForgotten => "rollback-forgotten",
    /// A joining replica copies from one old replica.
    CopyFromOne => "copy-from-one",
    /// The base of a read-modify-write is read without a promise.
    BaseWithoutPromise => "base-without-promise",
    /// Read repair gives a version that no quorum holds to everybody, whatever they promised.
    RepairWithoutPromise => "repair-without-promise",
    /// A prepare is answered although earlier puts are still under way.
    PrepareWithoutBarrier => "prepare-without-barrier",
    /// A store opens a database while transactions of an earlier life may still land.
    OrphansNotEnded => "orphans-not-ended",
    /// A put at or below the GC threshold comes in, although the key has no row.
    NoFloorCheck => "no-floor-check",
    /// Tombstones are collected while a replica is known to lack writes of their partition.
    CollectWhileBehind => "collect-while-behind",
    /// A frontend goes by its own clock, although it or another frontend has used a later time.
    TimeGoesBack => "time-goes-back",
    /// Tombstones are deleted without waiting for puts accepted before.
    CollectWithoutBarrier => "collect-without-barrier",
    /// Tombstones are collected that one replica lacks.
    CollectWithoutAll => "collect-without-all",
    /// A joining replica shows what it held before the copy.
    NewcomerShowsHidden => "newcomer-shows-hidden",
    /// A joining replica keeps old rows that its sources do not have.
    StaleRowsKept => "stale-rows-kept",
    /// A copy begins in a joining replica whose copy has finished.
    CopyAfterFinish => "copy-after-finish",
    /// An expired value is answered as gone without a tombstone.
    ExpiryWithoutTombstone => "expiry-without-tombstone",
    /// An expired version is collected while a slower clock may still show it.
    ExpiredCollectedEarly => "expired-collected-early",
    /// An expired version is collected although some replica has not promised the owner's term.
    ExpiredCollectedUnpromised => "expired-collected-unpromised",
    /// An expired version is collected while its key is pinned, or being read or put.
    ExpiredCollectedInUse => "expired-collected-in-use",
    /// A put is answered when its commit begins.
    AnswerBeforeCommit => "answer-before-commit",
    /// A commit without an outcome is answered as refused.
    UnknownAsRefused => "unknown-as-refused",
    /// The owner's cached versions survive take-overs and flushes.
    MemoryOverGenerations => "memory-over-generations",
    /// One replica proves that the owner is not deposed.
    ProofOfOne => "proof-of-one",
    /// A read is cached although the replicas that answered have not promised the owner's term.
    RememberUnpromised => "remember-unpromised",
    /// A Bloom filter answers for hashes that its build has not reached.
    FilterIncomplete => "filter-incomplete",
    /// A Bloom filter survives a take-over.
    FilterOverTerms => "filter-over-terms",
    /// A Bloom filter is built from one replica.
    FilterFromOne => "filter-from-one",
    /// A Bloom filter that is being built is not told of puts.
    FilterMissesPuts => "filter-misses-puts",
    /// A Bloom filter is built from replicas that have not answered the owner's prepare.
    FilterUnpromised => "filter-unpromised",
    /// A Bloom filter leaves out keys for which it finds only a tombstone.
    FilterSkipsTombstones => "filter-skips-tombstones",
    /// A Bloom filter is built from replicas with different flush ballots.
    FilterOverMinorityFlush => "filter-over-minority-flush",
    /// Commands start in a database that is being flushed or swapped.
    DatabaseLeftOpen => "database-left-open",
    /// A flush or a swap does not wait for the commands under way in its databases.
    DatabaseUndrained => "database-undrained",
    /// After an uncertain flush or swap, the frontend goes on with the old numbering.
    LayoutUnresolved => "layout-unresolved",
    /// A flushed database becomes a spare with its keys still in it.
    SpareNotEmptied => "spare-not-emptied",
    /// A flushed database becomes a spare while an uncertain write can still appear in it.
    SpareUnsettled => "spare-unsettled",
    /// Databases are swapped while an uncertain write can still take effect in them.
    SwapUnsettled => "swap-unsettled",
    /// A frontend does not remember the keys of its own uncertain puts.
    LeftoversForgotten => "leftovers-forgotten",
    /// A frontend assumes that its predecessors have left no uncertain puts.
    LeftoversUncompared => "leftovers-uncompared",
    /// A flush skips a key whose tombstone only a minority holds.
    FlushTrustsTombstone => "flush-trusts-tombstone",
    /// A flush skips the keys that only the transaction log holds.
    FlushSkipsLogged => "flush-skips-logged",
    /// A put is sent although the partition was taken over while its base's bytes were being
    /// fetched.
    StaleBaseAfterTransfer => "stale-base-after-transfer",
    /// A node counts as stored before a quorum has its pages.
    StoredBeforeDurable => "stored-before-durable",
    /// A root that the log still names does not pin its pages.
    LoggedRootUnpinned => "logged-root-unpinned",
    /// A value that moves to another key goes on using the first key's pages.
    PagesShared => "pages-shared",
    /// A sweep deletes pages whose root has yet to be put.
    SweepAmidWrite => "sweep-amid-write",
    /// A sweep trusts a version that an in-doubt write on a minority may outrank.
    SweepUnsealed => "sweep-unsealed",
    /// A sweep ignores the versions that readers and the log hold.
    SweepPastReaders => "sweep-past-readers",
    /// A flush is put while puts are under way, and puts while a flush is.
    FlushWithoutHold => "flush-without-hold",
    /// A flush puts nothing although the owner has written since the last one.
    FlushSparedAfterPut => "flush-spared-after-put",
    /// A flush of an empty partition is answered without checking that the partition is still owned.
    FlushSparedUnproven => "flush-spared-unproven",
    /// A write is marked as known while a change may replace its row.
    KnownWhileChanging => "known-while-changing",
    /// A look-up fills the cache although a commit ended meanwhile.
    CacheFilledLate => "cache-filled-late",
    /// An unanswered put is reported as not applied.
    UnansweredAsRefused => "unanswered-as-refused",
    /// A new epoch is answered before older ones are fenced off durably.
    EpochWithoutFence => "epoch-without-fence",
    /// A worker votes on ring configurations below what it promised.
    VoteBelowPromise => "vote-below-promise",
    /// A worker votes for any number, not only the one after the last decided one.
    VoteOutOfTurn => "vote-out-of-turn",
    /// A configuration is put to the vote although no majority has promised its term.
    VoteWithoutPromises => "vote-without-promises",
    /// A configuration is put to the vote although those who promised have voted for another one.
    VoteUnbound => "vote-unbound",
    /// The voters of the next configuration alone decide it.
    DecideWithoutElectors => "decide-without-electors",
    /// A worker that forgot promises and votes counts as a voter.
    CountForgetful => "count-forgetful",
    /// A member without a vote, such as a drained worker, counts towards the majority of witnesses.
    WitnessWithoutVote => "witness-without-vote",
    /// A worker takes a configuration of another cluster for its higher number.
    ForeignRingStored => "foreign-ring-stored",
    /// A frontend believes a worker of another cluster.
    ForeignWorkerBelieved => "foreign-worker-believed",
    /// A frontend takes a worker that has rows but no ring configuration for an empty one.
    FoundedOverRows => "founded-over-rows",
    /// A frontend believes a worker whose history contradicts that of the running majority.
    DivergedWorkerBelieved => "diverged-worker-believed",
    /// A later start of a worker takes the place of one that still runs.
    CloneTakesPlace => "clone-takes-place",
    /// The ring records the uuid of a drained worker that was never vetted.
    UnvettedUuidRetired => "unvetted-uuid-retired",
    /// The planner gives a worker partitions that do not fit on its disk.
    MoveWithoutRoom => "move-without-room",
    /// A worker stores copies and repairs however full its disk is.
    CopyIntoReserve => "copy-into-reserve",
    /// A worker deletes a former partition that its present replicas have not confirmed.
    DropUnconfirmed => "drop-unconfirmed",
    /// A frontend becomes the active one without giving the partitions new epochs.
    ClaimWithoutEpochs => "claim-without-epochs",
    /// A transaction is answered before a quorum has it in the log.
    AnswerBeforeLog => "answer-before-log",
    /// A transaction's changes are put to their keys before a quorum has them in the log.
    ApplyBeforeLog => "apply-before-log",
    /// A key is unpinned while the stored log still names it.
    UnpinWhileLogged => "unpin-while-logged",
    /// A read of a pinned key does not wait for its transaction.
    ReadPastPin => "read-past-pin",
    /// A new active frontend ignores the steps in the log.
    LogNotReplayed => "log-not-replayed",
    /// Recovery accepts a batch that an earlier frontend left behind a gap in the log.
    LogUnsealed => "log-unsealed",
    /// Edits are logged against a version that an in-doubt write on a minority may outrank.
    EditUnsealed => "edit-unsealed",
    /// A batch of the log counts although an earlier one is not on a quorum.
    BatchPastGap => "batch-past-gap",
    /// The log is trimmed without carrying over the steps that could not be applied.
    TrimWithoutCarry => "trim-without-carry",
    /// Recovery replays the steps of a key that has left the log.
    ExitMarkerIgnored => "exit-marker-ignored",
    /// Recovery replays edits onto the version that a key was leaving the log with.
    ExitBallotIgnored => "exit-ballot-ignored",
    /// A recovered key whose steps are all void is used without a put in the present term.
    RecoveredAsSealed => "recovered-as-sealed",
    /// Recovery puts a key's whole value first, and its edits afterwards.
    ReplayInParts => "replay-in-parts",
    /// A read of several keys is answered without checking that the frontend is still active.
    MultiReadUnproven => "multi-read-unproven",
    /// A read of several keys is answered before the changes that it saw are durable.
    ReadUncommitted => "read-uncommitted",
    /// A listing leaves out a key that has expired while a transaction holds it.
    ListingSkipsHeld => "listing-skips-held",
    /// A listing leaves out the keys that only a predecessor's log has.
    ListingSkipsRecovered => "listing-skips-recovered",
    /// A listing does not wait for the steps of a large transaction to reach the working set.
    ListingSkipsArriving => "listing-skips-arriving",
    /// A page of a listing goes on past the last logged key that it has asked for.
    ListingPastLogged => "listing-past-logged",
    /// A snapshot takes a value from a scan although no quorum shows that version.
    SnapshotTrustsOne => "snapshot-trusts-one",
    /// A running transaction is given a key that a listing has already left out as expired.
    RevivedAfterListing => "revived-after-listing",
    /// A read without locks finds a field expired that the holder of its hash can still renew.
    ReadPastFieldRenewal => "read-past-field-renewal",
    /// A transaction finds a key absent that has expired no earlier than one that it sees alive.
    LaterExpiryUnnoticed => "later-expiry-unnoticed",
    /// The log is trimmed before the archive has its changes.
    TrimUnarchived => "trim-unarchived",
    /// The archive is given a batch that is not durable.
    ArchiveBeforeLog => "archive-before-log",
    /// A write of one key goes past the log although there is an archive.
    WritePastArchive => "write-past-archive",
    /// A frontend without an archive lets its successor believe that the log has every write.
    ArchiveGapUnmarked => "archive-gap-unmarked",
    /// A thin frame of the spool leaves out bytes that the log has only in another form.
    ThinUnlogged => "thin-unlogged",
    /// The log is trimmed although a reader still needs a thin frame that names its bytes.
    TrimPastThin => "trim-past-thin",
    /// A successor leaves its predecessor's thin frames as they are.
    ThinUnfilled => "thin-unfilled",
    /// A flush does not wait for the transactions under way.
    FlushAmidTransactions => "flush-amid-transactions",
    /// A shard moves to another frontend without new epochs for its partitions.
    MoveWithoutEpochs => "move-without-epochs",
    /// The number of shards changes without new epochs.
    ReshardWithoutEpochs => "reshard-without-epochs",
    /// A frontend that gets a shard back goes on with the state of its earlier tenure.
    TenureResumed => "tenure-resumed",
    /// The number of shards changes although nobody has closed the log of a failed frontend.
    ReshardPastFailure => "reshard-past-failure",
    /// A log counts as closed because its frontend closed it in an earlier tenure.
    ClosedByEarlierTenure => "closed-by-earlier-tenure",
    /// A log counts as closed before it is recovered.
    CloseUnrecovered => "close-unrecovered",
    /// A log counts as closed before its steps are applied.
    CloseUnapplied => "close-unapplied",
    /// A log counts as closed before its applied steps are trimmed.
    CloseUntrimmed => "close-untrimmed",
    /// A closed log takes further transactions.
    BeginAfterClose => "begin-after-close",
    /// A frontend uses its lease after the end.
    ReadPastLease => "read-past-lease",
    /// A worker answers a prepare during another frontend's lease.
    ClaimPastLease => "claim-past-lease",
    /// A partition is copied during the lease of a frontend that does not know of the ring change.
    CopyPastLease => "copy-past-lease",
    /// A frontend counts its lease from the answer, and not from the request.
    LeaseFromAnswer => "lease-from-answer",
    /// A frontend allows for no drift between the clocks.
    LeaseWithoutMargin => "lease-without-margin",
    /// The lease of one replica is enough.
    LeaseOfOne => "lease-of-one",
    /// A frontend counts on the lease that it asked for, whatever was granted.
    LeaseUngranted => "lease-ungranted",
    /// A lease counts for a partition that the worker has not promised to its holder.
    LeaseUnpromised => "lease-unpromised",
    /// A key is read under a lease that does not cover the log's partition.
    LeaseWithoutLog => "lease-without-log",
    /// A lease counts in a joint epoch.
    LeaseWhileJoint => "lease-while-joint",
    /// A frontend uses a lease that it has given back.
    LeaseAfterReturn => "lease-after-return",
    /// A worker that starts does not wait for the leases that it may have granted.
    LeaseForgotten => "lease-forgotten",
    /// A worker grants a lease before its length is durable.
    LeaseUnrecorded => "lease-unrecorded",
    /// A worker lowers the recorded length while leases from before its start may last.
    LeaseRecordLowered => "lease-record-lowered",
    /// A worker renews a lease on a partition that it has promised to another frontend.
    RenewalPastClaim => "renewal-past-claim",
    /// A cache answers without a proof although no lease holds.
    CachePastLease => "cache-past-lease",
    /// Followers hear nothing of a key whose write was uncertain.
    StreamSkipsUncertain => "stream-skips-uncertain",
    /// Followers get further transactions while a key is unknown.
    StreamPastUnknown => "stream-past-unknown",
    /// A second site follows a source whose history lacks the site's mark.
    FollowRestored => "follow-restored",
    /// A source does not compare the fingerprint of a site's mark with its own frame.
    FollowResumed => "follow-resumed",
    /// After a planned demotion, a cluster follows any source that takes writes.
    FollowStranger => "follow-stranger",
    /// All demotions of a cluster have the same token.
    DemotionReused => "demotion-reused",
    /// A second site is promoted although its source has not chosen it.
    PromoteUnchosen => "promote-unchosen",
    /// A promoted site keeps no changes for the other second sites of its former source.
    SiblingsUnkept => "siblings-unkept",
    /// A demotion counts only the connected second sites when it chooses the one that may be promoted.
    HeirOfConnected => "heir-of-connected",
    /// A full second site takes writes that add data although its source has deleted nothing.
    SiteIntoReserve => "site-into-reserve",
    /// A page of a copy is sent after the writes that have followed its watermark.
    PageAfterMark => "page-after-mark",
    /// The spool deletes frames that a second site has yet to read.
    TrimUnread => "trim-unread",
    /// Second sites read on although writes have missed the spool.
    SpoolGapUnnoticed => "spool-gap-unnoticed",
    /// A second site deletes expired keys by its own clock.
    ExpireAheadOfSource => "expire-ahead-of-source",
    /// A sole worker answers reads without asking its database whether it still has the lock.
    ReadUnfenced => "read-unfenced",
    /// A sole worker that has lost its database opens it again, and its frontend goes on with what it knows.
    LifeOutlivesLock => "life-outlives-lock",
    /// A process finds a loss only while its database has fewer commits than it had seen.
    LossOvertaken => "loss-overtaken",
    /// A store whose databases have all left their homes goes on as the original.
    CopyUnnoticed => "copy-unnoticed",
    /// A store on other servers writes to its places without waiting to see whether the original still runs.
    OriginalUnawaited => "original-unawaited",
    /// A frontend believes those of a copy of its cluster, or of its original.
    StrangerFollowed => "stranger-followed",
    /// A change feed resumes although its cursor has seen commits that are lost.
    FeedPastRestore => "feed-past-restore",
    /// A transaction of the outbox runs although it has a receipt.
    OutboxReceiptIgnored => "outbox-receipt-ignored",
    /// A poll of the outbox leaves out the transactions that were running at the last one.
    OutboxRunningForgotten => "outbox-running-forgotten",
    /// A poll of the outbox builds on the last one although the database has gone back.
    OutboxPastRestore => "outbox-past-restore",
    /// The rows of the outbox are deleted although their commit is uncertain.
    OutboxUncertainDeleted => "outbox-uncertain-deleted",
    /// Old receipts are dropped although their rows may still be in the outbox.
    OutboxTrimUnsettled => "outbox-trim-unsettled",
    /// A cluster of one worker is served although the other listed workers have not answered.
    LoneWorkerBelieved => "lone-worker-believed",
    /// A standby's mirror of an index is searched as it is.
    MirrorAsIs => "mirror-as-is",
    /// A mirror gets a bookmark although it lacks documents or changes.
    BookmarkWhileBehind => "bookmark-while-behind",
    /// The changes after a bookmark leave out those that only the transaction log holds.
    BookmarkSkipsLogged => "bookmark-skips-logged",
    /// One journal is enough to name the changes after a bookmark.
    BookmarkFromOne => "bookmark-from-one",
    /// A journal is read only up to its first commit that is under way.
    BookmarkShortRead => "bookmark-short-read",
    /// A bookmark counts after a flush or a swap.
    BookmarkOverFlush => "bookmark-over-flush",
    /// A bookmark counts after a ring change.
    BookmarkOverEpochs => "bookmark-over-epochs",
    /// A transaction waits for the memory of a value while it holds its keys and its other values.
    WaitWhileHolding => "wait-while-holding",
    /// A snapshot keeps its last page while it reads the next one.
    SnapshotKeepsPage => "snapshot-keeps-page",
    /// The log and the archive wait for memory like a client.
    ArchiveAwaitsMemory => "archive-awaits-memory",
}

#[cfg(any(test, feature = "mutants"))]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Whether this mutant is switched on for the current thread, so that the caller must break its rule.
    pub fn on(mutant: Mutant) -> bool {
        ON.get() == Some(mutant)
    }

    /// Switches one mutant on for the current thread, which breaks its rule. `None` switches it off again.
    pub fn switch(mutant: Option<Mutant>) {
        ON.set(mutant);
    }

    /// Runs `test` with the mutant's rule broken, and returns whether the test panics. The whole test must run on
    /// the current thread, since the switch affects no other.
    pub fn fails_without(mutant: Mutant, test: fn()) -> bool {
        switch(Some(mutant));
        let outcome = std::panic::catch_unwind(test);
        switch(None);
        outcome.is_err()
    }
}

#[cfg(any(test, feature = "mutants"))]
pub use switch::{fails_without, on, switch};

/// Whether this mutant is switched on, which it never is in a build without the `mutants` feature.
#[cfg(not(any(test, feature = "mutants")))]
pub const fn on(_: Mutant) -> bool {
    false
}
