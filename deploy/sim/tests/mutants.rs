//! Each rule of the protocol can be broken, and somebody notices: the simulation under a named seed
//! (`tercet-sim --mutant all` finds them), or a directed test beside the rule where random
//! schedules seldom come to it.

use tercet_common::mutants::{Mutant, switch};
use tercet_sim::campaign::run_caught;

/// A seed whose schedule shows the break. What changes elsewhere shifts schedules, so those that
/// follow will do too.
const KILLERS: &[(Mutant, u64)] = &[
    (Mutant::GetFromOwnerMemory, 0),
    (Mutant::ProofOfOne, 1_224),
    (Mutant::GetUnrewritten, 8),
    (Mutant::NoJointQuorums, 272),
    (Mutant::RetryUncertain, 8),
    (Mutant::CopyFromOne, 445),
    (Mutant::PrepareWithoutBarrier, 16),
    (Mutant::OrphansNotEnded, 62),
    (Mutant::AnswerBeforeCommit, 0),
    (Mutant::MemoryOverGenerations, 313),
    (Mutant::FlushWithoutHold, 469),
    (Mutant::UnansweredAsRefused, 9),
    (Mutant::VoteWithoutPromises, 3),
    (Mutant::VoteUnbound, 26),
];

/// Seeds that are tried where the named one does not show it any more.
const SEEDS_MAX: u64 = 300;

/// Broken in less than one schedule of a thousand, and noticed by `tests::mutants` in the module of
/// the rule.
const DIRECTED: &[Mutant] = &[
    Mutant::ForgetPromises,
    Mutant::ExpiryWithoutTombstone,
    Mutant::RememberUnpromised,
    Mutant::FlushSparedAfterPut,
    Mutant::FlushSparedUnproven,
    Mutant::StaleBaseAfterTransfer,
    Mutant::GrowFromAnything,
    Mutant::GrowFromLateCopy,
    Mutant::RetryOverCollected,
    Mutant::BaseWithoutPromise,
    Mutant::RepairWithoutPromise,
    Mutant::NoFloorCheck,
    Mutant::CollectWithoutBarrier,
    Mutant::CollectWithoutAll,
    Mutant::NewcomerShowsHidden,
    Mutant::StaleRowsKept,
    Mutant::CopyAfterFinish,
    Mutant::UnknownAsRefused,
    Mutant::KnownWhileChanging,
    Mutant::CacheFilledLate,
    Mutant::EpochWithoutFence,
    Mutant::VoteBelowPromise,
    Mutant::VoteOutOfTurn,
    Mutant::DecideWithoutElectors,
    Mutant::CountForgetful,
    Mutant::LogNotReplayed,
    Mutant::AnswerBeforeLog,
    Mutant::ApplyBeforeLog,
    Mutant::ReadUncommitted,
    Mutant::ReadPastPin,
    Mutant::UnpinWhileLogged,
    Mutant::LogUnsealed,
    Mutant::MultiReadUnproven,
    Mutant::ClaimWithoutEpochs,
    Mutant::FlushAmidTransactions,
    Mutant::EditUnsealed,
];

#[test]
fn every_broken_rule_is_noticed() {
    let is_noticed = |mutant: Mutant, seed: u64| {
        switch(Some(mutant));
        let noticed = (seed..seed + SEEDS_MAX).find(|seed| run_caught(*seed).violation.is_some());
        switch(None);
        noticed.is_some()
    };
    let survivors: Vec<_> = KILLERS.iter().filter(|(mutant, seed)| !is_noticed(*mutant, *seed)).collect();
    assert!(survivors.is_empty(), "survive: {survivors:?}");
}

#[test]
fn every_rule_has_somebody_who_notices() {
    let seeded = |wanted: &Mutant| KILLERS.iter().any(|(mutant, _)| mutant == wanted);
    let missing: Vec<_> =
        Mutant::ALL.iter().filter(|mutant| !seeded(mutant) && !DIRECTED.contains(mutant)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn the_same_seeds_are_fine_when_no_rule_is_broken() {
    for (mutant, seed) in KILLERS {
        assert_eq!(run_caught(*seed).violation, None, "seed {seed} of {mutant:?}");
    }
}
