//! Helpers for commands that work on local files.

use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::{Kek, KekError, KekUri};
use elastickv_offline::{DataDir, EncryptedDir, ProgressCounter, RateLimiter};
use elastickv_sys::clock::SystemClock;
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_sys::task;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::args::KekArgs;
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::output::amounts::{bytes_text, duration_text};

pub const UNWRAP_TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub fn lock_data_dir(session: &Session, dir: &Path) -> Result<DataDir, CliError> {
    session.progress().say("locking the data directory");
    let locked = DataDir::open(SystemFiles::shared(), dir)?;
    session.learn_cluster(locked.cluster().to_string());
    Ok(locked)
}

pub fn open_kek(args: &KekArgs) -> Result<Option<Kek>, CliError> {
    let open = |uri: &str| -> Result<Kek, CliError> {
        Ok(Kek::open(&uri.parse::<KekUri>()?, SystemRandom::shared())?)
    };
    let Some(uri) = args.uri() else { return Ok(None) };
    let kek = open(&uri)?;
    Ok(Some(match &args.kek_previous {
        Some(previous) => kek.with_previous(open(previous)?),
        None => kek,
    }))
}

/// Unwraps the keys of the files. A closed key is left out if that fails, because the cluster may have retired it.
pub(crate) async fn unwrap_file_keys(kek: &Kek, dir: &EncryptedDir) -> Result<Vec<KeyMaterial>, KekError> {
    let mut unwrapped = Vec::new();
    for (key, entry) in dir.wrapped_keys() {
        let context = WrapContext { cluster: dir.cluster, key, purpose: entry.purpose };
        match kek.unwrap(context, &entry.wrapped, entry.commitment, Instant::now() + UNWRAP_TIMEOUT).await {
            Err(_) if !entry.state.may_encrypt() => {}
            material => unwrapped.push(material?),
        }
    }
    Ok(unwrapped)
}

/// Makes the files readable, if they are encrypted and there is a KEK.
pub(crate) async fn unlock_files(dir: &mut DataDir, kek: Option<&Kek>) -> Result<(), KekError> {
    if let Some((kek, encrypted)) = kek.zip(dir.unreadable()) {
        let unwrapped = unwrap_file_keys(kek, encrypted).await?;
        dir.unlock(&unwrapped);
    }
    Ok(())
}

pub fn rate_limiter(rate: Option<NonZeroU64>) -> RateLimiter {
    rate.map_or_else(RateLimiter::unlimited, |rate| RateLimiter::new(rate, SystemClock::shared()))
}

/// Runs the work on a separate thread, and shows its progress. If the command is interrupted, the thread ends with the
/// process.
pub(crate) async fn with_progress<T: Send + 'static>(
    session: &Session,
    activity: &str,
    work: impl FnOnce(&ProgressCounter) -> T + Send + 'static,
) -> Result<T, CliError> {
    let processed = Arc::new(ProgressCounter::default());
    let shared = processed.clone();
    let mut work = task::blocking(move || work(&shared));
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            done = &mut work => {
                return done.map_err(|error| CliError::new(Code::Unexpected, error.to_string()));
            }
            _ = ticks.tick() => {
                let text = progress_text(activity, processed.done_and_total(), session.elapsed());
                session.progress().say(text);
            }
        }
    }
}

/// Formats a line like `searching  42 %  1.2 GiB of 2.9 GiB  310 MiB/s  5s left`.
pub fn progress_text(activity: &str, (done, all): (u64, u64), elapsed: Duration) -> String {
    let rate = done as f64 / elapsed.as_secs_f64().max(1e-3);
    // The total can be an estimate. Once it is exceeded, it is unknown.
    let percent = match (done * 100).checked_div(all).filter(|_| done <= all) {
        Some(percent) => percent,
        None if done == 0 => return activity.to_owned(),
        None => return format!("{activity}  {}  {}/s", bytes_text(done), bytes_text(rate as u64)),
    };
    let left = Duration::from_secs_f64(((all.saturating_sub(done)) as f64 / rate.max(1.0)).min(1e9));
    let (done, all, rate) = (bytes_text(done), bytes_text(all), bytes_text(rate as u64));
    format!("{activity}  {percent} %  {done} of {all}  {rate}/s  {} left", duration_text(left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_progress_speed_and_remaining_time() {
        let mib = |n: u64| n << 20;
        let text = progress_text("searching", (mib(300), mib(1200)), Duration::from_secs(10));
        assert_eq!(text, "searching  25 %  300 MiB of 1.2 GiB  30.0 MiB/s  30s left");
        assert_eq!(progress_text("searching", (0, 0), Duration::ZERO), "searching");
        assert_eq!(progress_text("copying", (7, 3), Duration::from_secs(1)), "copying  7 B  7 B/s");
        let text = progress_text("searching", (0, 1), Duration::ZERO);
        assert_eq!(text, "searching  0 %  0 B of 1 B  0 B/s  1.0s left");
    }
}
