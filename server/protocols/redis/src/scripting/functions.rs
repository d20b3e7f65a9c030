//! `FCALL` and `FUNCTION`.

use std::time::Duration;

use bytes::Bytes;

use super::engine::ScriptRunner;
use super::interpreter::{CodeKind, Interpreter, ScriptCall};
use super::is_flush_mode;
use super::libraries::{self, DAMAGED_LIBRARY, FunctionInfo, Library};
use super::shebang::{self, DeclaredAccess};
use crate::args::Args;
use crate::commands::dump;
use crate::context::{Context, Sha1};
use crate::error::{CommandError, Result, quote};
use crate::glob;
use crate::reply::Reply;

/// The time limit for the top-level code of a library.
const LOAD_TIME: Duration = Duration::from_millis(500);

/// What happens to the existing libraries when libraries are added.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RestorePolicy {
    Append,
    Replace,
    Flush,
}

pub fn call(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let name = args.bytes()?;
    let row = libraries::function(context, name)?.ok_or(CommandError::fixed("ERR Function not found"))?;
    let key_count = args.integer().or(Err(CommandError::fixed("ERR Bad number of keys provided")))?;
    let call = ScriptCall::parse(args, key_count)?.restrict(DeclaredAccess::new(row.is_read_only))?;
    let hash = row.source_hash()?;
    ScriptRunner::for_call(context, &call)?.run(|interpreter| {
        let function = match interpreter.function(hash, name)? {
            Some(function) => function,
            None => {
                let library = libraries::library(context, &row.library_name)?.ok_or(DAMAGED_LIBRARY)?;
                evaluate(interpreter, &library.source)?;
                interpreter.function(hash, name)?.ok_or(DAMAGED_LIBRARY)?
            }
        };
        interpreter.call(context, (CodeKind::Function, function), String::from_utf8_lossy(name), &call)
    })
}

pub fn load(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut policy = RestorePolicy::Append;
    while args.len() > 1 {
        if !args.keyword("replace") {
            return Err(CommandError::new(format!("ERR Unknown option given: {}", quote(args.bytes()?))));
        }
        policy = RestorePolicy::Replace;
    }
    let library = compile(context, args.bytes()?)?;
    if libraries::delete(context, &library.name)? && policy == RestorePolicy::Append {
        return Err(CommandError::new(format!("ERR Library '{}' already exists", quote(&library.name))));
    }
    libraries::insert(context, &library)?;
    Ok(library.name.into())
}

pub fn delete(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    libraries::delete(context, args.bytes()?)?
        .then_some(Reply::OK)
        .ok_or(CommandError::fixed("ERR Library not found"))
}

pub fn flush(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    if args.len() > 1 {
        return Err(too_many_arguments("flush"));
    }
    if !is_flush_mode(args) {
        return Err(CommandError::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    libraries::delete_all(context).map(|()| Reply::OK)
}

pub fn list(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut with_code = false;
    let mut pattern = None;
    while let Some(word) = args.peek() {
        if !with_code && args.keyword("withcode") {
            with_code = true;
        } else if pattern.is_none() && args.keyword("libraryname") {
            let given =
                args.optional().ok_or(CommandError::fixed("ERR library name argument was not given"))?;
            pattern = Some(given.to_ascii_lowercase());
        } else {
            return Err(CommandError::new(format!("ERR Unknown argument {}", quote(word))));
        }
    }
    let mut libraries = libraries::all(context)?;
    if let Some(pattern) = pattern {
        libraries = glob::Matcher::new(pattern.into())?
            .filter(libraries, |library| library.name.to_ascii_lowercase())?;
    }
    Ok(Reply::array(libraries.into_iter().map(|library| describe_library(library, with_code))))
}

fn describe_library(Library { name, source, functions }: Library, with_code: bool) -> Reply {
    let functions = Reply::array(functions.into_iter().map(describe_function));
    let fields = [("library_name", name.into()), ("engine", "LUA".into()), ("functions", functions)];
    Reply::map(fields.into_iter().chain(with_code.then(|| ("library_code", source.into()))))
}

fn describe_function(FunctionInfo { name, description, flags }: FunctionInfo) -> Reply {
    let flags = Reply::Set(flags.into_iter().map(Reply::status).collect());
    Reply::map([("name", name.into()), ("description", description.into()), ("flags", flags)])
}

/// Never reports a running script, because no script makes the server busy.
pub fn stats(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let libraries = libraries::all(context)?;
    let functions: usize = libraries.iter().map(|library| library.functions.len()).sum();
    let counts = Reply::map([("libraries_count", libraries.len()), ("functions_count", functions)]);
    Ok(Reply::map([("running_script", Reply::Null), ("engines", Reply::map([("LUA", counts)]))]))
}

pub fn dump(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let sources: Vec<_> = libraries::all(context)?.into_iter().map(|library| library.source).collect();
    Ok(dump::encode_libraries(&sources).into())
}

pub fn restore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    use RestorePolicy::{Append, Flush, Replace};
    if args.len() > 2 {
        return Err(too_many_arguments("restore"));
    }
    let payload = args.bytes()?;
    let policy = args.one_of(&[("append", Append), ("replace", Replace), ("flush", Flush)]).unwrap_or(Append);
    let invalid_policy = "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
    args.end().or(Err(CommandError::fixed(invalid_policy)))?;
    let sources = dump::decode_libraries(payload)?;
    let restored = sources.iter().map(|source| compile(context, source)).collect::<Result<Vec<_>>>()?;
    if policy == Flush {
        libraries::delete_all(context)?;
    }
    let exists = |name: &[u8]| CommandError::new(format!("ERR Library {} already exists", quote(name)));
    // All old libraries are deleted first, because a function may have moved to another library.
    for Library { name, .. } in &restored {
        if libraries::delete(context, name)? && policy == Append {
            return Err(exists(name));
        }
    }
    for library in &restored {
        if libraries::library(context, &library.name)?.is_some() {
            return Err(exists(&library.name));
        }
        libraries::insert(context, library)?;
    }
    Ok(Reply::OK)
}

fn compile(context: &Context<'_>, source: &Bytes) -> Result<Library> {
    let runner = ScriptRunner::of(context)?;
    let shortened = runner.shortened(LOAD_TIME);
    match shortened.unwrap_or(runner).run(|interpreter| evaluate(interpreter, source)) {
        Err(CommandError::TimedOut) if shortened.is_some() => {
            Err(CommandError::fixed("ERR FUNCTION LOAD timeout"))
        }
        Ok(library) if library.functions.is_empty() => {
            Err(CommandError::fixed("ERR No functions registered"))
        }
        result => result.and_then(|library| {
            context.storage.charge(prost::Message::encoded_len(&library))?;
            Ok(library)
        }),
    }
}

fn evaluate(interpreter: &mut Interpreter, source: &Bytes) -> Result<Library> {
    let (name, code) = shebang::parse_library(source)?;
    let functions = interpreter.load_library(Sha1::of(source), code)?;
    Ok(Library { name: source.slice_ref(name), source: source.clone(), functions })
}

fn too_many_arguments(subcommand: &str) -> CommandError {
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP."
    ))
}
