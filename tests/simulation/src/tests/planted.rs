//! The simulations must find the bugs that are planted in the engines, the router, the gate and the ways in.
//! `engine-eventual/tests/model` finds the other bugs of that engine.
//!
//! `planted-seeds.txt` has the seed that finds each bug. If a change of the code makes it miss, the test searches from
//! 0 on, which can take minutes. `make planted-seeds` writes the seeds that it finds to the file.

use duet_engine_eventual::Planted as Eventual;
use duet_engine_strong::Planted as Strong;
use duet_proto::WayInBug as WayIn;
use duet_router::{GatePlanted as Gate, Planted as Router};
use duet_typed::Planted as Typed;

use crate::sim::Bug;

/// Defines [`ALL`], and a test for each line: the simulation, the bug, and the violations as which it may show.
macro_rules! planted {
    ($($test:ident: $simulation:ident, $bug:expr, $about:expr;)*) => {
        const ALL: &[fn() -> Bug] = &[$(|| $bug.into()),*];

        $(#[cfg(debug_assertions)]
        #[test]
        #[ignore = "make test-all: takes long"]
        fn $test() {
            search::is_found(stringify!($test), stringify!($simulation), $bug.into(), &$about);
        })*
    };
}

planted! {
    // A follower has lost an entry that it had acknowledged, and the leader relies on this entry.
    a_strong_answer_before_the_sync: strong, Strong::AnswerBeforeSync, ["the replica of", "not linearizable"];
    a_read_without_read_index: strong, Strong::ReadWithoutReadIndex, ["not linearizable"];
    a_reused_read_context: late_leaders, Strong::ReuseReadContext, ["not linearizable"];
    a_forgotten_vote: crashing_voters, Strong::ForgetVote, ["both led"];
    a_leader_that_ends_leases_at_once: locks, Strong::LeasesEndEarly, ["the lock:"];
    a_lock_that_ends_with_a_switch: switched_locks, Strong::DeadlinesEndEarly, ["the lock:"];

    an_eventual_answer_before_the_sync: eventual, Eventual::AcknowledgeBeforeSync, ["was acknowledged and is lost"];
    // Either the other members refuse the writes of the node whose clock has jumped, or its writes win over newer ones.
    a_time_that_follows_a_jumping_clock: eventual, Eventual::FollowJumps, ["the newer write", "does not converge"];
    strong_values_that_end_by_a_wall_clock: strong_lifetimes, Eventual::FollowJumps, ["was written for"];
    eventual_values_that_end_by_a_wall_clock: eventual_lifetimes, Eventual::FollowJumps, ["was written for"];
    a_deadline_by_a_time_that_lags: unconfirmed_ttls, Eventual::LaggingDeadlines, ["ended early"];
    a_snapshot_with_deadlines_of_the_wall_clock: unconfirmed_snapshot, Router::SavesWallDeadlines, ["ended early"];
    a_value_that_only_its_writer_settles: unconfirmed_ttls, Eventual::OnlyWritersSettle, ["outlasts"];
    a_member_that_leaves_before_it_settles: unconfirmed_ttls, Eventual::LeavesBeforeSettling, ["outlasts"];
    an_abandoned_write_that_is_stamped_late: abandoned_write, Eventual::StampTooLate, ["an abandoned write"];
    a_token_without_the_stamps_returned: eventual, Eventual::TokenWithoutStamps, ["a session that had seen"];
    an_event_before_the_sync: watches, Eventual::WatchBeforeSync, ["a watcher of"];
    a_removal_of_unseen_additions: typed, Eventual::Typed(Typed::RemovesUnseen), ["is lost"];
    a_removed_sum_that_counts_again: typed, Eventual::Typed(Typed::ForgetsRemovedSum), ["has come back"];
    a_counter_with_a_stale_list_of_rows: typed, Eventual::StaleKeyLists, ["is lost"];

    // The rules of `specs/switch-rules.md`. A value shows in which epoch it was written. A delete of the next epoch does
    // not, but then no order of the strong epoch explains the missing value.
    reads_of_data_of_the_next_epoch: hard_switches, Router::ReadsOfNextEpoch, ["was read in epoch", "is not linearizable"];
    an_epoch_that_opens_before_the_seal: switches, Router::OpenBeforeSeal, ["diverged"];
    a_majority_of_too_few_copies: hard_switches, Router::MajorityIsEnough, ["ended without enough"];
    // A session does not wait for a write if no member is listed that could still bring it.
    no_owed_member_is_listed: excluded_members, Router::OwedForgotten, ["is lost", "was undone", "a session that had seen"];
    no_tombstones_for_owed_members: late_write, Router::TombstonesForgotten, ["a late write is lost", "was undone"];
    a_retry_that_runs_in_a_later_strong_epoch: late_retry, Router::EarlierTriesRun, ["ran in a later one"];
    a_token_that_is_not_checked: excluded_members, Router::TokenOfAnyEpoch, ["a session that had seen"];

    a_late_addition_that_undoes_a_removal: cut_off_typed, Router::RulesOfEarlierLevel, ["has outlived a removal"];
    a_late_delete_that_reaches_a_new_namespace: late_delete, Router::ChangesByName, ["after a late delete"];
    a_strong_disk_that_goes_back_in_time: strong_old_disk, Router::RestoredDisksRun, ["is lost"];
    an_eventual_disk_that_goes_back_in_time: eventual_old_disk, Router::RestoredDisksRun, ["gets no others"];
    a_copy_that_runs_beside_the_original: copied_node, Router::CopiesRun, ["with the same identity has to end"];
    a_hold_that_is_ignored: old_level, Router::LiftsHeldLevel, ["a held cluster serves"];
    a_command_that_comes_before_its_level: upgrades, Router::CommandsBeforeLevel, ["has failed"];
    two_histories_in_one_cluster: old_disks_while_off, Router::PositionsForgotten, ["gone back in time"];
    an_old_sum_that_spreads: old_disk_after_a_stop, Router::SupersededStartsSpeak, ["the counter was 1010"];
    a_revision_from_before_a_switch: resumed_watches, Router::RevisionsOfAnyEpoch, ["missed changes"];
    a_revision_of_a_deleted_namespace: reused_name, Router::RevisionsAgain, ["missed changes"];
    an_end_that_the_index_does_not_list: missed_end, Router::EndsUnnoticed, ["missed the end"];
    a_page_that_passes_an_end: paged_end, Router::PagesPassEnds, ["missed the end"];
    a_delete_with_an_earlier_version: forgotten_delete, Eventual::KnownWritesIgnored, ["has gone back"];
    a_watch_that_waits_for_a_lost_write: lost_write, Router::AwaitsLostWrites, ["knows a lost write"];
    a_session_that_is_not_told_of_a_lost_write: lost_write, Router::SilentRewind, ["has read a lost write"];
    a_gap_between_two_pages: watches, Router::GapAfterSnapshot, ["a watcher of"];
    a_change_without_an_entry: teams, Router::ChangesWithoutEntry, ["entries for"];
    space_that_is_not_reserved: teams, Router::SpaceNotReserved, ["with a quota of"];
    the_rights_of_the_first_request: teams, Router::Gate(Gate::RightsOfFirstRequest), ["outlives its right"];
    a_watch_that_outlives_its_right: teams, Router::Gate(Gate::WatchesOutliveRights), ["outlives its right"];
    a_call_of_a_watch_that_is_not_checked: routes, Router::Gate(Gate::WatchesOutliveRights), ["is not refused"];

    a_history_beyond_the_quota: disk_quota, Router::HistoryNotCounted, ["no quota limits"];
    an_invitation_that_never_expires: invitations, Router::InvitationsLast, ["expired invitation"];
    a_certificate_from_the_future_that_stays: wrong_dates, Router::FutureCertificatesStay, ["wrong date"];
    ttls_that_ignore_a_fast_time: wrong_dates, Router::TtlsNotStretched, ["ended early"];
    a_restart_that_lets_the_time_jump: wrong_dates, Router::LagForgotten, ["ended early"];
    a_wrong_clock_that_counts_as_downtime: wrong_dates, Router::AnyClockBelieved, ["ended early"];
    dates_that_ignore_corrected_clocks: wrong_dates, Router::DatesStayWrong, ["wrong date", "counts as wrong"];
    a_lone_node_that_serves_at_once: pasts, Router::LoneNodeServesAtOnce, ["a clone serves"];
    a_revoked_key_that_renews: invitations, Router::RevokedKeysRenew, ["revoked key"];
    a_repair_that_drops_late_writes: repair_after_switch, Router::OwedReplicaRemoved, ["is lost"];
    a_driver_that_gives_up_writes: dead_node, Router::DeadMembersForgotten, ["is lost"];
    a_shop_that_takes_a_replica: further_shops, Router::NewZonesTakeReplicas, ["a new shop has taken"];
    a_shop_that_takes_a_vote: further_shops, Router::NewZonesTakeVotes, ["the office cannot work alone"];
    a_site_that_skips_changes: site_disasters, Router::SitesSkipGaps, ["the copy of"];
    a_site_that_goes_back: site_disasters, Router::SitesGoBack, ["has gone back"];
    a_mark_that_covers_lost_writes: site_disasters, Router::SitesTrustMarksWithGaps, ["vanish in a recovery"];
    a_write_that_is_booked_and_refused: site_marks, Router::SitesRefusedByOneMember, ["booked and refused"];
    a_site_that_forgets_what_is_booked: site_disasters, Router::SitesForgetBookedWrites, ["is Some(Booked)"];
    a_sale_that_a_power_failure_and_a_recovery_lose: site_disasters, Router::SitesAnswerBeforeKeeping, ["not in the books once"];
    a_new_copy_that_a_power_failure_loses: site_disasters, Router::SitesForgetTheirLog, ["has lost its new copy"];
    an_addition_that_outlives_its_ttl: site_marks, Router::SiteAdditionsOutliveTtls, ["outlived its TTL"];
    a_second_run_that_a_restore_loses: site_restores, Router::SitesForgetWritesRunAgain, ["neither booked nor listed"];
    a_refusal_that_a_restore_has_booked: site_restores, Router::SitesListRestoredWrites, ["booked and listed"];
    a_mark_that_passes_a_replaced_write: site_disasters, Router::SeriesSpanRestores, ["a later write"];
    a_run_that_counts_as_a_new_write: site_restores, Router::SitesQueueRunsAgain, ["booked and listed"];
    a_restore_between_a_run_and_its_dismissal: site_restores, Router::DismissalsSpanRestores, ["a second run succeeds"];
    a_snapshot_amid_a_repetition: site_marks, Router::ClosedSeriesGetLatestMark, ["that its snapshot has"];
    a_put_that_a_snapshot_hides: site_marks, Router::RestoresKeepPutsHidden, ["a restore has left"];
    an_undone_run_that_succeeds: site_restores, Router::UndoneRunsSucceed, ["a second run succeeds"];
    a_dismissed_write_that_a_site_runs: site_disasters, Router::RunsLeaveTheirRefusals, ["has run a write that the office", "not in the books once"];
    a_thief_who_runs_a_foreign_refusal: stolen_site, Router::SitesNameTheirTickets, ["another site is gone"];
    a_dismissal_that_fails_half_way: deferred_leftovers, Router::StubsGoFirst, ["has run again twice"];
    a_snapshot_amid_a_second_run: site_restores, Router::RunsLeaveTheirRefusals, ["booked and listed"];
    an_expired_cart_that_returns: site_marks, Router::WatchersSeeEndedValues, ["has ended before"];
    a_ttl_that_counts_a_downtime: site_marks, Router::TtlsCountByLaggingTime, ["has ended early"];
    a_cart_that_ends_between_second_runs: site_disasters, Router::SecondRunsEndRenewedValues, ["of a renewed cart"];
    a_site_that_shows_a_page: chain, Router::SitesShowPages, ["half of a transaction"];
    a_cloned_site_with_the_same_numbers: site_disasters, Router::SitesKeepTheirSeries, ["not in the books once"];
    a_site_that_resumes_from_an_image: site_disasters, Router::SitesTrustAnyMark, ["not the refusal MayHaveRun"];
    a_sale_that_vanishes_at_its_site: chain, Router::SiteSalesVanish, ["of its"];
    a_refusal_that_a_site_takes_for_booked: site_disasters, Router::SiteRefusalsOfLastReplay, ["Booked"];
    an_addition_of_a_site_on_two_members: site_marks, Router::SiteAdditionsWithoutIds, ["have added"];
    a_mark_that_a_switch_hides: site_marks, Router::SiteMarksOfOneMode, ["have run twice", "the site lists the refusals"];
    a_later_mark_that_is_lower: site_marks, Router::OneMarkForAllMembers, ["have run twice"];
    a_repetition_that_hides_a_put: site_marks, Router::SiteRepetitionsHidePuts, ["a repetition has left"];
    an_old_put_that_undoes_a_delete: site_marks, Router::SitePutsUndoDeletes, ["has undone a delete"];
    a_site_that_writes_as_another: stolen_site, Router::SitesNameTheirMarks, ["after a theft"];
    a_driver_that_moves_fixed_members: dead_node, Router::FixedMembersMove, ["fixed members have moved"];
    a_voter_that_is_removed: removals, Router::RemovedWithVote, ["lost its majority"];
    a_return_with_the_old_replica: returning_node, Router::ReturnsWithOldReplica, ["has returned reads"];
    a_snapshot_of_many_moments: snapshots, Router::SnapshotsOfManyMoments, ["no single moment", "does not fit its namespace"];
    a_restore_that_keeps_its_revision: snapshots, Router::RestoresKeepRevisions, ["timestamp fall"];
    a_recovery_that_keeps_its_revision: recovery, Router::RecoveriesKeepRevisions, ["timestamp fall"];
    lost_nodes_that_are_accepted: recovery, Router::LostNodesAccepted, ["is not refused"];
    writers_that_outrun_an_eventual_copy: busy_eventual_copy, Eventual::WritersOutrunCopies, ["does not catch up"];
    writers_that_are_halved_only_once: outrun_eventual_copy, Eventual::WritersHalvedOnce, ["does not catch up"];
    sessions_that_starve_a_copy: flooded_eventual_copy, Eventual::SessionsStarveCopy, ["too little"];
    writers_that_crowd_a_copy: crowded_eventual_copy, Eventual::WritersCrowdCopies, ["has kept"];
    writers_that_lose_twice: hindered_eventual_copy, Eventual::HalvesLoweredRate, ["has kept"];
    pushes_that_outrun_a_store: backlog, Eventual::PeersOutrunTheStore, ["is flooded"];
    appends_that_outrun_a_store: backlog, Strong::AppendsOutrunTheStore, ["is flooded"];
    proposals_that_outrun_a_store: backlog, Strong::ProposalsOutrunTheStore, ["is flooded"];
    a_renewal_behind_a_backlog: backlog, Strong::BacklogsUnreported, ["a renewal waits"];
    a_renewal_on_a_late_follower: backlog, Strong::RenewalsWaitForTheStore, ["a renewal waits"];
    a_write_on_a_returning_member: returning_member, Strong::WritesWaitForACatchUp, ["a write waits"];
    writers_that_outrun_a_copy: busy_copy, Strong::WritersOutrunCopies, ["does not catch up"];
    a_copy_that_an_election_ends: copy_through_election, Strong::ElectionsEndCopies, ["started over"];
    a_copy_that_starts_over: broken_copy, Strong::CopiesStartOver, ["started over"];
    a_slow_disk_that_counts_for_the_replicas: slow_requests, Strong::DiskTimeForgotten, ["in the stage disk"];
    a_survivor_that_deletes_the_last_copy: outdated_survivors, Router::DeletesBeforeCopy, ["the last copy of"];
    a_survivor_that_trusts_the_command: outdated_survivors, Router::SurvivorsTrustTheCommand, ["not protected"];
    a_full_survivor_that_deletes_the_last_copy: outdated_and_full, Router::DeletesBeforeCopy, ["the last copy of"];

    a_bounded_read_of_any_age: cut_off_readers, Router::BoundIgnored, ["a read with Within"];
    a_fallback_that_is_not_marked: cut_off_readers, Router::FallbackUnmarked, ["a read with IfPossible"];
    an_age_without_the_downtime: cut_off_node, Router::AgeByUnconfirmedTime, ["too low"];
    a_read_quorum_that_is_too_small: freshness, Router::ReadQuorumTooSmall, ["a read with Quorum"];
    a_write_with_too_few_copies: choices, Eventual::AskedCopiesIgnored, ["a write with more copies"];
    a_write_without_its_second_copy: second_copies, Router::NoSecondCopy, ["acknowledged on one disk"];
    a_member_that_stays_alone: second_copies, Eventual::StaysAlone, ["acknowledged on one disk"];
    a_ttl_that_rewrites_its_value: ttl_changes, Eventual::TtlRewritesValue, ["after a change of its TTL"];
    an_expired_sum_that_returns: typed_merges, Eventual::ExpiredSumsReturn, ["the expired counter"];
    a_field_that_loses_silently: typed_merges, Eventual::FieldLosersUnreported, ["the losers among fields"];
    a_read_that_waits_for_a_tick: idle_delays, Router::ReadersWaitForTick, ["a read of the history takes"];
    a_loser_that_is_not_reported: rivals, Eventual::ArrivingLosersUnreported, ["neither present nor listed"];
    a_conflict_that_only_one_member_lists: rivals, Router::ConflictsNotSpread, ["neither present nor listed"];
    a_member_that_returns_without_its_list: rejoining, Router::ListsIgnoreMembers, ["lacks the list"];
    an_id_that_is_ignored: rivals, Eventual::Typed(Typed::IgnoresReceipts), ["does not count once"];
    an_addition_that_two_members_count: rivals, Eventual::NoReversals, ["does not count once"];
    a_marker_without_its_late_write: late_merge, Eventual::EmptyMarkers, ["the late counter", "late/599"];
    heartbeats_behind_entries: slow_links, Strong::HeartbeatsBehindEntries, ["deposed leaders"];
    more_writes_than_a_link_delivers: slow_links, Router::Gate(Gate::NoWriteWindow), ["was not refused"];

    a_replay_that_ignores_the_mark: deferred, Router::ReplaysIgnoreMark, ["more than once", "but is listed", "a reader of waiting"];
    a_replay_without_conditions: deferred, Router::ReplaysWithoutConditions, ["its node had not seen"];
    equal_values_that_count_as_seen: deferred_rivals, Router::ValuesAreIdentities, ["its node had not seen"];
    deletes_that_count_as_expiries: deferred_rivals, Router::AbsenceIsExpiry, ["brought back"];
    dismissals_that_free_a_quota: deferred_rivals, Router::HiddenRowsStay, ["has passed a full quota"];
    a_refused_ttl_that_ends_additions: deferred_rivals, Router::RefusedTtlsEnd, ["a refused TTL"];
    a_mirror_that_misses_a_renewal: deferred_rivals, Router::AssumedEndsStay, ["that has not ended"];
    an_ended_cart_that_returns: deferred_leftovers, Router::ReplaysSpanEnds, ["around their ends"];
    a_retry_that_runs_after_its_first_copy: deferred_retries, Router::RetriesAreFirstCopies, ["with retries count as"];
    a_mark_of_another_cluster: deferred_rivals, Router::MarksOfAnyDisk, ["has vanished"];
    a_write_that_overtakes_the_outbox: deferred_rivals, Router::OvertakesOutbox, ["has overtaken"];
    a_lost_answer_that_gets_a_new_number: till, Router::FreshWritesRenumbered, ["in the books once", "the fate of", "with the waiting writes"];
    a_refusal_that_is_forgotten: deferred, Router::RefusalsForgotten, ["neither run nor"];
    a_ticket_before_the_sync: deferred, Router::TicketsBeforeSync, ["neither run nor", "a reader of waiting"];

    an_event_that_other_members_lack: etcd, WayIn::EventBeforeCopies, ["older than its event"];
    a_lock_that_ignores_the_order_of_etcd: mixed_locks, WayIn::LocksByStamps, ["two holders after"];
    an_event_that_skips_a_member_that_has_returned: announced_writes, WayIn::SilenceLasts, ["older than the event"];
    an_event_that_the_own_replica_lacks: announced_writes, WayIn::OwnReplicaUnasked, ["older than the event"];
    a_backup_without_late_writes: saves_before_late_writes, WayIn::SavesFromAnyNode, ["lacks a late write"];
    late_writes_that_count_as_copied: saves_before_late_writes, Router::LateWritesByPresentCopies, ["with two copies"];
    a_reader_that_cannot_check_for_late_writes: saves_before_late_writes, Router::Gate(Gate::SwitchesNeedGrants), ["has arrived"];
    a_lock_that_is_renewed_alone: mixed_locks, Eventual::LocksRenewedAlone, ["without a majority"];
    an_event_that_a_new_member_lacks: announced_writes, Router::NewMembersReadAtOnce, ["older than the event"];
    an_event_that_skips_a_new_member: announced_writes, WayIn::RefusalsAsSilence, ["older than the event"];
    an_http_request_without_its_session: http, WayIn::HttpForgetsSessions, ["in its session"];
    a_delete_that_misses_an_unanswered_put: unanswered_puts, Router::UnansweredWritesMissed, ["has survived"];
    an_abandoned_http_put_that_wins: late_puts, WayIn::HttpStampsLate, ["in its session"];
    a_watch_that_skips_missed_pages: lasting_watches, Router::OnePageOfMissed, ["the watcher has"];
    a_holder_that_misses_its_loss: locks_beside_data, WayIn::LocksUnwatched, ["has not noticed"];
    a_list_of_one_page: lists, WayIn::ListsHaveOnePage, ["the list"];
    a_size_that_follows_no_change: lists, WayIn::SizesStand, ["has the size"];
    a_count_of_several_moments: lists, Router::CountsInPages, ["has never had the size"];
    a_count_that_follows_no_change: lists, WayIn::CountsStand, ["has the size", "counts"];
    an_http_write_that_runs_again: http, WayIn::HttpRepeatsWrites, ["the additions"];
    a_key_on_a_node_without_the_secret: joining_node, Router::Gate(Gate::KeysWithoutSecret), ["has run twice"];
    an_import_that_adds: imports, WayIn::ImportsAdd, ["the imports have left"];
    a_backup_from_a_member_that_is_behind: backups, WayIn::BackupsReadLocally, ["before a backup"];
    a_patch_that_runs_in_the_client: settings, WayIn::PatchesInTheClient, ["an acknowledged setting is lost"];
    a_forwarder_that_drops_options: settings, WayIn::ForwardsWithoutOptions, ["an option is dropped"];
    a_report_without_problems: sick_disk, WayIn::ReportsNoProblems, ["beside a sick disk"];
    a_backup_of_an_epoch_that_has_ended: backup_after_switch, WayIn::BackupsOfAnyEpoch, ["a backup lacks"];
    an_export_of_an_epoch_that_has_ended: backup_after_switch, WayIn::ExportsOfAnyEpoch, ["an export lacks"];
    a_snapshot_from_a_node_that_is_cut_off: cut_off_save, WayIn::SavesFromAnyNode, ["a snapshot lacks"];
    a_name_that_counts_as_an_identity: earlier_cluster, Router::NameIsIdentity, ["two clusters meet"];
    a_successor_without_a_fence: split_replacement, Router::SuccessorWithoutFence, ["two namespaces with one name"];
    a_restored_lease_that_is_renewed: older_snapshot, Router::RestoredLeasesRenewed, ["a released lock"];
    a_recovered_lease_that_is_renewed: revived_leases, Router::RestoredLeasesRenewed, ["a released lock"];
    a_lock_from_before_a_restore: replaced_locks, Router::EarlierLocksForgotten, ["two holders"];
    a_dropped_write_after_a_restore: replaced_writes, Router::ReplacedWritesDropped, ["of the writes after a restore"];
    a_snapshot_without_answers: restored_answers, Router::AnswersNotSaved, ["additions with keys"];
    a_late_request_that_runs_again: ways_in, WayIn::HttpRepeatsWrites, ["the ways in are not linearizable"];
    a_lock_with_holders_on_two_ways: ways_in, Strong::LeasesEndEarly, ["hold one lock"];
    an_etcd_watch_from_a_lost_revision: recovery, WayIn::FutureRevisionsUnchecked, ["an etcd watcher that knows"];
    a_handover_to_a_slow_disk: slow_disks, Strong::HandsOverToAnyNode, ["with slow disks"];
    a_rewind_that_replaces_a_newer_write: rewind, WayIn::RewindsOverwrite, ["a rewind shows"];
    a_restore_that_opens: restores, WayIn::RestoresOpen, ["was restored as"];
}

/// Returns the name of a bug for `BUG=`, such as `ForgetVote`.
pub(super) fn name(bug: Bug) -> String {
    format!("{bug:?}").trim_end_matches(')').rsplit('(').next().unwrap_or_default().to_owned()
}

/// Returns the bug with a name.
pub(super) fn named(wanted: &str) -> Bug {
    let found = ALL.iter().map(|bug| bug()).find(|bug| name(*bug) == wanted);
    found.unwrap_or_else(|| panic!("no simulation has a bug {wanted:?}"))
}

#[cfg(debug_assertions)]
mod search {
    use std::{
        collections::BTreeMap,
        fs::{self, File},
    };

    use crate::{sim::Bug, tests::Simulation};

    /// The seeds that a search tries.
    const SEARCHED: u64 = 400;
    const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/planted-seeds.txt");

    /// Checks that some seed shows the bug as one of the violations `about`, and passes without the bug. In other seeds,
    /// the bug may do other harm.
    pub(super) fn is_found(test: &str, simulation: &str, bug: Bug, about: &[&str]) {
        let simulation = Simulation::named(simulation);
        let stored = with_seeds(|seeds| seeds.get(test).copied());
        let seeds = stored.into_iter().chain((0..SEARCHED).filter(|seed| Some(*seed) != stored));
        let violations = seeds.filter_map(|seed| Some((seed, simulation.check(seed, Some(bug)).err()?)));
        let mut violations = violations.inspect(|(_, violation)| println!("{violation}"));
        let found = violations.find(|(_, violation)| about.iter().any(|about| violation.contains(about)));
        let (seed, _) = found.unwrap_or_else(|| panic!("{bug:?} was not found as {about:?} in {SEARCHED} seeds"));
        simulation.passes([seed]);
        if std::env::var_os("DUET_SIM_STORE_SEEDS").is_some() {
            with_seeds(|seeds| seeds.insert(test.to_owned(), seed));
        }
    }

    /// Reads the stored seeds, and writes them again if `work` changes them. Tests in other processes wait meanwhile.
    fn with_seeds<T>(work: impl FnOnce(&mut BTreeMap<String, u64>) -> T) -> T {
        let lock = File::open(STORED).unwrap();
        lock.lock().unwrap();
        let entry = |line: &str| line.split_once(' ').map(|(test, seed)| (test.to_owned(), seed.parse().unwrap()));
        let before: BTreeMap<String, u64> = fs::read_to_string(STORED).unwrap().lines().filter_map(entry).collect();
        let mut seeds = before.clone();
        let result = work(&mut seeds);
        if seeds != before {
            fs::write(STORED, String::from_iter(seeds.iter().map(|(test, seed)| format!("{test} {seed}\n"))))
                .unwrap();
        }
        result
    }
}
