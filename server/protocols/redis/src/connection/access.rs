//! The identity of a client. Its credentials are checked again for each request, so a revocation takes effect at once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{
    AccessError, Action, AuditedCall, CallEffect, ConnectionSlot, Credentials, Identity, Permissions,
    Resource, ResourceKind, Role, Subject,
};
use elastickv_store::{Store, StoreError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::clients::{Client, user_name};
use crate::context::Command;
use crate::error::{CommandError, Result};
use crate::grants;

/// How long a connection may stay open without authentication.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The connection is closed after this many consecutive failures.
const MAX_FAILED_LOGINS: u32 = 10;
const MAX_ERROR_CODE_BYTES: usize = 16;

pub const NO_AUTH: CommandError = CommandError::fixed("NOAUTH Authentication required.");

#[derive(Debug)]
pub struct Access {
    store: Store,
    client: Arc<Client>,
    credentials: Credentials,
    /// The result of the last successful check.
    identity: Identity,
    /// The permissions with which the last request or subscription began.
    used_permissions: Permissions,
    slot: ConnectionSlot,
    /// While this is set, `identity` is reused for the commands of one request.
    is_checked: bool,
    /// Set while the client is not authenticated.
    pub deadline: Option<Instant>,
    failed_logins: u32,
    changes: Option<watch::Receiver<()>>,
}

impl Access {
    pub fn new(store: Store, client: Arc<Client>) -> Self {
        let mut access = Self {
            changes: store.access().changes(),
            store,
            client,
            credentials: Credentials::default(),
            identity: Identity::default(),
            used_permissions: Permissions::default(),
            slot: ConnectionSlot::default(),
            is_checked: false,
            deadline: None,
            failed_logins: 0,
        };
        access.reset();
        access
    }

    /// Returns to the identity of the client certificate, if there is one.
    pub fn reset(&mut self) {
        self.credentials = Credentials { certificate: self.client.origin.certificate.clone(), token: None };
        self.is_checked = false;
        user_name(None).clone_into(&mut self.client.labels.lock().user);
        // If this check fails, the authentication timeout starts.
        drop(self.check(&[], "connect"));
    }

    pub fn is_authenticated(&self) -> bool {
        self.deadline.is_none()
    }

    /// Makes the next command check the credentials again.
    pub fn expire_identity(&mut self) {
        self.is_checked = false;
    }

    /// Waits until the access file or the users change. This method is cancel safe.
    pub async fn changed(&mut self) {
        match &mut self.changes {
            Some(changes) if changes.has_changed().is_ok() => drop(changes.changed().await),
            _ => std::future::pending().await,
        }
    }

    /// Call this before a data command is sent. Returns `None` if the command is not audited.
    pub(crate) async fn begin_audit(
        &self,
        command: &Command,
        database: u8,
        words: &[Bytes],
    ) -> Result<Option<AuditedCall>, StoreError> {
        self.note_marked_keys(command, database, words);
        match command.audit_subject(database, words) {
            Some(subject) => self.announce(command.name, &subject).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns when the command has its entry in the journal.
    pub(crate) async fn announce(&self, command: &str, subject: &str) -> Result<AuditedCall, StoreError> {
        let mut audit = self.new_audit(command, subject);
        let effect =
            if subject.starts_with("redis/") { CallEffect::DestroysData } else { CallEffect::Changes };
        match self.store.journal().announce(&mut audit, effect).await {
            Ok(()) => Ok(audit),
            Err(refusal) => {
                audit.failed("NotRecorded");
                Err(refusal)
            }
        }
    }

    fn note_marked_keys(&self, command: &Command, database: u8, words: &[Bytes]) {
        let Some(marks) = self.store.access().marks() else { return };
        let action = if command.may_write() { Action::Write } else { Action::Read };
        // Scripts and the patterns of `SORT` can read keys that the command does not name.
        if command.runs_code() || command.name.starts_with("sort") {
            return marks.note(&self.identity, action, Resource::all(ResourceKind::Redis(None)));
        }
        for key in command.keys.select(words).unwrap_or_default() {
            marks.note(&self.identity, action, grants::key(database, key));
        }
    }

    /// Logs the commands that committed scripts have run.
    pub fn audit_scripts(&self, commands: &[(String, String)]) {
        for (name, subject) in commands {
            self.new_audit(name, subject).succeeded();
        }
    }

    fn new_audit(&self, command: &str, resources: &str) -> AuditedCall {
        let subject = resources.split(' ').map(Subject::resource).fold(Subject::default(), Subject::and);
        self.store.access().begin_audit(&self.identity, self.client.origin.address, command, "", subject)
    }

    pub fn audit_refusal(&self, command: &str) {
        self.store.access().audit_refusal(&self.identity, self.client.origin.address, command);
    }

    pub fn permissions(&self) -> &Permissions {
        self.identity.permissions()
    }

    /// The permissions for a request or subscription that begins now.
    pub fn use_permissions(&mut self) -> Permissions {
        self.used_permissions = self.permissions().clone();
        self.used_permissions.clone()
    }

    /// Whether a grant was revoked after the last request or subscription began.
    pub fn has_lost_grant(&self) -> bool {
        !self.permissions().includes(&self.used_permissions)
    }

    /// Counts a command. If the user has reached its rate limit, returns how long the command must wait.
    pub fn rate_limit_pause(&self) -> Option<Duration> {
        self.identity.admit_request().err().map(|(pause, _)| pause)
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.is_checked && self.identity.has(role)
    }

    pub fn authorize(&mut self, command: &Command) -> Result<()> {
        command.required_roles().map_or(Ok(()), |roles| self.check(roles, command.name))
    }

    pub fn check(&mut self, roles: &[Role], call: &str) -> Result<()> {
        // `AccessControl` always checks privileged calls, because it writes them to the audit log.
        if self.is_checked && roles.iter().all(|role| !role.is_privileged() && self.has_role(*role)) {
            return Ok(());
        }
        let Credentials { certificate, token } = &self.credentials;
        let is_anonymous =
            certificate.is_none() && token.is_none() && self.store.access().requires_authentication();
        match (!is_anonymous).then(|| self.ask_store(&self.credentials, roles, call)) {
            Some(Ok(identity)) => self.accept(identity),
            Some(Err(AccessError::Denied(reason))) if !roles.is_empty() => Err(CommandError::new(format!(
                "NOPERM User {} has no permissions to run the '{call}' command: {reason}",
                self.client.labels.lock().user
            ))),
            _ => {
                self.is_checked = false;
                self.deadline.get_or_insert_with(|| Instant::now() + AUTHENTICATION_TIMEOUT);
                Err(NO_AUTH)
            }
        }
    }

    /// Returns whether the token is valid for the user. The user `default` matches any token. After a failure, the
    /// client keeps its identity.
    pub fn log_in(&mut self, user: &[u8], token: &[u8]) -> Result<bool> {
        let credentials =
            Credentials { certificate: None, token: Some(String::from_utf8_lossy(token).into_owned()) };
        let is_user =
            |identity: &Identity| user == b"default" || user == user_name(Some(identity)).as_bytes();
        let Some(identity) = self.ask_store(&credentials, &[], "auth").ok().filter(is_user) else {
            self.failed_logins += 1;
            if self.failed_logins >= MAX_FAILED_LOGINS {
                self.client.kill();
            }
            return Ok(false);
        };
        self.failed_logins = 0;
        self.accept(identity)?;
        self.credentials = credentials;
        Ok(true)
    }

    fn ask_store(
        &self,
        credentials: &Credentials,
        roles: &[Role],
        call: &str,
    ) -> Result<Identity, AccessError> {
        self.store.access().authorize(credentials, roles, call, self.client.origin.address)
    }

    fn accept(&mut self, identity: Identity) -> Result<()> {
        if let Err(limit) = self.slot.claim(&identity) {
            self.deadline.get_or_insert_with(|| Instant::now() + AUTHENTICATION_TIMEOUT);
            self.is_checked = false;
            return Err(CommandError::new(format!("ERR max number of clients reached: {limit}")));
        }
        self.store.access().note_login(&self.slot, &identity, self.client.origin.address, "redis");
        if identity.permissions() != self.permissions() {
            self.client.mailbox.set_permissions(identity.permissions().clone());
        }
        user_name(Some(&identity)).clone_into(&mut self.client.labels.lock().user);
        (self.identity, self.is_checked, self.deadline) = (identity, true, None);
        Ok(())
    }
}

pub fn finish_audit(audit: AuditedCall, encoded_reply: &[u8]) {
    match encoded_reply.strip_prefix(b"-") {
        Some(error) => {
            let code = error.iter().take_while(|byte| byte.is_ascii_uppercase()).take(MAX_ERROR_CODE_BYTES);
            audit.failed(&String::from_iter(code.copied().map(char::from)));
        }
        None => audit.succeeded(),
    }
}
