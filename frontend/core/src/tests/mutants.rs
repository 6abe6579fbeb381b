//! Checks that for each deliberate bug (mutant) in the core, some test fails.

use tercet_common::mutants::{Mutant, fails_without};

use super::{
    cached, contended, damaged, directed, expiry, filtered, large, leased, overtaken, paged, reconfigured,
};

const NOTICED_BY: &[(Mutant, fn())] = &[
    (Mutant::LeaseWithoutMargin, leased::a_lease_ends_early_and_by_its_own_clock),
    (Mutant::LeaseWhileJoint, leased::a_ring_change_of_the_key_or_the_log_suspends_the_lease),
    (Mutant::LeaseWithoutLog, leased::a_ring_change_of_the_key_or_the_log_suspends_the_lease),
    (Mutant::GetFromOwnerMemory, overtaken::a_read_behind_an_overwritten_put_sees_the_newer_value),
    (Mutant::ProofOfOne, cached::a_deposed_owner_does_not_answer_from_its_cache),
    (Mutant::RememberUnpromised, cached::a_read_from_a_replica_that_has_not_promised_is_not_cached),
    (Mutant::FilterIncomplete, filtered::a_large_partition_is_covered_stretch_by_stretch),
    (Mutant::FilterOverTerms, filtered::a_key_that_a_rival_wrote_is_found),
    (Mutant::FilterFromOne, filtered::a_key_that_one_replica_missed_is_in_the_filter),
    (Mutant::FilterMissesPuts, filtered::a_put_that_overlaps_the_build_is_in_the_filter),
    (Mutant::FilterUnpromised, filtered::a_replica_that_has_not_promised_is_no_source),
    (Mutant::FilterSkipsTombstones, filtered::a_tombstone_of_a_minority_does_not_hide_a_key),
    (Mutant::FilterSkipsTombstones, filtered::tombstones_with_different_ballots_do_not_hide_a_key),
    (Mutant::FilterOverMinorityFlush, filtered::a_flush_of_a_minority_does_not_hide_a_key),
    (Mutant::GetUnrewritten, directed::a_version_that_only_a_minority_holds_is_not_passed_on_as_chosen),
    (Mutant::RepairWithoutPromise, directed::a_version_that_only_a_minority_holds_is_not_passed_on_as_chosen),
    (Mutant::NoJointQuorums, reconfigured::a_write_in_a_joint_epoch_needs_both_majorities),
    (Mutant::RetryUncertain, overtaken::only_changing_operations_are_uncertain_after_an_overwritten_put),
    (Mutant::RetryOverCollected, contended::a_put_whose_successor_may_be_collected_is_not_applied_again),
    (Mutant::UnansweredAsRefused, directed::a_put_that_only_one_replica_stored_is_uncertain),
    (Mutant::ExpiryWithoutTombstone, directed::an_expired_value_is_absent_once_its_tombstone_is_acknowledged),
    (
        Mutant::ExpiredCollectedInUse,
        expiry::an_expired_version_is_not_collected_while_its_key_is_pinned_or_being_put,
    ),
    (Mutant::MemoryOverGenerations, contended::a_write_behind_a_flush_does_not_use_the_flushed_value),
    (Mutant::StaleBaseAfterTransfer, large::a_base_that_was_overtaken_on_the_way_is_read_again),
    (Mutant::SweepUnsealed, paged::a_root_on_a_minority_does_not_return_after_a_seal),
    (Mutant::FlushWithoutHold, contended::a_flush_waits_for_puts_under_way),
    (
        Mutant::FlushSparedAfterPut,
        contended::a_flush_puts_nothing_unless_somebody_has_written_since_the_last_one,
    ),
    (
        Mutant::FlushSparedUnproven,
        contended::a_flush_deletes_what_another_frontend_has_written_since_the_last_one,
    ),
    (Mutant::HoleClosedUnfenced, damaged::a_put_that_a_replica_has_lost_lands_nowhere_after_the_fence),
];

#[test]
fn every_broken_rule_is_noticed() {
    for (mutant, test) in NOTICED_BY {
        assert!(fails_without(*mutant, *test), "{mutant:?} goes unnoticed");
    }
}
