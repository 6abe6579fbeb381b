//! Checks that breaking any rule of the protocol is caught: by the simulation with a known seed
//! (`tercet-sim --mutant all` finds them), or, if random schedules rarely reach the rule, by a
//! directed test next to it.

use tercet_common::mutants::{Mutant, switch};
use tercet_sim::Kind;
use tercet_sim::campaign::run_caught;

/// A seed that catches each of these mutants. Unrelated changes shift schedules, so the seeds that follow the listed
/// one are accepted too.
const KILLERS: &[(Mutant, u64)] = &[
    (Mutant::GetFromOwnerMemory, 0),
    (Mutant::ProofOfOne, 5_752),
    (Mutant::GetUnrewritten, 40),
    (Mutant::NoJointQuorums, 216),
    (Mutant::RetryUncertain, 48),
    (Mutant::CopyFromOne, 2_484),
    (Mutant::PrepareWithoutBarrier, 476),
    (Mutant::OrphansNotEnded, 64),
    (Mutant::AnswerBeforeCommit, 4),
    (Mutant::MemoryOverGenerations, 6_916),
    (Mutant::FlushWithoutHold, 208),
    (Mutant::UnansweredAsRefused, 64),
    (Mutant::VoteWithoutPromises, 68),
    (Mutant::VoteUnbound, 656),
    (Mutant::RecoveredAsSealed, 5_658),
    (Mutant::ReplayInParts, 1_886),
    (Mutant::FlushSkipsLogged, 7),
    (Mutant::SwapUnsettled, 207),
    (Mutant::LeftoversForgotten, 511),
    (Mutant::LeftoversUncompared, 375),
    (Mutant::ReadPastLease, Kind::LEASES_FROM),
    (Mutant::ClaimPastLease, Kind::LEASES_FROM + 28),
    (Mutant::LeaseFromAnswer, Kind::LEASES_FROM + 36),
    (Mutant::LeaseWithoutMargin, Kind::LEASES_FROM + 200),
    (Mutant::LeaseOfOne, Kind::LEASES_FROM),
    (Mutant::LeaseUngranted, Kind::LEASES_FROM),
    (Mutant::LeaseUnpromised, Kind::LEASES_FROM + 4),
    (Mutant::LeaseAfterReturn, Kind::LEASES_FROM + 72),
    (Mutant::LeaseWithoutLog, Kind::LEASES_FROM + 37),
    (Mutant::PieceUnverified, Kind::DAMAGE_FROM + 26),
    (Mutant::DamagedValueVotes, Kind::DAMAGE_FROM + 414),
    (Mutant::UncheckedFromOne, Kind::DAMAGE_FROM + 244),
];

/// How many seeds of the same kind to try if the listed one no longer catches the mutant. Some are caught
/// by one schedule in 400.
const SEEDS_MAX: usize = 2_000;

/// Mutants that fewer than one schedule in a thousand catches, or none. A directed test beside the rule covers each, or
/// `testing/whole-program-sim/tests` does.
const DIRECTED: &[Mutant] = &[
    Mutant::ForgetPromises,
    Mutant::RowUnverified,
    Mutant::DamagedAsMissing,
    Mutant::DamagedOverwritten,
    Mutant::HoleIgnored,
    Mutant::HoleClosedUnfenced,
    Mutant::CopyPastDamage,
    Mutant::DamagedPromisesKept,
    Mutant::RollbackForgotten,
    Mutant::ExpiryWithoutTombstone,
    Mutant::ExpiredCollectedEarly,
    Mutant::ExpiredCollectedUnpromised,
    Mutant::ExpiredCollectedInUse,
    Mutant::RememberUnpromised,
    Mutant::FilterIncomplete,
    Mutant::FilterOverTerms,
    Mutant::FilterFromOne,
    Mutant::FilterMissesPuts,
    Mutant::FilterUnpromised,
    Mutant::FilterSkipsTombstones,
    Mutant::FilterOverMinorityFlush,
    Mutant::DatabaseLeftOpen,
    Mutant::DatabaseUndrained,
    Mutant::LayoutUnresolved,
    Mutant::SpareNotEmptied,
    Mutant::SpareUnsettled,
    Mutant::FlushTrustsTombstone,
    Mutant::FlushSparedAfterPut,
    Mutant::FlushSparedUnproven,
    Mutant::StaleBaseAfterTransfer,
    Mutant::StoredBeforeDurable,
    Mutant::LoggedRootUnpinned,
    Mutant::PagesShared,
    Mutant::SweepAmidWrite,
    Mutant::SweepUnsealed,
    Mutant::SweepPastReaders,
    Mutant::RetryOverCollected,
    Mutant::BaseWithoutPromise,
    Mutant::RepairWithoutPromise,
    Mutant::NoFloorCheck,
    Mutant::CollectWithoutBarrier,
    Mutant::CollectWithoutAll,
    Mutant::NewcomerShowsHidden,
    Mutant::StaleRowsKept,
    Mutant::CopyAfterFinish,
    Mutant::MoveWithoutRoom,
    Mutant::CopyIntoReserve,
    Mutant::UnknownAsRefused,
    Mutant::KnownWhileChanging,
    Mutant::CacheFilledLate,
    Mutant::EpochWithoutFence,
    Mutant::VoteBelowPromise,
    Mutant::VoteOutOfTurn,
    Mutant::DecideWithoutElectors,
    Mutant::CountForgetful,
    Mutant::WitnessWithoutVote,
    Mutant::ForeignRingStored,
    Mutant::ForeignWorkerBelieved,
    Mutant::FoundedOverRows,
    Mutant::DivergedWorkerBelieved,
    Mutant::CloneTakesPlace,
    Mutant::UnvettedUuidRetired,
    Mutant::DropUnconfirmed,
    Mutant::LogNotReplayed,
    Mutant::AnswerBeforeLog,
    Mutant::ApplyBeforeLog,
    Mutant::ReadUncommitted,
    Mutant::ListingSkipsHeld,
    Mutant::ListingSkipsRecovered,
    Mutant::ListingSkipsArriving,
    Mutant::ListingPastLogged,
    Mutant::SnapshotTrustsOne,
    Mutant::RevivedAfterListing,
    Mutant::ReadPastFieldRenewal,
    Mutant::LaterExpiryUnnoticed,
    Mutant::ReadPastPin,
    Mutant::UnpinWhileLogged,
    Mutant::LogUnsealed,
    Mutant::MultiReadUnproven,
    Mutant::ClaimWithoutEpochs,
    Mutant::FlushAmidTransactions,
    Mutant::EditUnsealed,
    Mutant::BatchPastGap,
    Mutant::TrimWithoutCarry,
    Mutant::ExitMarkerIgnored,
    Mutant::ExitBallotIgnored,
    Mutant::TrimUnarchived,
    Mutant::WritePastArchive,
    Mutant::ArchiveBeforeLog,
    Mutant::ArchiveGapUnmarked,
    Mutant::ThinUnlogged,
    Mutant::TrimPastThin,
    Mutant::ThinUnfilled,
    Mutant::CollectWhileBehind,
    Mutant::TimeGoesBack,
    Mutant::MoveWithoutEpochs,
    Mutant::ReshardWithoutEpochs,
    Mutant::TenureResumed,
    Mutant::ReshardPastFailure,
    Mutant::ClosedByEarlierTenure,
    Mutant::CloseUnrecovered,
    Mutant::CloseUnapplied,
    Mutant::CloseUntrimmed,
    Mutant::BeginAfterClose,
    Mutant::CopyPastLease,
    Mutant::LeaseWhileJoint,
    Mutant::LeaseForgotten,
    Mutant::LeaseUnrecorded,
    Mutant::LeaseRecordLowered,
    Mutant::RenewalPastClaim,
    Mutant::StreamSkipsUncertain,
    Mutant::StreamPastUnknown,
    Mutant::FollowRestored,
    Mutant::FollowResumed,
    Mutant::FollowStranger,
    Mutant::DemotionReused,
    Mutant::PromoteUnchosen,
    Mutant::SiblingsUnkept,
    Mutant::HeirOfConnected,
    Mutant::SiteIntoReserve,
    Mutant::PageAfterMark,
    Mutant::TrimUnread,
    Mutant::SpoolGapUnnoticed,
    Mutant::ExpireAheadOfSource,
    Mutant::ReadUnfenced,
    Mutant::CachePastLease,
    Mutant::LifeOutlivesLock,
    Mutant::LossOvertaken,
    Mutant::CopyUnnoticed,
    Mutant::OriginalUnawaited,
    Mutant::StrangerFollowed,
    Mutant::FeedPastRestore,
    Mutant::OutboxReceiptIgnored,
    Mutant::OutboxRunningForgotten,
    Mutant::OutboxPastRestore,
    Mutant::OutboxUncertainDeleted,
    Mutant::OutboxTrimUnsettled,
    Mutant::LoneWorkerBelieved,
    Mutant::MirrorAsIs,
    Mutant::BookmarkWhileBehind,
    Mutant::BookmarkSkipsLogged,
    Mutant::BookmarkFromOne,
    Mutant::BookmarkShortRead,
    Mutant::BookmarkOverFlush,
    Mutant::BookmarkOverEpochs,
    Mutant::WaitWhileHolding,
    Mutant::SnapshotKeepsPage,
    Mutant::ArchiveAwaitsMemory,
];

#[test]
#[ignore = "slow: runs many schedules"]
fn every_broken_rule_is_noticed() {
    let is_noticed = |mutant: Mutant, seed: u64| {
        switch(Some(mutant));
        let alike = (seed..).filter(|next| Kind::of(*next) == Kind::of(seed));
        let noticed = alike.take(SEEDS_MAX).find(|seed| run_caught(*seed).violation.is_some());
        switch(None);
        if let Some(later) = noticed.filter(|later| *later != seed) {
            println!("{mutant:?} is noticed sooner with seed {later} in the place of {seed}");
        }
        noticed.is_some()
    };
    let survivors: Vec<_> = KILLERS.iter().filter(|(mutant, seed)| !is_noticed(*mutant, *seed)).collect();
    assert!(survivors.is_empty(), "survive: {survivors:?}");
}

#[test]
fn every_mutant_has_a_seed_or_a_directed_test() {
    let seeded = |wanted: &Mutant| KILLERS.iter().any(|(mutant, _)| mutant == wanted);
    let missing: Vec<_> =
        Mutant::ALL.iter().filter(|mutant| !seeded(mutant) && !DIRECTED.contains(mutant)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
#[ignore = "slow: runs many schedules"]
fn the_seeds_that_catch_mutants_pass_without_them() {
    for (mutant, seed) in KILLERS {
        assert_eq!(run_caught(*seed).violation, None, "seed {seed} of {mutant:?}");
    }
}
