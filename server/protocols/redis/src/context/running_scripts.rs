//! Suspends the scripts of a user if one of them cannot be stopped (ADR 96).
//!
//! This happens before the executor reports a stuck writer. The next leader therefore already refuses the user's scripts.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_access::{CallRecord, Subject};
use elastickv_store::{Store, UserChange, UserError};
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;

use crate::error::{CommandError, Result};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A script is stuck if it exceeds its time limit by this much.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

#[derive(Default, Debug)]
pub struct RunningScripts(Mutex<Vec<Weak<RunningScript>>>);

#[derive(Debug)]
pub struct RunningScript {
    user: String,
    time_limit: Duration,
    /// This counts checks instead of time, so a pause of the whole process suspends no user.
    checks: AtomicU32,
    /// The time in a command does not count, because the command may wait for a disk or for another group.
    is_in_command: AtomicBool,
    is_reported: AtomicBool,
}

impl RunningScript {
    pub fn run_command<T>(&self, command: impl FnOnce() -> T) -> T {
        self.is_in_command.store(true, Relaxed);
        let output = command();
        self.is_in_command.store(false, Relaxed);
        output
    }

    fn is_stuck_after_check(&self) -> bool {
        !self.is_in_command.load(Relaxed)
            && CHECK_INTERVAL * self.checks.fetch_add(1, Relaxed)
                >= self.time_limit.saturating_add(GRACE_PERIOD)
    }
}

impl RunningScripts {
    pub fn start(store: &Store) -> Arc<Self> {
        let scripts = Arc::<Self>::default();
        if store.access().requires_authentication() && !SafetyRule::ScriptSuspension.is_disabled() {
            store.supervisor().start("stuck scripts", scripts.clone().watch(store.clone()));
        }
        scripts
    }

    /// The script counts as running until the result is dropped.
    pub fn begin(&self, store: &Store, user: &str, time_limit: Duration) -> Result<Arc<RunningScript>> {
        if store.users().are_scripts_suspended(user) {
            return Err(CommandError::new(format!(
                "NOPERM the scripts of the user {user} are suspended, because one of them could not be stopped; an operator \
                 can allow them with `elastickv-admin user grant {user} write=scripts`"
            )));
        }
        let script = Arc::new(RunningScript {
            user: user.to_owned(),
            time_limit,
            checks: 0.into(),
            is_in_command: false.into(),
            is_reported: false.into(),
        });
        let mut all = self.0.lock();
        all.retain(|script| script.strong_count() > 0);
        all.push(Arc::downgrade(&script));
        Ok(script)
    }

    async fn watch(self: Arc<Self>, store: Store) {
        let mut to_suspend = Vec::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for script in self.0.lock().iter().filter_map(Weak::upgrade) {
                if script.is_stuck_after_check() && !script.is_reported.swap(true, Relaxed) {
                    tracing::error!(
                        user = script.user,
                        "a script cannot be stopped; suspending the scripts of its user"
                    );
                    to_suspend.push(script.user.clone());
                }
            }
            for user in std::mem::take(&mut to_suspend) {
                match store.users().change(&user, &UserChange::SuspendScripts).await {
                    Ok(_) => store.journal().record(
                        CallRecord::of_cluster("SuspendScripts", Subject::named("user", &user)),
                        "Ok",
                    ),
                    Err(UserError::Store(_)) => to_suspend.push(user),
                    Err(_) => {}
                }
            }
        }
    }
}
