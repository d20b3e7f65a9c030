//! The audit log records refused calls, privileged calls and destructive changes, in one format for all protocols.

use std::net::SocketAddr;

use super::authenticator::Authenticator;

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

impl AuditLine<'_> {
    /// Without a rate limit, any client could fill the disk. Each actor has its own limit, so it cannot hide the
    /// lines of other actors.
    pub fn write_refusal(self, authenticator: &dyn Authenticator) {
        if authenticator.may_log(self.actor, "refused calls") {
            self.write();
        }
    }

    /// For a call that needs only the role `write`. Each call has its own rate limit, so a client cannot hide one call
    /// behind many others.
    pub fn write_change(self, authenticator: &dyn Authenticator) {
        if authenticator.may_log(self.actor, self.call) {
            self.write();
        }
    }

    /// Has no rate limit. Use it only if the caller has a privileged role.
    pub fn write(self) {
        let Self { actor, address, call, subject, request_id, result, reason } = self;
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        let subject = (!subject.is_empty()).then_some(subject);
        let reason = (!reason.is_empty()).then_some(reason);
        tracing::info!(target: AUDIT_TARGET, actor, address, call, subject, request_id, result, reason, "audit");
    }
}
