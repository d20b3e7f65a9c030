//! Errors and warnings.
//!
//! A command fails with a [`CliError`], which has an error code and a detailed message. For each code, the catalogue
//! has two default texts: the state of the data, and a hint. An error can override both texts.

mod catalogue;
mod catalogue_entry;
mod exit;
mod reason;

pub use catalogue::Code;
pub use catalogue_entry::CatalogueEntry;
pub use exit::ExitStatus;

/// Something that prevents the operation, usually a member.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, schemars::JsonSchema)]
pub struct Blocker {
    pub member: String,
    pub reason: String,
}

impl Blocker {
    pub fn new(member: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { member: member.into(), reason: reason.into() }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CliError {
    code: Code,
    message: String,
    state: Option<String>,
    hint: Option<String>,
    blocking: Vec<Blocker>,
    cause: Option<Code>,
}

impl CliError {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), state: None, hint: None, blocking: Vec::new(), cause: None }
    }

    /// Puts a place or a step before the message.
    pub fn at(mut self, place: impl std::fmt::Display) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// Appends to the message.
    pub fn with_detail(mut self, detail: &str) -> Self {
        self.message = format!("{}; {detail}", self.message);
        self
    }

    /// Replaces the catalogue's text about the state of the data.
    pub fn state(mut self, state: impl Into<String>) -> Self {
        self.state = Some(state.into());
        self
    }

    /// Replaces the catalogue's hint. `{cli}` is a placeholder for the program name and its connection options.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Replaces a placeholder in the hint, such as `NAME`, with its value.
    pub fn fill(self, placeholder: &str, value: impl std::fmt::Display) -> Self {
        let hint = self.hint_text("{cli}").replace(&format!(" {placeholder}"), &format!(" {value}"));
        self.hint(hint)
    }

    /// Sets the code of the underlying cause. The printed error then tells the user to run `explain` for the cause.
    pub fn caused_by(mut self, cause: Code) -> Self {
        self.cause = Some(cause);
        self
    }

    pub fn blocked_by(mut self, blocking: Vec<Blocker>) -> Self {
        self.blocking = blocking;
        self
    }

    pub fn code(&self) -> Code {
        self.code
    }

    pub fn exit(&self) -> ExitStatus {
        self.code.exit()
    }

    pub fn code_to_explain(&self) -> Code {
        self.cause.unwrap_or(self.code)
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    pub fn state_text(&self) -> &str {
        self.state.as_deref().unwrap_or(self.code.entry().state)
    }

    /// The hint, with `{cli}` replaced by the argument `cli`.
    pub fn hint_text(&self, cli: &str) -> String {
        self.hint.as_deref().unwrap_or(self.code.entry().hint).replace("{cli}", cli)
    }

    pub fn blocking(&self) -> &[Blocker] {
        &self.blocking
    }
}

/// A problem that did not make the command fail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Warning {
    pub code: Code,
    pub message: String,
    /// What the warning is about, such as a member. `None` means the whole cluster.
    pub subject: Option<String>,
}

impl Warning {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), subject: None }
    }

    pub fn about(mut self, subject: impl Into<String>) -> Self {
        self.subject = Some(subject.into());
        self
    }
}
