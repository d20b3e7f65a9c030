//! Reads the secrets to which the file refers, and creates those of new users.
//!
//! A new secret is on disk before the cluster gets it. So an interrupted command loses none.

use std::path::{Path, PathBuf};

use elastickv_sys::private_files;
use elastickv_sys::random::SystemRandom;

use crate::error::{CliError, Code};
use crate::local_files;
use crate::runner::file_error;
use crate::settings_file::{KeyPath, SecretSource, SourceText};

const MAX_FILE_BYTES: u64 = 4096;

/// Its name is the key in the file, and the extension in the directory.
#[derive(Clone, Copy, Debug, derive_more::Display)]
#[display(rename_all = "kebab-case")]
pub(super) enum SecretKind {
    Token,
    AccessKeyId,
    SecretAccessKey,
}

pub(super) struct Secrets<'a> {
    source: &'a SourceText,
    dir: Option<&'a Path>,
    unwritten: Vec<(PathBuf, String)>,
    /// For the plan: the user, and which file gets or has one of its secrets.
    pub notes: Vec<(KeyPath, String)>,
}

impl SecretKind {
    /// These have the same form as the secrets of `user add`.
    fn generate(self) -> String {
        let random = |length| {
            let mut bytes = vec![0; length];
            SystemRandom::shared().fill(&mut bytes);
            hex::encode(bytes)
        };
        match self {
            Self::Token => format!("ekv_{}", random(24)),
            Self::AccessKeyId => format!("EK{}", random(9).to_uppercase()),
            Self::SecretAccessKey => random(20),
        }
    }
}

/// An empty text would mean that the user keeps its secret.
fn trimmed(text: &str, place: impl std::fmt::Display) -> Result<String, CliError> {
    match text.trim() {
        "" => Err(CliError::new(Code::BadSecret, format!("{place} is empty"))),
        secret => Ok(secret.to_owned()),
    }
}

fn read_file(path: &Path) -> Result<String, CliError> {
    let bytes = local_files::read_at_most(path, MAX_FILE_BYTES).map_err(|error| {
        CliError::new(Code::BadSecret, format!("{}: {error}", path.display()))
            .hint("create the file, or correct its path, which starts at the directory of the settings file")
    })?;
    trimmed(&String::from_utf8_lossy(&bytes), path.display())
}

/// The name of a missing variable is not shown, because it may be a misplaced secret.
fn read_variable(name: &str) -> Result<String, CliError> {
    let text = std::env::var(name).map_err(|_| {
        CliError::new(Code::BadSecret, "its variable is not set").hint("export it, and run this again")
    })?;
    trimmed(&text, format!("the variable {name}"))
}

impl<'a> Secrets<'a> {
    pub fn new(source: &'a SourceText, dir: Option<&'a Path>) -> Self {
        Self { source, dir, unwritten: Vec::new(), notes: Vec::new() }
    }

    pub fn has_directory(&self) -> bool {
        self.dir.is_some()
    }

    /// Returns an empty text if the file refers to no secret, and the user needs no new one.
    pub fn get(
        &mut self,
        user: &str,
        kind: SecretKind,
        given: Option<&SecretSource>,
        needs_new: bool,
    ) -> Result<String, CliError> {
        let entry = KeyPath::of("users").join(user);
        let secret = match given {
            Some(SecretSource::File(path)) => read_file(&self.source.resolve(path)),
            Some(SecretSource::Variable(name)) => read_variable(name),
            None if needs_new => self.in_directory(&entry, user, kind),
            None => Ok(String::new()),
        };
        secret.map_err(|error| self.source.locate(&entry.join(kind), error))
    }

    fn in_directory(&mut self, entry: &KeyPath, user: &str, kind: SecretKind) -> Result<String, CliError> {
        let dir = self.dir.ok_or_else(|| {
            CliError::new(Code::BadSecret, "the user needs this secret, but the file names no source for it")
                .hint(format!("add --secrets-dir DIR to get new secrets, or write `{kind}: env:NAME` or `{kind}: file:PATH`"))
        })?;
        let path = dir.join(format!("{user}.{kind}"));
        if local_files::exists(&path) {
            self.notes.push((entry.clone(), format!("{kind}: from the existing file {}", path.display())));
            return read_file(&path);
        }
        private_files::check_writable_directory(dir).map_err(file_error(dir.display()))?;
        self.notes.push((entry.clone(), format!("{kind}: new, in {}", path.display())));
        let secret = kind.generate();
        self.unwritten.push((path, secret.clone()));
        Ok(secret)
    }

    /// Call this only after the servers have accepted the names of the users.
    pub fn write_new(&self) -> Result<(), CliError> {
        let Some(dir) = self.dir.filter(|_| !self.unwritten.is_empty()) else { return Ok(()) };
        local_files::create_private_directory(dir).map_err(file_error(dir.display()))?;
        for (path, secret) in &self.unwritten {
            if local_files::exists(path) {
                return Err(CliError::new(
                    Code::SettingsChanged,
                    format!("another command has written {}", path.display()),
                ));
            }
            local_files::replace(path, format!("{secret}\n").as_bytes())
                .map_err(file_error(path.display()))?;
        }
        Ok(())
    }
}
