//! Diagnostic commands, slow requests and log levels, all tested with one cluster.

mod clocks;
mod doctor;
mod hung_member;
mod logging;
pub mod reports;
mod watch;

use anyhow::Result;
use elastickv_tests::cluster::ClusterConfig;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn diagnostic_commands_work_during_failures() -> Result<()> {
    // With this setting, every request counts as slow.
    let cluster =
        ClusterConfig::new("tools").encrypted().with_adjustable_clocks().setting("slow-request", "1us");
    let cluster = cluster.start().await?;
    logging::log_levels_are_reset_after_their_duration(&cluster).await?;
    logging::slow_requests_are_logged(&cluster).await?;
    watch::watch_continues_while_a_member_is_down(&cluster).await?;
    doctor::doctor_finds_problems(&cluster).await?;
    reports::forecast_shows_dates_for_known_rates(&cluster).await?;
    reports::report_contains_the_encryption_state(&cluster).await?;
    reports::support_bundle_contains_no_user_data(&cluster).await?;
    logging::long_streams_are_not_slow_requests(&cluster).await?;
    hung_member::hung_member_does_not_hide_the_others(&cluster).await?;
    clocks::wrong_clocks_do_not_block_rotations(&cluster).await?;
    cluster.finish().await
}
