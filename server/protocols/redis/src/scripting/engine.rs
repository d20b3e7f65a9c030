//! Manages the interpreter of a thread.

use std::cell::Cell;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use elastickv_store::MemoryAccount;
use tokio::time::Instant;

use super::interpreter::{Interpreter, ScriptCall};
use super::watchdog;
use crate::context::{CommandTable, Context, ScriptPermit};
use crate::error::{CommandError, Result};

/// If an interpreter uses more memory after a script, it is replaced. So each script has most of the memory for itself.
const MAX_RETAINED_BYTES: usize = 64 << 20;
/// The limit for the idle interpreters of all threads.
const MAX_TOTAL_RETAINED_BYTES: usize = 256 << 20;

static TOTAL_RETAINED_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// A thread of the pool ends when it is idle, and its interpreter with it.
    static IDLE: Cell<Option<(Interpreter, RetainedBytes)>> = const { Cell::new(None) };
}

struct RetainedBytes(usize);

impl RetainedBytes {
    fn reserve(bytes: usize) -> Option<Self> {
        let total = TOTAL_RETAINED_BYTES.fetch_add(bytes, Relaxed) + bytes;
        let reserved = Self(bytes);
        (bytes <= MAX_RETAINED_BYTES && total <= MAX_TOTAL_RETAINED_BYTES).then_some(reserved)
    }
}

impl Drop for RetainedBytes {
    fn drop(&mut self) {
        TOTAL_RETAINED_BYTES.fetch_sub(self.0, Relaxed);
    }
}

/// Runs Lua code for one command, within the limits of its context.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScriptRunner<'t> {
    permit: ScriptPermit<'t>,
    account: &'t MemoryAccount,
    commands: &'static CommandTable,
}

impl<'t> ScriptRunner<'t> {
    pub(super) fn of(context: &Context<'t>) -> Result<Self> {
        if !context.shared.allows_scripts {
            return Err(CommandError::fixed(
                "ERR scripts are turned off by the setting redis-scripts of the leader",
            ));
        }
        let permit = context.scripts.ok_or(CommandError::fixed("ERR scripts cannot run on this thread"))?;
        Ok(Self {
            permit,
            account: context.storage.rows.meter().account(),
            commands: context.shared.commands,
        })
    }

    /// The writer runs a read-only script only as a part of a transaction.
    pub(super) fn for_call(context: &Context<'t>, call: &ScriptCall<'_>) -> Result<Self> {
        let runner = Self::of(context)?;
        if call.is_read_only && runner.permit.is_on_writer() && !context.is_nested.get() {
            return Err(CommandError::ReadOnlyScript);
        }
        Ok(runner)
    }

    /// Returns a runner with a shorter time limit, or `None` if the present limit is already shorter.
    pub(super) fn shortened(self, time_limit: Duration) -> Option<Self> {
        let deadline = Instant::now() + time_limit;
        (deadline < self.permit.deadline)
            .then_some(Self { permit: ScriptPermit { deadline, ..self.permit }, ..self })
    }

    /// An abort or a panic can interrupt Lua code anywhere. The interpreter is then dropped.
    pub(super) fn run<T>(self, work: impl FnOnce(&mut Interpreter) -> Result<T>) -> Result<T> {
        if Instant::now() >= self.permit.deadline {
            return Err(CommandError::TimedOut);
        }
        let mut interpreter =
            IDLE.take().map_or_else(|| Interpreter::new(self.commands), |(idle, _)| Ok(idle))?;
        let memory = Some(self.account.new_charge());
        watchdog::start(&interpreter.lua, self.permit.deadline, self.permit.caller.cloned(), memory);
        let result = work(&mut interpreter);
        watchdog::stop(&interpreter.lua)?;
        if matches!(result, Ok(_) | Err(CommandError::Reply(_)))
            && let Some(retained) = RetainedBytes::reserve(interpreter.lua.used_memory())
        {
            IDLE.set(Some((interpreter, retained)));
        }
        result
    }
}
