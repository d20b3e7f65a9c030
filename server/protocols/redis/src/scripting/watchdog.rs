//! Enforces the limits of a running script.
//!
//! The watchdog stores the reason for an abort outside of Lua. After an abort, every check fails. The sandbox runs a
//! check whenever a script catches an error, so an aborted script cannot continue.

use std::borrow::Cow;
use std::sync::Weak;

use elastickv_store::{MemoryCharge, StoreError};
use mlua::{Lua, LuaString};
use tokio::time::Instant;

use crate::error::{CommandError, Result};

pub const OUT_OF_MEMORY: CommandError =
    CommandError::Abort(Cow::Borrowed("ERR the script exceeded its memory limit; its writes were undone"));

/// The size limit for data that is built outside of the interpreter, such as a reply or a JSON text.
const MAX_OUTPUT_BYTES: usize = 64 << 20;
/// The approximate memory of a value, without its data.
const VALUE_OVERHEAD_BYTES: usize = 16;
/// The memory of a script counts against the memory budget in steps of this size.
const MEMORY_STEP_BYTES: usize = 1 << 20;
/// A step takes about as long as the processing of one byte.
const STEPS_PER_CHECK: usize = 16 << 10;

struct Watchdog {
    deadline: Instant,
    caller: Option<Weak<()>>,
    /// The growth of the interpreter since `start`, and the data of the current [`Meter`].
    memory: Option<MemoryCharge>,
    initial_bytes: usize,
    abort_reason: Option<CommandError>,
}

pub fn start(lua: &Lua, deadline: Instant, caller: Option<Weak<()>>, memory: Option<MemoryCharge>) {
    let initial_bytes = lua.used_memory();
    lua.set_app_data(Watchdog { deadline, caller, memory, initial_bytes, abort_reason: None });
}

/// Stops the watchdog. If the script was aborted, returns the reason as an error.
pub fn stop(lua: &Lua) -> Result<()> {
    lua.remove_app_data::<Watchdog>().and_then(|watchdog| watchdog.abort_reason).map_or(Ok(()), Err)
}

/// Fails if the script must end.
pub fn check(lua: &Lua) -> mlua::Result<()> {
    check_with(lua, 0)
}

/// The script also uses `outside_bytes` outside of the interpreter.
fn check_with(lua: &Lua, outside_bytes: usize) -> mlua::Result<()> {
    let reason = lua.app_data_ref::<Watchdog>().and_then(|watchdog| {
        if watchdog.abort_reason.is_some()
            || Instant::now() >= watchdog.deadline
            || watchdog.caller.as_ref().is_some_and(|caller| caller.strong_count() == 0)
        {
            return Some(CommandError::TimedOut);
        }
        let bytes = lua.used_memory().saturating_sub(watchdog.initial_bytes) + outside_bytes;
        let error = watchdog.memory.as_ref()?.resize(bytes - bytes % MEMORY_STEP_BYTES).err()?;
        Some(StoreError::from(error).into())
    });
    reason.map_or(Ok(()), |reason| Err(abort(lua, reason)))
}

/// Use this function to create strings in a loop. Lua compares a new string with all strings that have the same hash,
/// and collisions are easy to construct. So the length of a string says nothing about the time that it needs.
pub fn create_string(lua: &Lua, bytes: &[u8]) -> mlua::Result<LuaString> {
    check(lua)?;
    lua.create_string(bytes)
}

/// Returns the error that unwinds the script. Only the first reason is kept.
pub fn abort(lua: &Lua, reason: CommandError) -> mlua::Error {
    if let Some(mut watchdog) = lua.app_data_mut::<Watchdog>() {
        watchdog.abort_reason.get_or_insert(reason);
    }
    mlua::Error::runtime("the script was aborted")
}

/// Applies the limits to Rust code, which neither the interpreter's hook nor its memory limit can interrupt.
pub struct Meter<'l> {
    pub lua: &'l Lua,
    steps: usize,
    bytes: usize,
}

impl<'l> Meter<'l> {
    pub fn new(lua: &'l Lua) -> Self {
        Self { lua, steps: 0, bytes: 0 }
    }

    pub fn work(&mut self, steps: usize) -> mlua::Result<()> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps = 0;
        check_with(self.lua, self.bytes)
    }

    /// Call this before the allocation.
    pub fn allocate(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MAX_OUTPUT_BYTES { Err(abort(self.lua, OUT_OF_MEMORY)) } else { self.work(bytes + 1) }
    }

    /// Accounts for a value that has this many bytes of data.
    pub fn allocate_value(&mut self, bytes: usize) -> mlua::Result<()> {
        self.allocate(bytes + VALUE_OVERHEAD_BYTES)
    }

    pub fn copy(&mut self, bytes: &[u8]) -> mlua::Result<Vec<u8>> {
        self.allocate_value(bytes.len())?;
        Ok(bytes.to_vec())
    }
}

/// Builds a Lua string within the limits.
pub struct Output<'l> {
    pub meter: Meter<'l>,
    bytes: Vec<u8>,
}

impl<'l> Output<'l> {
    pub fn new(lua: &'l Lua) -> Self {
        Self { meter: Meter::new(lua), bytes: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn put(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.meter.allocate(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub fn put_repeated(&mut self, bytes: &[u8], count: usize) -> mlua::Result<()> {
        self.meter.allocate(bytes.len().saturating_mul(count))?;
        self.bytes.append(&mut bytes.repeat(count));
        Ok(())
    }

    pub fn finish(self) -> mlua::Result<LuaString> {
        self.meter.lua.create_string(self.bytes)
    }
}
