//! Runs the simulation. Each control run disables one safety rule, and tries seeds until a checker notices.

#![cfg(target_os = "linux")]

use std::process::Command;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

/// A control run normally needs only a few seeds.
const MAX_CONTROL_SEEDS: u64 = 100;

/// Sixteen seeds in a row have every kind of client.
fn seed_count() -> &'static str {
    elastickv_tests::scale::pick("32", "100")
}

struct Output {
    has_passed: bool,
    text: String,
}

fn simulate(arguments: &[&str]) -> Result<Output> {
    // One run can use all cores.
    static CORES: Mutex<()> = Mutex::new(());
    let _cores = CORES.lock();
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(!text.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    println!("simulate {}\n{text}", arguments.join(" "));
    Ok(Output { has_passed: output.status.success(), text })
}

fn control(rule: &str, faults: &str, any_of: &[&str]) -> Result<()> {
    control_with("--clients=grpc", rule, faults, any_of)
}

fn control_with(clients: &str, rule: &str, faults: &str, any_of: &[&str]) -> Result<()> {
    let flags =
        [format!("--seeds={MAX_CONTROL_SEEDS}"), format!("--without={rule}"), format!("--faults={faults}")];
    let until: Vec<_> = any_of.iter().map(|text| format!("--until={text}")).collect();
    let arguments: Vec<_> =
        ["many", clients].into_iter().chain(flags.iter().chain(&until).map(String::as_str)).collect();
    ensure!(simulate(&arguments)?.text.contains("found by seed"), "no seed notices that the rule is missing");
    Ok(())
}

#[test]
fn the_first_seeds_find_no_problem() -> Result<()> {
    ensure!(simulate(&["many", "--seeds=2"])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "gate: slow"]
fn more_seeds_find_no_problem() -> Result<()> {
    for clients in [
        "grpc", "adapters", "sqs", "s3", "events", "backups", "healing", "verdicts", "clocks", "disks",
        "outages",
    ] {
        ensure!(simulate(&["many", "--first=2", "--seeds=1", "--clients", clients])?.has_passed);
    }
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn many_seeds_find_no_problem() -> Result<()> {
    ensure!(simulate(&["many", "--first=2", "--seeds", seed_count()])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn new_seeds_find_no_problem() -> Result<()> {
    let first = format!("--first={}", elastickv_sys::random::fast_u64() >> 32);
    ensure!(simulate(&["many", &first, "--seeds", seed_count()])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn a_seed_repeats_its_trace_with_and_without_logs() -> Result<()> {
    let trace = |arguments: &[&str]| {
        let text = simulate(arguments)?.text;
        text.lines().find(|line| line.starts_with("trace:")).map(str::to_owned).context("no trace")
    };
    let first = trace(&["seed", "3"])?;
    ensure!(trace(&["seed", "3", "--log"])? == first);
    ensure!(trace(&["seed", "3", "--faults=crash"])? != first, "the trace does not depend on the run");
    Ok(())
}

fn regression(name: &str) -> Result<()> {
    let Output { has_passed, text } = simulate(&["regression", name])?;
    ensure!(has_passed, "{text}");
    Ok(())
}

#[test]
#[ignore = "gate: slow"]
fn a_slow_first_commit_makes_the_group_slow_at_once() -> Result<()> {
    regression("slow-first-commit")
}

#[test]
#[ignore = "gate: slow"]
fn a_purge_on_a_slow_disk_fails_no_write() -> Result<()> {
    regression("slow-purge")
}

#[test]
#[ignore = "gate: slow"]
fn the_verdict_is_partial_while_a_restore_blocks_keys() -> Result<()> {
    regression("blocked-keys")
}

#[test]
#[ignore = "gate: slow"]
fn a_restore_that_finds_damage_starts_a_verification() -> Result<()> {
    regression("damage-in-plan")?;
    regression("damage-in-restore")
}

#[test]
#[ignore = "gate: slow"]
fn a_restore_repeats_a_torn_download() -> Result<()> {
    regression("torn-download")
}

#[test]
#[ignore = "release: slow"]
fn a_recreated_table_does_not_escape_the_write_budget() -> Result<()> {
    regression("recreated-table")
}

#[test]
#[ignore = "release: slow"]
fn the_pages_of_a_collection_are_read_at_their_home() -> Result<()> {
    regression("referred-pages")?;
    regression("remote-pages")
}

#[test]
#[ignore = "gate: slow"]
fn full_batches_do_not_starve_a_request_that_needs_many_rows() -> Result<()> {
    regression("full-batches")
}

#[test]
#[ignore = "release: slow"]
fn a_turn_on_a_long_link_lasts_until_its_commit() -> Result<()> {
    regression("long-turns")
}

#[test]
#[ignore = "gate: slow"]
fn a_guest_on_the_node_of_the_host_survives_the_failure_of_the_host() -> Result<()> {
    regression("local-guest")
}

#[test]
fn a_parallel_commit_is_faster_over_slow_links() -> Result<()> {
    let ms =
        |arguments: &[&str]| anyhow::Ok(simulate(arguments)?.text.trim_end_matches(" ms\n").parse::<u64>()?);
    ensure!(ms(&["commit-latency"])? + 2 <= ms(&["commit-latency", "--without=parallel-commits"])?);
    Ok(())
}

#[test]
#[ignore = "gate: slow"]
fn a_write_to_one_group_needs_one_round_trip() -> Result<()> {
    ensure!(simulate(&["round-trips", "one-group"])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "gate: slow"]
fn requests_across_groups_need_few_round_trips_and_none_starves() -> Result<()> {
    ensure!(simulate(&["round-trips", "six-groups"])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn control_without_a_shared_lane_conflicting_requests_are_slow() -> Result<()> {
    ensure!(!simulate(&["round-trips", "six-groups", "--only=among", "--without=shared-lane"])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn overlapping_batches_stay_strictly_serializable() -> Result<()> {
    let seeds = elastickv_tests::scale::pick("8", "100");
    ensure!(simulate(&["many", "--clients=busy-adapters", "--seeds", seeds])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_batches_that_ignore_their_predecessors_break_histories() -> Result<()> {
    ["answers-after-predecessors", "commits-after-predecessors"].into_iter().try_for_each(|rule| {
        control_with("--clients=busy-adapters", rule, "crash,leadership-transfer", &["cycle", "duplicate"])
    })
}

#[test]
#[ignore = "release: slow control"]
fn control_with_a_long_ceiling_values_expire_early() -> Result<()> {
    control("short-ceiling", "crash,leadership-transfer", &["early expiry"])
}

#[test]
#[ignore = "release: slow control"]
fn control_a_node_that_trusts_its_fast_clock_expires_values_early() -> Result<()> {
    control("majority-clock", "wrong-clock,leadership-transfer", &["early expiry"])
}

#[test]
#[ignore = "release: slow control"]
fn control_a_node_that_ignores_its_possible_lag_writes_values_that_expire_early() -> Result<()> {
    control("possible-lag", "wrong-clock,crash,crash-of-all", &["early expiry"])
}

#[test]
#[ignore = "release: slow"]
fn jumps_of_any_clocks_destroy_no_data() -> Result<()> {
    ensure!(simulate(&["many", "--clients=clocks", "--first=4", "--seeds", seed_count()])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_without_the_rules_for_clock_steps_values_and_backups_are_lost() -> Result<()> {
    [
        ("clock-steps", "early expiry"),
        ("running-clocks", "early expiry"),
        ("observed-retention", "early deletion"),
        ("steps-in-backups", "wrong moment"),
    ]
    .into_iter()
    .try_for_each(|(rule, problem)| control_with("--clients=clocks", rule, "crash", &[problem]))
}

#[test]
#[ignore = "release: slow control"]
fn control_a_deposed_leader_with_a_lease_aborts_half_of_a_transaction() -> Result<()> {
    // A slow monotonic clock looks like a pause, which would end the lease.
    control(
        "status-without-lease,lease-ends-at-pause",
        "slow-clock,slow-link",
        &["half of a transaction", "wrong total"],
    )
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_ownership_check_a_move_loses_writes() -> Result<()> {
    control("range-ownership", "leadership-transfer", &["lost append", "lost transaction"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_transaction_record_half_of_a_transaction_is_lost() -> Result<()> {
    control("transaction-record", "crash", &["half of a transaction"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_recovery_of_staged_transactions_a_commit_is_lost() -> Result<()> {
    control("staged-recovery", "crash", &["lost transaction"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_read_validation_updates_are_lost() -> Result<()> {
    control("read-validation", "slow-link", &["lost append", "wrong total"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_request_ids_repeated_writes_are_applied_twice() -> Result<()> {
    control("sessions", "slow-link", &["duplicate append"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_leader_confirmation_reads_are_stale() -> Result<()> {
    control("fresh-reads", "isolation", &["not linearizable", "real-time cycle", "lost append"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_locks_the_total_changes() -> Result<()> {
    control("locks", "slow-link", &["wrong total"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_fence_a_delayed_pop_loses_a_push() -> Result<()> {
    control_with("--clients=adapters", "repeat-fence", "cut-link", &["lost RPUSH"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_stored_responses_adapters_repeat_writes() -> Result<()> {
    control_with("--clients=adapters", "stored-responses", "crash,cut-link", &["duplicate"])
}

#[test]
#[ignore = "release: slow control"]
fn control_an_executor_that_ignores_prepared_keys_reads_stale_data() -> Result<()> {
    control_with("--clients=adapters", "prepared-keys", "slow-link", &["cycle", "lost append"])
}

#[test]
#[ignore = "release: slow control"]
fn controls_without_the_rules_of_queues_messages_are_lost_repeated_or_reordered() -> Result<()> {
    [
        ("queue-dead-letters", "lost message"),
        ("queue-visibility", "delivered twice"),
        ("queue-deletes", "back after its delete"),
        ("queue-order", "out of order"),
        ("queue-deduplication", "duplicate message"),
    ]
    .into_iter()
    .try_for_each(|(rule, problem)| control_with("--clients=sqs", rule, "crash", &[problem]))
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_watermark_events_arrive_twice() -> Result<()> {
    control_with("--clients=events", "event-watermark", "crash", &["duplicate events"])
}

#[test]
#[ignore = "release: slow control"]
fn control_without_the_conditions_of_objects_writes_are_lost() -> Result<()> {
    control_with("--clients=s3", "object-conditions", "slow-link", &["lost append"])
}

#[test]
fn reads_across_groups_need_validation_and_turns() -> Result<()> {
    ensure!(simulate(&["read-order"])?.has_passed);
    ensure!(simulate(&["read-order", "--without=validated-reads"])?.text.contains("only the later write"));
    ensure!(simulate(&["read-order", "--without=turns"])?.text.contains("TRYAGAIN"));
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_without_the_rules_of_backups_a_restorable_time_is_wrong() -> Result<()> {
    ["new-backup-after-loss", "stale-keys", "deferred-backup-keys"]
        .into_iter()
        .try_for_each(|rule| control_with("--clients=backups", rule, "crash", &["wrong keys in a restore"]))
}

/// The long version has the increments of a day.
#[test]
#[ignore = "gate: slow"]
fn the_restore_of_a_small_table_reads_a_small_part_of_the_backup() -> Result<()> {
    ensure!(simulate(&["restore-cost", elastickv_tests::scale::pick("200", "5760")])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn control_a_judgement_without_evidence_claims_too_much() -> Result<()> {
    control_with("--clients=healing", "health-evidence", "crash", &["has claimed to survive"])
}

#[test]
#[ignore = "release: slow"]
fn the_verdict_equals_what_clients_get() -> Result<()> {
    let seeds = elastickv_tests::scale::pick("24", "300");
    ensure!(simulate(&["many", "--clients=verdicts", "--first=4", "--seeds", seeds])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn control_a_verdict_without_commits_is_false() -> Result<()> {
    control_with("--clients=verdicts", "commit-evidence", "crash", &["a false verdict"])
}

#[test]
#[ignore = "release: slow control"]
fn control_a_leader_that_does_not_compare_its_disk_delays_all_writes() -> Result<()> {
    control_with("--clients=verdicts", "disk-comparison", "crash", &["one slow disk delays"])
}

#[test]
#[ignore = "release: slow control"]
fn control_a_slow_leader_that_stays_stops_the_writes() -> Result<()> {
    control_with("--clients=healing", "slow-disk-step-down", "crash", &["writes have stopped"])
}

#[test]
#[ignore = "release: slow control"]
fn control_damaged_rows_do_not_heal_without_repairs() -> Result<()> {
    control_with("--clients=healing", "row-repair", "crash", &["the cluster to heal"])
}

#[test]
#[ignore = "release: slow"]
fn the_cluster_heals_from_disk_faults() -> Result<()> {
    let seeds = elastickv_tests::scale::pick("32", "1000");
    ensure!(simulate(&["many", "--clients=disks", "--first=4", "--seeds", seeds])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn the_cluster_returns_with_all_writes_after_its_file_calls_have_failed() -> Result<()> {
    let seeds = elastickv_tests::scale::pick("40", "1000");
    ensure!(simulate(&["many", "--clients=outages", "--seeds", seeds])?.has_passed);
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_a_node_that_takes_an_error_for_a_loss_does_not_return() -> Result<()> {
    [("start-retries", "has stopped"), ("kept-logs", "no return")]
        .into_iter()
        .try_for_each(|(rule, problem)| control_with("--clients=outages", rule, "crash", &[problem]))
}

#[test]
#[ignore = "release: slow control"]
fn unreadable_stores_return_only_if_they_are_kept() -> Result<()> {
    regression("unreadable-stores")?;
    ensure!(
        simulate(&["regression", "unreadable-stores", "--without=kept-stores"])?.text.contains("no return")
    );
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn a_leader_that_cannot_read_hands_over_only_with_its_rule() -> Result<()> {
    regression("unreadable-leader")?;
    let control = simulate(&["regression", "unreadable-leader", "--without=failing-reads-step-down"])?;
    ensure!(control.text.contains("the leader stays"));
    Ok(())
}

#[test]
fn a_pause_that_the_system_clock_shows_ends_the_read_lease() -> Result<()> {
    regression("suspended-leader")?;
    let control = simulate(&["regression", "suspended-leader", "--without=lease-ends-at-pause"])?;
    ensure!(control.text.contains("stale read"));
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn a_zeroed_end_of_a_log_loses_no_write() -> Result<()> {
    let output = simulate(&["zeroed-end"])?;
    ensure!(output.has_passed && output.text.contains("two nodes wait for the third"));
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_a_zeroed_end_of_a_log_loses_a_write_and_the_last_copy_reports_it() -> Result<()> {
    for rule in ["synced-end", "lost-entries"] {
        // In a simulation, the comparison panics at the first difference, before the leader's entries arrive.
        let text = simulate(&["zeroed-end", &format!("--without={rule},replica-comparison")])?.text;
        ensure!(text.contains("two nodes serve the old value"), "{rule}: no write is lost");
        ensure!(text.contains("has stopped") && text.contains("the leader lacks entry"), "{rule}: no error");
    }
    Ok(())
}

#[test]
#[ignore = "release: slow control"]
fn controls_with_bugs_in_compaction_manifest_and_log_repair_disk_faults_lose_data() -> Result<()> {
    [
        ("compaction-order", &["has stopped", "lost write", "differ"][..]),
        ("manifest-sync", &["a crash has damaged", "has stopped"]),
        ("log-repair", &["has stopped"]),
        ("ballast", &["a start without space"]),
    ]
    .into_iter()
    .try_for_each(|(rule, problems)| control_with("--clients=disks", rule, "crash", problems))
}

#[test]
#[ignore = "release: slow"]
fn the_policy_keeps_the_deks_young_for_a_year() -> Result<()> {
    ensure!(
        simulate(&["many", "--clients=policy", "--seeds", elastickv_tests::scale::pick("2", "20")])?
            .has_passed
    );
    control_with("--clients=policy", "key-policy", "crash", &["overdue DEK"])
}

#[test]
#[ignore = "release: slow control"]
fn control_a_divided_pipeline_loses_its_order() -> Result<()> {
    control_with("--clients=adapters", "pipeline-order", "slow-link", &["reordered pipeline"])
}
