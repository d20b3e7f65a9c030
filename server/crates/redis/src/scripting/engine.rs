//! Manages the interpreter of a thread.

use std::cell::Cell;
use std::sync::Weak;
use std::time::Duration;

use elastickv_store::MemoryAccount;
use tokio::time::Instant;

use super::interpreter::{Interpreter, ScriptCall};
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
    /// `None` on the writer.
    caller: Option<&'t Weak<()>>,
    /// Set by [`Self::of`].
    account: Option<&'t MemoryAccount>,
}

impl<'t> ScriptRunner<'t> {
    pub fn new(engine: &'t ScriptEngine, time_limit: Duration) -> Self {
        const UNLIMITED: Duration = Duration::from_hours(365 * 24);
        Self { engine, deadline: Instant::now() + time_limit.min(UNLIMITED), caller: None, account: None }
    }

    /// For threads other than the writer. The scripts are aborted when the caller drops its reference.
    pub fn for_caller(self, caller: &'t Weak<()>) -> Self {
        Self { caller: Some(caller), ..self }
    }

    pub fn is_on_writer(self) -> bool {
        self.caller.is_none()
    }

    pub(super) fn of(context: &Context<'t>) -> Result<Self> {
        if !context.shared.allows_scripts {
            return Err(CommandError::fixed(
                "ERR scripts are turned off by the setting redis-scripts of the leader",
            ));
        }
        let runner = context.scripts.ok_or(CommandError::fixed("ERR scripts cannot run on this thread"))?;
        Ok(Self { account: Some(context.storage.rows.meter().account()), ..runner })
    }

    /// The writer runs a read-only script only as a part of a transaction.
    pub(super) fn for_call(context: &Context<'t>, call: &ScriptCall<'_>) -> Result<Self> {
        let runner = Self::of(context)?;
        if call.is_read_only && runner.is_on_writer() && !context.is_nested.get() {
            return Err(CommandError::ReadOnlyScript);
        }
        Ok(runner)
    }

    /// Returns a runner with a shorter time limit, or `None` if the present limit is already shorter.
    pub(super) fn shortened(self, time_limit: Duration) -> Option<Self> {
        let deadline = Instant::now() + time_limit;
        (deadline < self.deadline).then_some(Self { deadline, ..self })
    }

    /// An abort or a panic can interrupt Lua code anywhere. The interpreter is then dropped.
    pub(super) fn run<T>(self, work: impl FnOnce(&mut Interpreter) -> Result<T>) -> Result<T> {
        if Instant::now() >= self.deadline {
            return Err(CommandError::TimedOut);
        }
        let mut interpreter = self.engine.idle.take().map_or_else(Interpreter::new, Ok)?;
        let memory = self.account.map(MemoryAccount::new_charge);
        watchdog::start(&interpreter.lua, self.deadline, self.caller.cloned(), memory);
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
