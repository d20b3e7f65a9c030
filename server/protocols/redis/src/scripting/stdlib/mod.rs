//! The library functions of scripts that are written in Rust.

mod bit;
mod cjson;
mod cmsgpack;
mod patterns;
mod random;
mod strings;
mod structs;

use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, FromLuaMulti, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};
use tokio::time::Instant;

use super::errors::with_location;
use super::watchdog::Meter;

/// The maximum number of results of one function. The size of the Lua stack sets this limit.
const MAX_RESULTS: usize = 8_000;

/// The state that a script can change through library functions.
#[derive(Default)]
pub struct LibraryState {
    json: Rc<Cell<cjson::CjsonSettings>>,
    random: Rc<random::Generator>,
}

impl LibraryState {
    /// Must be called before each script.
    pub fn reset(&self) {
        self.json.take();
        self.random.seed(elastickv_sys::random::fast_u64() as u32);
    }
}

/// Adds all functions and modules to `native`. `sandbox.lua` gives them their public names.
pub fn register(lua: &Lua, native: &Table, state: &LibraryState) -> Result<()> {
    native.raw_set("bit", bit::module(lua)?)?;
    native.raw_set("cjson", cjson::module(lua, &state.json)?)?;
    native.raw_set("cmsgpack", cmsgpack::module(lua)?)?;
    native.raw_set("struct", structs::module(lua)?)?;
    let origin = Instant::now();
    define(lua, native, "clock", move |_, ()| Ok(origin.elapsed().as_secs_f64()))?;
    random::register(lua, native, &state.random)?;
    strings::register(lua, native)
}

pub fn define<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    module: &Table,
    name: &str,
    function: impl Fn(&Lua, A) -> Result<R> + 'static,
) -> Result<()> {
    let function = move |lua: &Lua, args| function(lua, args).map_err(|error| with_location(lua, error));
    module.raw_set(name, lua.create_function(function)?)
}

fn bad_argument(position: usize, function: &str, problem: impl Display) -> Error {
    Error::runtime(format!("bad argument #{position} to '{function}' ({problem})"))
}

fn push_result(results: &mut MultiValue, value: Value) -> Result<()> {
    results.push_back(value);
    if results.len() > MAX_RESULTS { Err(Error::runtime("too many results")) } else { Ok(()) }
}

/// The number of entries and the highest key, if all keys of the table are positive integers.
fn array_shape(meter: &mut Meter<'_>, table: &Table) -> Result<Option<(usize, usize)>> {
    let mut count = 0;
    let mut highest = 0;
    for pair in table.pairs::<Value, Value>() {
        meter.work(16)?;
        let Some(index) = pair?.0.as_usize().filter(|index| *index > 0) else { return Ok(None) };
        (count, highest) = (count + 1, highest.max(index));
    }
    Ok(Some((count, highest)))
}
