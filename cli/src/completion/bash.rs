//! Completion for bash.
//!
//! Bash splits words at colons and equals signs, so `a:1` arrives as three words. This module joins the words again.
//! When bash completes `a:1`, it replaces only the text after the colon. So the module prints only that part of each
//! candidate.
//!
//! Bash cannot show descriptions. So if bash is about to list several candidates, this module appends a description to
//! each candidate. This is safe: bash inserts only the common prefix of the listed candidates.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

use clap_complete::engine::{CompletionCandidate, complete};
use clap_complete::env::EnvCompleter;

/// Calls the program with `-- INDEX WORD...`.
const SCRIPT: &str = r#"_elastickv_admin() {
    local IFS=$'\n'
    COMPREPLY=($(VAR=bash COMP_TYPE="$COMP_TYPE" "COMPLETER" -- "$COMP_CWORD" "${COMP_WORDS[@]}" 2>/dev/null))
    if [[ ${COMPREPLY-} == *[=/:] ]]; then
        compopt -o nospace 2>/dev/null
    fi
}
complete -o nosort -F _elastickv_admin BIN 2>/dev/null || complete -F _elastickv_admin BIN"#;

/// The values of `COMP_TYPE` with which bash lists the candidates instead of inserting one. These are the ASCII codes
/// of `?`, `!` and `@`.
const LISTING_COMP_TYPES: [&str; 3] = ["63", "33", "64"];
const GLOB_CHARACTERS: [char; 4] = ['*', '?', '[', '\\'];

pub struct BashCompletion;

impl EnvCompleter for BashCompletion {
    fn name(&self) -> &'static str {
        "bash"
    }

    fn is(&self, name: &str) -> bool {
        name == self.name()
    }

    fn write_registration(
        &self,
        var: &str,
        _name: &str,
        bin: &str,
        completer: &str,
        buf: &mut dyn io::Write,
    ) -> io::Result<()> {
        let script = SCRIPT.replace("COMPLETER", completer).replace("VAR", var).replace("BIN", bin);
        writeln!(buf, "{script}")
    }

    fn write_complete(
        &self,
        command: &mut clap::Command,
        words: Vec<OsString>,
        dir: Option<&Path>,
        buf: &mut dyn io::Write,
    ) -> io::Result<()> {
        let Some(line) = TypedLine::of(&words) else { return Ok(()) };
        let mut candidates = complete(command, line.words, line.cursor, dir)?;
        // Bash shows one plain list. So options appear only after a dash, or if nothing else can follow.
        let is_option =
            |candidate: &CompletionCandidate| candidate.get_value().to_string_lossy().starts_with('-');
        if !candidates.iter().all(is_option) {
            candidates.retain(|candidate| !is_option(candidate));
        }
        let lists = std::env::var("COMP_TYPE").is_ok_and(|kind| LISTING_COMP_TYPES.contains(&kind.as_str()));
        let explains = lists && candidates.len() > 1;
        let value = |candidate: &CompletionCandidate| {
            candidate.get_value().to_string_lossy().get(line.kept..).unwrap_or_default().to_owned()
        };
        let widest = candidates.iter().map(|candidate| value(candidate).len()).max().unwrap_or_default();
        for candidate in &candidates {
            let value = value(candidate);
            match explanation(candidate).filter(|_| explains) {
                Some(text) => writeln!(buf, "{value:widest$}  ({text})")?,
                None => writeln!(buf, "{value}")?,
            }
        }
        Ok(())
    }
}

/// Returns the description of a value. Commands and options get no description, because `--help` explains them.
fn explanation(candidate: &CompletionCandidate) -> Option<String> {
    let is_value = candidate.get_id().is_none();
    let text = candidate.get_help()?.to_string();
    let text = text.lines().next().unwrap_or_default();
    (is_value && !text.is_empty() && !text.contains(GLOB_CHARACTERS)).then(|| text.to_owned())
}

/// A command line as the user sees it.
#[derive(Debug, PartialEq, Eq)]
pub struct TypedLine {
    pub words: Vec<OsString>,
    /// The index of the word at the cursor.
    cursor: usize,
    /// The number of bytes at the start of the current word that bash does not replace.
    kept: usize,
}

impl TypedLine {
    /// Returns `None` if `given` does not have the form `INDEX WORD...`.
    pub fn of(given: &[OsString]) -> Option<Self> {
        let (index, pieces) = given.split_first()?;
        let index: usize = index.to_str()?.parse().ok()?;
        let mut line = Self { words: Vec::new(), cursor: 0, kept: 0 };
        let mut follows_break = false;
        for (position, piece) in pieces.iter().enumerate() {
            let breaks = is_break(piece);
            match line.words.last_mut() {
                Some(word) if breaks || follows_break => word.push(piece),
                _ => line.words.push(piece.clone()),
            }
            follows_break = breaks;
            if position == index {
                line.cursor = line.words.len() - 1;
                let whole = line.words.last().map_or(0, |word| word.len());
                line.kept = whole - if breaks { 0 } else { piece.len() };
            }
        }
        // The cursor is after the last word.
        if index >= pieces.len() {
            line.words.push(OsString::new());
            line.cursor = line.words.len() - 1;
        }
        Some(line)
    }
}

fn is_break(piece: &OsStr) -> bool {
    !piece.is_empty() && piece.as_encoded_bytes().iter().all(|byte| matches!(byte, b':' | b'='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(index: &str, pieces: &[&str]) -> (Vec<String>, usize, usize) {
        let given: Vec<OsString> =
            std::iter::once(index).chain(pieces.iter().copied()).map(OsString::from).collect();
        let line = TypedLine::of(&given).unwrap();
        let words = line.words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        (words, line.cursor, line.kept)
    }

    #[test]
    fn joins_words_that_bash_has_split() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let pieces = ["admin", "--endpoint", "=", "a", ":", "1", "kv", ""];
        assert_eq!(line("7", &pieces), (words("admin --endpoint=a:1 kv "), 3, 0));
        let pieces = ["admin", "--endpoint", "a", ":", "1", "kv", "g"];
        assert_eq!(line("6", &pieces), (words("admin --endpoint a:1 kv g"), 4, 0));
    }

    #[test]
    fn replaces_only_the_last_part_of_a_split_word() {
        let pieces = ["admin", "wait", "--for", "=", "mem"];
        assert_eq!(line("4", &pieces).2, "--for=".len());
        assert_eq!(line("3", &pieces[..4]).2, "--for=".len());
    }

    #[test]
    fn descriptions_are_shown_only_for_values_and_contain_no_shell_pattern() {
        let candidate = |help: &str| CompletionCandidate::new("7").help(Some(help.to_owned().into()));
        assert_eq!(explanation(&candidate("storage, retiring")).as_deref(), Some("storage, retiring"));
        assert_eq!(explanation(&candidate("storage\nmore")).as_deref(), Some("storage"));
        assert_eq!(explanation(&candidate("at [::1]:50051")), None);
        assert_eq!(explanation(&CompletionCandidate::new("7")), None);
        assert_eq!(explanation(&candidate("a command").id(Some("command::kv".to_owned()))), None);
    }

    #[test]
    fn rejects_arguments_of_other_shells() {
        assert_eq!(TypedLine::of(&[]), None);
        assert_eq!(TypedLine::of(&["elastickv-admin".into(), "kv".into()]), None);
    }
}
