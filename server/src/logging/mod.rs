//! Structured logs on standard error. The log level can be changed at runtime, for a limited time.
//!
//! A change at runtime can enable `debug` and `trace` only for this program's own modules. At these levels, libraries
//! could log HTTP headers and frames, which contain tokens and user data.
//!
//! Each line contains the name of the module that wrote it. Levels can be set per module. `support-bundle` uses the
//! module name to recognize lines of this program.

mod limit;

use std::sync::Arc;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_sys::clock::{SharedClock, SystemClock};
use elastickv_sys::task;
use elastickv_types::millis;
use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::config::{Config, LogFormat};
use crate::stderr::StandardError;
pub use limit::LogLimit;

/// Libraries log very little, because this program logs the important errors itself. For example,
/// `lsm_tree::compaction` would log an error for each compaction that a shutdown cancels.
const LIBRARY_LEVELS: &str = "openraft=error,h2=error,lsm_tree=warn,lsm_tree::compaction=off,rustls=warn";
/// The libraries that call a KMS can log tokens and keys. So their logging is always off, at any configured level.
const SILENT_LIBRARIES: &str = "ureq=off,ureq_proto=off,reqsign=off";
/// The names of all crates of this program begin with this.
const OWN_PREFIX: &str = "elastickv";
const MAX_DURATION: Duration = Duration::from_hours(24);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error("{0:?} is not a log level; expected error, warn, info, debug or trace")]
    Unknown(String),
    #[error("{0:?} is not a module of this program; their names start with {OWN_PREFIX}")]
    ForeignModule(String),
    #[error("the longest duration is 24h, not {}s", .0.as_secs())]
    TooLong(Duration),
    #[error("cannot change the log level: {0}")]
    ReloadFailed(String),
}

/// Replaces the current filter.
type Reload = Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>;

/// The log level of this process.
pub struct Logs {
    configured: String,
    clock: SharedClock,
    reload: Reload,
    state: Mutex<LevelState>,
}

#[derive(Clone, Default)]
struct LevelState {
    /// `None` if the configured level applies.
    level: Option<String>,
    until_ms: u64,
    /// Counts the level changes. A timer resets the level only if no later change was made.
    changes: u64,
}

pub fn start(config: &Config) -> Arc<Logs> {
    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter(&config.log_level))
        .with_writer(|| StandardError)
        .log_internal_errors(false);
    macro_rules! reloading {
        ($logs:expr) => {{
            let logs = $logs.with_filter_reloading();
            let handle = logs.reload_handle();
            logs.init();
            Box::new(move |filter: EnvFilter| handle.reload(filter).map_err(|error| error.to_string()))
        }};
    }
    let reload: Reload = match config.log_format {
        LogFormat::Text => reloading!(logs.with_ansi(false)),
        LogFormat::Json => reloading!(logs.json().flatten_event(true)),
    };
    let configured = config.log_level.clone();
    Arc::new(Logs { configured, clock: SystemClock::shared(), reload, state: Mutex::default() })
}

impl Logs {
    /// For a node that shares its process with other nodes.
    #[cfg(feature = "testing")]
    pub fn unchangeable(config: &Config) -> Arc<Self> {
        let reload = Box::new(|_| Err("the process has other nodes".to_owned()));
        Arc::new(Self {
            configured: config.log_level.clone(),
            clock: SystemClock::shared(),
            reload,
            state: Mutex::default(),
        })
    }

    pub fn current(&self) -> v1::LogLevel {
        let state = self.state.lock().clone();
        v1::LogLevel {
            level: state.level.unwrap_or_else(|| self.configured.clone()),
            configured: self.configured.clone(),
            until_ms: state.until_ms,
        }
    }

    /// Changes the log level for `duration`, or until the process ends. An empty level restores the configured level.
    pub fn set(self: &Arc<Self>, level: &str, duration: Option<Duration>) -> Result<(), LevelError> {
        self.check(level, duration)?;
        let level = Some(level).filter(|level| !level.is_empty());
        let duration = duration.filter(|_| level.is_some());
        let until_ms = duration.map_or(0, |duration| self.clock.unix_ms().saturating_add(millis(duration)));
        let change = self.replace(&mut self.state.lock(), level, until_ms)?;
        if let Some(duration) = duration {
            let logs = self.clone();
            task::spawn(async move {
                tokio::time::sleep(duration).await;
                logs.revert(change);
            });
        }
        Ok(())
    }

    /// The checks of [`Self::set`].
    pub fn check(&self, level: &str, duration: Option<Duration>) -> Result<(), LevelError> {
        match duration.filter(|duration| *duration > MAX_DURATION) {
            Some(duration) => Err(LevelError::TooLong(duration)),
            None if level.is_empty() => Ok(()),
            None => directives(&self.configured, level).map(drop),
        }
    }

    fn replace(&self, state: &mut LevelState, level: Option<&str>, until_ms: u64) -> Result<u64, LevelError> {
        let custom = level.map(|level| directives(&self.configured, level)).transpose()?;
        (self.reload)(filter(custom.as_ref().unwrap_or(&self.configured)))
            .map_err(LevelError::ReloadFailed)?;
        *state = LevelState { level: level.map(str::to_owned), until_ms, changes: state.changes + 1 };
        Ok(state.changes)
    }

    fn revert(&self, change: u64) {
        let mut state = self.state.lock();
        if state.changes != change {
            return;
        }
        let result = self.replace(&mut state, None, 0);
        drop(state);
        match result {
            Ok(_) => tracing::info!(level = self.configured, "the log level was reset"),
            Err(error) => tracing::warn!(%error, "cannot reset the log level"),
        }
    }
}

/// Audit lines are written at any level.
fn filter(directives: &str) -> EnvFilter {
    let text =
        format!("{LIBRARY_LEVELS},{directives},{SILENT_LIBRARIES},{}=info", elastickv_access::AUDIT_TARGET);
    EnvFilter::try_new(text).unwrap_or_else(|_| EnvFilter::new(format!("info,{SILENT_LIBRARIES}")))
}

/// Parses one level for all modules of this program, or levels for single modules.
fn directives(configured: &str, text: &str) -> Result<String, LevelError> {
    if !text.contains('=') {
        let level = level(text)?;
        return Ok(format!("{},{OWN_PREFIX}={level}", level.min(LevelFilter::INFO)));
    }
    let mut all = configured.to_owned();
    for part in text.split(',') {
        let (target, name) = part.split_once('=').ok_or_else(|| LevelError::Unknown(part.to_owned()))?;
        let is_name = target.chars().all(|c| c.is_ascii_lowercase() || "_:0123456789".contains(c));
        if !target.starts_with(OWN_PREFIX) || !is_name {
            return Err(LevelError::ForeignModule(target.to_owned()));
        }
        all = format!("{all},{target}={}", level(name)?);
    }
    Ok(all)
}

fn level(text: &str) -> Result<LevelFilter, LevelError> {
    match text {
        "error" => Ok(LevelFilter::ERROR),
        "warn" => Ok(LevelFilter::WARN),
        "info" => Ok(LevelFilter::INFO),
        "debug" => Ok(LevelFilter::DEBUG),
        "trace" => Ok(LevelFilter::TRACE),
        _ => Err(LevelError::Unknown(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn logs() -> (Arc<Logs>, Arc<AtomicUsize>) {
        let reloads = Arc::new(AtomicUsize::new(0));
        let counted = reloads.clone();
        let logs = Logs {
            configured: "info".to_owned(),
            clock: SystemClock::shared(),
            reload: Box::new(move |_| {
                counted.fetch_add(1, Ordering::SeqCst);
                Ok(())
            }),
            state: Mutex::default(),
        };
        (Arc::new(logs), reloads)
    }

    #[test]
    fn libraries_are_never_more_verbose_than_info() {
        assert_eq!(directives("info", "trace"), Ok("info,elastickv=trace".to_owned()));
        assert_eq!(directives("info", "error"), Ok("error,elastickv=error".to_owned()));
        assert_eq!(directives("warn", "elastickv_log=debug"), Ok("warn,elastickv_log=debug".to_owned()));
        for (text, expected) in [
            ("h2=trace", LevelError::ForeignModule("h2".to_owned())),
            ("elastickv[x]=trace", LevelError::ForeignModule("elastickv[x]".to_owned())),
            ("elastickv_log=debug,trace", LevelError::Unknown("trace".to_owned())),
            ("off", LevelError::Unknown("off".to_owned())),
            ("", LevelError::Unknown(String::new())),
        ] {
            assert_eq!(directives("info", text), Err(expected), "{text}");
        }
    }

    #[tokio::test]
    async fn the_expiry_of_a_temporary_log_level_does_not_undo_a_later_change() {
        let (logs, reloads) = logs();
        let duration = Some(Duration::from_secs(600));
        logs.set("debug", duration).unwrap();
        let first = logs.state.lock().changes;
        assert!(logs.current().level == "debug" && logs.current().until_ms > 0);
        logs.set("trace", duration).unwrap();
        logs.revert(first);
        assert_eq!(logs.current().level, "trace");
        logs.revert(first + 1);
        assert_eq!((logs.current().level.as_str(), logs.current().until_ms), ("info", 0));
        assert_eq!(reloads.load(Ordering::SeqCst), 3);
    }

    #[tokio::test]
    async fn a_temporary_log_level_may_last_at_most_one_day() {
        let (logs, reloads) = logs();
        let long = Duration::from_secs(86_401);
        assert_eq!(logs.set("debug", Some(long)), Err(LevelError::TooLong(long)));
        logs.set("debug", None).unwrap();
        logs.set("", None).unwrap();
        assert_eq!((logs.current().level.as_str(), reloads.load(Ordering::SeqCst)), ("info", 2));
    }
}
