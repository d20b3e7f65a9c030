//! Parses the first line of a script or a function library, such as `#!lua name=jobs`.

use crate::error::{CommandError, Result, quote};

pub const NO_WRITES: &str = "no-writes";
/// The flags of scripts and functions. Only [`NO_WRITES`] has an effect.
pub const FLAGS: [&str; 5] = [NO_WRITES, "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// What a script or function declares about its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeclaredAccess {
    Undeclared,
    ReadOnly,
    ReadWrite,
}

impl DeclaredAccess {
    pub fn new(is_read_only: bool) -> Self {
        if is_read_only { Self::ReadOnly } else { Self::ReadWrite }
    }
}

/// Returns the declaration of a script, and its Lua code.
pub fn parse_script(script: &[u8]) -> Result<(DeclaredAccess, &[u8])> {
    let Some(script) = script.strip_prefix(b"#!") else { return Ok((DeclaredAccess::Undeclared, script)) };
    let (engine, options, code) = split(script).ok_or(CommandError::fixed("ERR Invalid script shebang"))?;
    if engine != b"lua" {
        return Err(CommandError::new(format!(
            "ERR Unexpected engine in script shebang: #!{}",
            quote(engine)
        )));
    }
    let mut is_read_only = false;
    for option in options {
        let unknown = || CommandError::new(format!("ERR Unknown lua shebang option: {}", quote(option)));
        let flags = option.strip_prefix(b"flags=").ok_or_else(unknown)?;
        for flag in flags.split(|byte| *byte == b',').filter(|flag| !flag.is_empty()) {
            if !FLAGS.iter().any(|known| known.as_bytes() == flag) {
                return Err(CommandError::new(format!(
                    "ERR Unexpected flag in script shebang: {}",
                    quote(flag)
                )));
            }
            is_read_only |= flag == NO_WRITES.as_bytes();
        }
    }
    Ok((DeclaredAccess::new(is_read_only), code))
}

/// Returns the name of a library, and its Lua code.
pub fn parse_library(library: &[u8]) -> Result<(&[u8], &[u8])> {
    let library = library.strip_prefix(b"#!").ok_or(CommandError::fixed("ERR Missing library metadata"))?;
    let (engine, options, code) =
        split(library).ok_or(CommandError::fixed("ERR Invalid library metadata"))?;
    let mut name = None;
    for option in options {
        let invalid = || CommandError::new(format!("ERR Invalid metadata value given: {}", quote(option)));
        let parts =
            option.split_at_checked("name=".len()).filter(|(key, _)| key.eq_ignore_ascii_case(b"name="));
        if name.replace(unquote(parts.ok_or_else(invalid)?.1)).is_some() {
            return Err(CommandError::fixed(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or(CommandError::fixed("ERR Library name was not given"))?;
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err(CommandError::fixed(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one \
             character long",
        ));
    }
    match engine.eq_ignore_ascii_case(b"lua") {
        true => Ok((name, code)),
        false => Err(CommandError::new(format!("ERR Engine '{}' not found", quote(engine)))),
    }
}

/// Returns the engine, the options and the code. The code starts with the line break, so its line numbers stay right.
fn split(text: &[u8]) -> Option<(&[u8], impl Iterator<Item = &[u8]>, &[u8])> {
    let (line, code) = text.split_at(text.iter().position(|byte| *byte == b'\n')?);
    let mut words = line.split(u8::is_ascii_whitespace);
    Some((words.next()?, words.filter(|word| !word.is_empty()), code))
}

fn unquote(word: &[u8]) -> &[u8] {
    match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_declare_their_access() {
        let access = |script: &str| parse_script(script.as_bytes()).ok().map(|(access, _)| access);
        assert_eq!(access("return 1"), Some(DeclaredAccess::Undeclared));
        assert_eq!(access("#!lua flags=\nreturn 1"), Some(DeclaredAccess::ReadWrite));
        assert_eq!(access("#!lua flags=allow-oom,no-writes\r\nreturn 1"), Some(DeclaredAccess::ReadOnly));
        assert_eq!((access("#!lua"), access("#!js\n"), access("#!lua flags=fast\n")), (None, None, None));
    }

    #[test]
    fn libraries_need_one_valid_name() {
        assert_eq!(parse_library(b"#!LUA name=\"jobs\" \ncode").unwrap(), (&b"jobs"[..], &b"\ncode"[..]));
        for library in ["code", "#!lua\n", "#!lua name=a name=b\n", "#!lua name=a-b\n", "#! name=a\n"] {
            assert!(parse_library(library.as_bytes()).is_err(), "{library}");
        }
    }
}
