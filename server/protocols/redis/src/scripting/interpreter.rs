//! A Lua interpreter with its sandbox and its compiled code.

use std::collections::HashMap;
use std::fmt::Display;

use bytes::Bytes;
use mlua::{
    BorrowedBytes, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState,
};

use super::errors::{self, SANDBOX_CHUNK};
use super::libraries::FunctionInfo;
use super::shebang::{DeclaredAccess, FLAGS};
use super::stdlib::{self, LibraryState, define};
use super::watchdog::{self, Meter};
use super::{calls, convert};
use crate::args::Args;
use crate::context::{CommandTable, Context, Sha1};
use crate::error::{CommandError, Result};
use crate::reply::{REDIS_VERSION, Reply};

const MAX_MEMORY_BYTES: usize = 256 << 20;
/// This number is small, because a single instruction can be slow. For example, it may copy a large string.
const INSTRUCTIONS_PER_CHECK: u32 = 32;
/// Applies separately to compiled scripts and to loaded libraries. Each script or library uses one of the 8,000
/// references that `mlua` can hold.
const MAX_CACHED_CHUNKS: usize = 1_000;

pub struct Interpreter {
    pub lua: Lua,
    library_state: LibraryState,
    /// The function `loadstring` of the sandbox.
    compile: Function,
    /// See `redis.lua` for these two functions.
    run: Function,
    load_library: Function,
    scripts: HashMap<Sha1, Function>,
    /// The registered functions, by the hash of the library's code.
    libraries: HashMap<Sha1, Table>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CodeKind {
    /// Gets its input in the globals `KEYS` and `ARGV`.
    Script,
    /// Gets its input as parameters.
    Function,
}

/// The input of a script or a function.
pub struct ScriptCall<'a> {
    keys: &'a [Bytes],
    arguments: &'a [Bytes],
    pub is_read_only: bool,
}

impl<'a> ScriptCall<'a> {
    /// Takes all remaining arguments. The commands whose names end with `_ro` permit only reads.
    pub fn parse(args: &mut Args<'a>, key_count: i64) -> Result<Self> {
        let negative = CommandError::fixed("ERR Number of keys can't be negative");
        let too_many = CommandError::fixed("ERR Number of keys can't be greater than number of args");
        let keys = args.take(key_count.try_into().or(Err(negative))?).or(Err(too_many))?;
        Ok(Self { keys, arguments: args.rest(), is_read_only: args.name.ends_with("_ro") })
    }

    pub fn restrict(self, access: DeclaredAccess) -> Result<Self> {
        match access {
            DeclaredAccess::ReadWrite if self.is_read_only => {
                Err(CommandError::fixed("ERR Can not execute a script with write flag using *_ro command."))
            }
            DeclaredAccess::ReadOnly => Ok(Self { is_read_only: true, ..self }),
            DeclaredAccess::ReadWrite | DeclaredAccess::Undeclared => Ok(self),
        }
    }
}

impl Interpreter {
    pub fn new(commands: &'static CommandTable) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let library_state = LibraryState::default();
        let native = native_functions(&lua, commands)?;
        stdlib::register(&lua, &native, &library_state)?;
        let chunk = |code: &'static str| lua.load(code).set_name(SANDBOX_CHUNK);
        let sandbox: Table = chunk(include_str!("sandbox.lua")).call(&native)?;
        let (compile, run, load_library) = chunk(include_str!("redis.lua")).call((native, sandbox))?;
        // Unlike other hooks, a global hook also applies to coroutines.
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, |lua, _| watchdog::check(lua).map(|()| VmState::Continue))?;
        lua.set_memory_limit(MAX_MEMORY_BYTES)?;
        let (scripts, libraries) = Default::default();
        Ok(Self { lua, library_state, compile, run, load_library, scripts, libraries })
    }

    /// Compiles a script, unless it is cached.
    pub fn script(&mut self, hash: Sha1, code: &[u8]) -> Result<Function> {
        if let Some(script) = self.scripts.get(&hash) {
            return Ok(script.clone());
        }
        let script = self.compile(code, "@user_script", "ERR Error compiling script (new function)")?;
        insert_bounded(&mut self.scripts, hash, script.clone());
        Ok(script)
    }

    /// Runs the top-level code of a library, and returns the functions that it has registered.
    pub fn load_library(&mut self, hash: Sha1, code: &[u8]) -> Result<Vec<FunctionInfo>> {
        let library = self.compile(code, "@user_function", "ERR Error compiling function")?;
        let registered = match self.load_library.call(library)? {
            (true, Value::Table(registered)) => registered,
            (_, error) => {
                let text = errors::uncaught(&self.lua, error)?;
                return Err(CommandError::new(format!("ERR Error registering functions: {text}")));
            }
        };
        let mut meter = Meter::new(&self.lua);
        let functions = registered.pairs::<Value, Table>().map(|pair| function_info(&mut meter, &pair?.1));
        let mut functions = functions.collect::<mlua::Result<Vec<_>>>()?;
        functions.sort_by(|a, b| a.name.cmp(&b.name));
        insert_bounded(&mut self.libraries, hash, registered);
        Ok(functions)
    }

    /// Returns `None` if the library is not loaded, or if it has no such function.
    pub fn function(&self, library: Sha1, name: &[u8]) -> mlua::Result<Option<Function>> {
        let Some(registered) = self.libraries.get(&library) else { return Ok(None) };
        let entry: Option<Table> = registered.raw_get(self.lua.create_string(name.to_ascii_lowercase())?)?;
        entry.map(|entry| entry.raw_get("callback")).transpose()
    }

    /// Runs a script or a function. If it fails, the reply is an error that mentions `name`, and its writes are kept.
    pub fn call(
        &self,
        context: &Context<'_>,
        (kind, code): (CodeKind, Function),
        name: impl Display,
        call: &ScriptCall<'_>,
    ) -> Result<Reply> {
        let lua = &self.lua;
        let is_read_only = call.is_read_only;
        let keys = convert::string_array(lua, call.keys)?;
        let arguments = convert::string_array(lua, call.arguments)?;
        self.library_state.reset();
        let database = context.database.get();
        let protocol = context.protocol.get();
        let outcome = lua.scope(|scope| {
            let execute =
                scope.create_function(|lua, args| calls::execute(lua, context, is_read_only, args))?;
            self.run.call((execute, is_read_only, code, kind == CodeKind::Script, keys, arguments))
        });
        context.database.set(database);
        context.protocol.set(protocol);
        let (succeeded, value, is_resp3, location): (bool, Value, bool, Option<String>) = outcome?;
        if succeeded {
            return Ok(convert::to_reply(lua, &value, calls::protocol(is_resp3))?);
        }
        let location = location.map_or_default(|location| format!(", on @{location}"));
        Ok(Reply::error(format!("{} script: {name}{location}.", errors::uncaught(lua, value)?)))
    }

    fn compile(&self, code: &[u8], chunk_name: &str, error_prefix: &str) -> Result<Function> {
        let (function, problem): (Option<Function>, Option<LuaString>) =
            self.compile.call((self.lua.create_string(code)?, chunk_name))?;
        let problem = problem.map_or_default(|text| text.to_string_lossy());
        function.ok_or_else(|| CommandError::new(format!("{error_prefix}: {problem}")))
    }
}

/// The Rust functions and constants for our own Lua code. Scripts cannot reach this table.
fn native_functions(lua: &Lua, commands: &'static CommandTable) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    let version_parts = REDIS_VERSION.split('.').flat_map(str::parse::<u32>);
    native.raw_set("version", REDIS_VERSION)?;
    native.raw_set("version_number", version_parts.fold(0, |number, part| number << 8 | part))?;
    native.raw_set("flags", FLAGS)?;
    define(lua, &native, "check_limits", |lua, ()| watchdog::check(lua))?;
    define(lua, &native, "caught", errors::caught)?;
    define(lua, &native, "script_location", |lua, ()| Ok(errors::script_location(lua)))?;
    define(lua, &native, "is_allowed", move |lua, args| calls::is_allowed(lua, commands, args))?;
    define(lua, &native, "sha1hex", |_, data: BorrowedBytes| Ok(Sha1::of(&data).to_string()))?;
    Ok(native)
}

fn function_info(meter: &mut Meter<'_>, entry: &Table) -> mlua::Result<FunctionInfo> {
    let description: Option<BorrowedBytes> = entry.raw_get("description")?;
    Ok(FunctionInfo {
        name: meter.copy(&entry.raw_get::<BorrowedBytes>("name")?)?.into(),
        description: description.map(|text| meter.copy(&text)).transpose()?.map(Bytes::from),
        flags: entry.raw_get("flags")?,
    })
}

fn insert_bounded<T>(cache: &mut HashMap<Sha1, T>, hash: Sha1, value: T) {
    if cache.len() >= MAX_CACHED_CHUNKS {
        cache.clear();
    }
    cache.insert(hash, value);
}
