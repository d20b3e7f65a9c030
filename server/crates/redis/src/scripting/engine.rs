//! Manages the interpreter of a thread.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::interpreter::Interpreter;
use super::watchdog;
use crate::context::Context;
use crate::error::{CommandError, Result};

/// If an interpreter uses more memory after a script, it is replaced. So each script has most of the memory for itself.
const MAX_RETAINED_BYTES: usize = 64 << 20;

/// Owns the interpreter of one thread. The interpreter is created for the first script.
#[derive(Default, derive_more::Debug)]
#[debug("ScriptEngine")]
pub struct ScriptEngine {
    idle: Cell<Option<Interpreter>>,
}

/// Permits one command or transaction to run scripts. The scripts of a transaction share one time limit.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRunner<'t> {
    engine: &'t ScriptEngine,
    deadline: Instant,
    is_killable: bool,
}

impl<'t> ScriptRunner<'t> {
    pub fn new(engine: &'t ScriptEngine, time_limit: Duration) -> Self {
        const UNLIMITED: Duration = Duration::from_hours(365 * 24);
        Self { engine, deadline: Instant::now() + time_limit.min(UNLIMITED), is_killable: false }
    }

    /// Lets `SCRIPT KILL` and `FUNCTION KILL` end the scripts. Use it inside of [`super::ScriptCache::killable`].
    pub fn killable(self) -> Self {
        Self { is_killable: true, ..self }
    }

    pub(super) fn of(context: &Context<'t>) -> Result<Self> {
        context.scripts.ok_or(CommandError::fixed("ERR scripts cannot run on this thread"))
    }

    /// Returns a runner with a shorter time limit, or `None` if the present limit is already shorter.
    pub(super) fn shortened(self, time_limit: Duration) -> Option<Self> {
        let deadline = Instant::now() + time_limit;
        (deadline < self.deadline).then_some(Self { deadline, ..self })
    }

    /// An abort or a panic can interrupt Lua code anywhere. The interpreter is then dropped.
    pub(super) fn run<T>(
        self,
        context: &Context<'_>,
        work: impl FnOnce(&mut Interpreter) -> Result<T>,
    ) -> Result<T> {
        if Instant::now() >= self.deadline {
            return Err(CommandError::TimedOut);
        }
        let mut interpreter = self.engine.idle.take().map_or_else(Interpreter::new, Ok)?;
        let trial = self.is_killable.then(|| context.shared.scripts.trial.clone());
        watchdog::start(&interpreter.lua, self.deadline, trial);
        let result = work(&mut interpreter);
        watchdog::stop(&interpreter.lua)?;
        if matches!(result, Ok(_) | Err(CommandError::Reply(_)))
            && interpreter.lua.used_memory() <= MAX_RETAINED_BYTES
        {
            self.engine.idle.set(Some(interpreter));
        }
        result
    }
}
