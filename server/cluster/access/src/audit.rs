//! The audit log records refused calls, privileged calls and destructive changes, in one format for all protocols.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::authenticator::Authenticator;
use crate::backlog::OpenEntry;
use crate::record::{CallRecord, CallerRank, Subject};

/// The log target of audit lines. They are written at any log level.
pub const AUDIT_TARGET: &str = "audit";

/// One line of the audit log. It never contains the content of a call.
#[derive(Clone, Copy, Default, Debug)]
pub struct AuditLine<'a> {
    pub actor: &'a str,
    pub address: Option<SocketAddr>,
    pub call: &'a str,
    /// What the call is about, such as a member or a user. May be empty.
    pub subject: &'a str,
    pub request_id: &'a str,
    pub result: &'a str,
    /// The reason that the caller has given, or empty.
    pub reason: &'a str,
}

/// Finds [`crate::Identity::name`] in the text of an identity. All strangers have the empty name, and so share one limit.
fn name_in(actor: &str) -> &str {
    let (first_word, login) = actor.split_once(' ').unwrap_or((actor, ""));
    match first_word.split_once(':') {
        Some(("role", _)) => login.strip_circumfix('(', ')').unwrap_or(login),
        Some((_, name)) => name,
        None => "",
    }
}

impl AuditLine<'_> {
    /// Without a rate limit, any client could fill the disk. Each actor has its own limit, so it cannot hide the
    /// lines of other actors.
    /// The journal gets a summary.
    pub fn write_refusal(self, authenticator: &dyn Authenticator) {
        if let Some(backlog) = authenticator.backlog() {
            let user = name_in(self.actor).to_owned();
            let call = CallRecord { user, ..CallRecord::of_stranger(self.actor, self.address, self.call) };
            backlog.summarize(call, self.result);
        }
        if authenticator.may_log(self.actor, "refused calls") {
            self.write();
        }
    }

    /// For a call that has destroyed nothing. Each call has its own rate limit, so a client cannot hide one call behind
    /// many others.
    pub fn write_limited(self, authenticator: &dyn Authenticator) {
        if authenticator.may_log(self.actor, self.call) {
            self.write();
        }
    }

    /// Has no rate limit. Use it for privileged callers, and for audited calls that may have had an effect.
    pub fn write(self) {
        let Self { actor, address, call, subject, request_id, result, reason } = self;
        let address = address.map_or_default(|address| address.to_string());
        let subject = (!subject.is_empty()).then_some(subject);
        let reason = (!reason.is_empty()).then_some(reason);
        tracing::info!(target: AUDIT_TARGET, actor, address, call, subject, request_id, result, reason, "audit");
    }
}

/// A running call that gets exactly one line, after its outcome. If this value is dropped earlier, for example because
/// the client has left, the line says that the outcome is unknown.
///
/// The journal summarizes the call, unless `Journal::announce` in `store` has given it an entry.
#[derive(Debug)]
#[must_use]
pub struct AuditedCall {
    pub(crate) authenticator: Arc<dyn Authenticator>,
    pub(crate) address: Option<SocketAddr>,
    /// It has no subject yet.
    pub(crate) call: CallRecord,
    pub(crate) subject: Subject,
    pub rank: CallerRank,
    pub entry: Option<OpenEntry>,
    pub(crate) is_logged: bool,
}

impl AuditedCall {
    pub fn extend_subject(&mut self, more: impl Into<Subject>) {
        self.subject = std::mem::take(&mut self.subject).and(more);
    }

    pub fn record(&self) -> CallRecord {
        self.call.clone().about(&self.subject)
    }

    pub fn succeeded(mut self) {
        self.end("Ok").write();
    }

    /// The call certainly had no effect. `error` is its code in the protocol.
    pub fn failed(mut self, error: &str) {
        let authenticator = self.authenticator.clone();
        self.end(error).write_limited(&*authenticator);
    }

    /// In the protocols of AWS, only the status 500 leaves the outcome open.
    pub fn ended_with_status(self, status: u16, error: &str) {
        match status {
            ..400 => self.succeeded(),
            500 => drop(self),
            _ => self.failed(error),
        }
    }

    /// Tells the journal the result, and returns the line for the log.
    fn end<'a>(&'a mut self, result: &'a str) -> AuditLine<'a> {
        self.is_logged = true;
        if let Some(mut entry) = self.entry.take() {
            entry.call = self.record();
            entry.finish(result);
        } else if let Some(backlog) = self.authenticator.backlog() {
            backlog.summarize(self.record(), result);
        }
        let CallRecord { actor, call, request_id, .. } = &self.call;
        let subject = self.subject.logged();
        AuditLine { actor, address: self.address, call, subject, request_id, result, reason: "" }
    }
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        if !self.is_logged {
            self.end("OutcomeUnknown").write();
        }
    }
}
