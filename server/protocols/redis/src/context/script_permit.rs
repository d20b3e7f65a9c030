//! Which thread may run scripts, and for how long.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;

/// Permits one command or transaction to run scripts. The scripts of a transaction share one time limit.
#[derive(Clone, Copy, Debug)]
pub struct ScriptPermit<'t> {
    pub deadline: Instant,
    /// `None` on the writer.
    pub caller: Option<&'t Weak<()>>,
}

impl<'t> ScriptPermit<'t> {
    pub fn new(time_limit: Duration) -> Self {
        const UNLIMITED: Duration = Duration::from_hours(365 * 24);
        Self { deadline: Instant::now() + time_limit.min(UNLIMITED), caller: None }
    }

    /// For threads other than the writer. The scripts are aborted when the caller drops its reference.
    pub fn for_caller(self, caller: &'t Weak<()>) -> Self {
        Self { caller: Some(caller), ..self }
    }

    pub fn is_on_writer(self) -> bool {
        self.caller.is_none()
    }
}
