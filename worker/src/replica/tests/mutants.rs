//! Each rule of the replica can be broken, and a test notices.

use tercet_common::mutants::{Mutant, fails_without};

use super::*;

const NOTICED_BY: &[(Mutant, fn())] = &[
    (Mutant::BaseWithoutPromise, promises::get_for_write_promises_waits_and_then_reads),
    (
        Mutant::PrepareWithoutBarrier,
        promises::a_prepare_waits_for_writes_accepted_earlier_and_for_no_later_ones,
    ),
    (Mutant::ForgetPromises, promises::a_promise_that_was_kept_binds_after_a_restart),
    (Mutant::RenewalPastClaim, leases::a_rival_waits_for_the_lease_and_for_no_renewal),
    (Mutant::CopyPastLease, leases::a_copy_waits_until_the_holder_has_entered_its_epoch),
    (Mutant::LeaseUnrecorded, leases::a_lease_is_no_longer_than_the_recorded_length),
    (Mutant::LeaseForgotten, leases::a_restart_waits_out_the_recorded_lease_and_clears_it),
    (Mutant::LeaseRecordLowered, leases::a_restart_waits_out_the_recorded_lease_and_clears_it),
    (Mutant::EpochWithoutFence, promises::a_get_of_a_new_epoch_fences_the_older_one_durably),
    (Mutant::NoFloorCheck, writing::at_or_below_the_gc_threshold_only_a_row_that_exists_is_written),
    (Mutant::AnswerBeforeCommit, reading::a_write_is_seen_only_after_its_commit),
    (Mutant::UnknownAsRefused, writing::an_unknown_outcome_is_never_a_refusal),
    (Mutant::CacheFilledLate, reading::a_read_that_raced_a_commit_does_not_fill_the_cache),
    (Mutant::CollectWithoutBarrier, collecting::a_collection_waits_for_an_install_of_the_epoch_before),
    (Mutant::KnownWhileChanging, collecting::a_write_is_not_marked_known_while_a_change_is_pending),
    (Mutant::NewcomerShowsHidden, copying::a_stale_row_is_never_shown_from_the_database_or_the_cache),
    (Mutant::CopyAfterFinish, copying::a_copy_that_has_finished_is_final_in_its_epoch),
    (Mutant::CopyIntoReserve, room::a_copy_without_room_is_refused_and_reported_until_there_is_room),
    (Mutant::RowUnverified, damage::a_row_that_was_damaged_on_its_way_is_refused),
    (Mutant::DamagedAsMissing, damage::a_damaged_row_abstains_and_its_neighbours_are_read),
    (Mutant::DamagedOverwritten, damage::only_a_ballot_above_all_stored_ones_replaces_a_damaged_header),
    (Mutant::HoleIgnored, damage::keys_in_a_hole_abstain_until_that_very_hole_is_closed),
];

#[test]
fn every_broken_rule_is_noticed() {
    for (mutant, test) in NOTICED_BY {
        assert!(fails_without(*mutant, *test), "{mutant:?} goes unnoticed");
    }
}
