//! Manages the interpreter of a thread.

use std::cell::Cell;
use std::sync::Weak;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use elastickv_store::MemoryAccount;
use tokio::time::Instant;

use super::interpreter::{Interpreter, ScriptCall};
use super::watchdog;
use crate::context::Context;
use crate::error::{CommandError, Result};

/// If an interpreter uses more memory after a script, it is replaced. So each script has most of the memory for itself.
const MAX_RETAINED_BYTES: usize = 64 << 20;
/// The limit for the idle interpreters of all threads.
const MAX_TOTAL_RETAINED_BYTES: usize = 256 << 20;

static TOTAL_RETAINED_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// A thread of the pool ends after some idle seconds, and its interpreter with it.
    static IDLE: Cell<Option<(Interpreter, RetainedBytes)>> = const { Cell::new(None) };
}

struct RetainedBytes(usize);

impl RetainedBytes {
    fn reserve(bytes: usize) -> Option<Self> {
        let (total, reserved) = (TOTAL_RETAINED_BYTES.fetch_add(bytes, Relaxed) + bytes, Self(bytes));
        (bytes <= MAX_RETAINED_BYTES && total <= MAX_TOTAL_RETAINED_BYTES).then_some(reserved)
    }
}

impl Drop for RetainedBytes {
    fn drop(&mut self) {
        TOTAL_RETAINED_BYTES.fetch_sub(self.0, Relaxed);
    }
}

/// Permits one command or transaction to run scripts. The scripts of a transaction share one time limit.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRunner<'t> {
    deadline: Instant,
    /// `None` on the writer.
    caller: Option<&'t Weak<()>>,
    /// Set by [`Self::of`].
    account: Option<&'t MemoryAccount>,
}

impl<'t> ScriptRunner<'t> {
    pub fn new(time_limit: Duration) -> Self {
        const UNLIMITED: Duration = Duration::from_hours(365 * 24);
        Self { deadline: Instant::now() + time_limit.min(UNLIMITED), caller: None, account: None }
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
        let mut interpreter = IDLE.take().map_or_else(Interpreter::new, |(idle, _)| Ok(idle))?;
        let memory = self.account.map(MemoryAccount::new_charge);
        watchdog::start(&interpreter.lua, self.deadline, self.caller.cloned(), memory);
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
