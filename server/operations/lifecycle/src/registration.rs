//! Registration of writers, on the leader. A *writer* is a node that may encrypt with a key.
//!
//! A node registers before it encrypts anything with a key. Requests are idempotent, so the same process may repeat its
//! request. If the registry rejects a node, that node does not start.

use elastickv_consensus::{ProposalAnswer, ProposeError};
use elastickv_fsm::{Command, CommandAnswer, EncryptionWriter, Rejection, WriterRegistryRow};
use elastickv_sys::failpoint;
use elastickv_types::{FullNodeId, KeyId, LoadToken, LocalEpoch, LogIndex};

use crate::operations::{MAX_ATTEMPTS, Operations};
use crate::ports::{CapabilityRequest, ClusterView};

/// A key that a node wants to use for encryption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestedRegistration {
    pub key: KeyId,
    pub epoch: LocalEpoch,
    pub token: LoadToken,
}

/// The index of the last entry that changed the registry, or `None` if the node was registered already.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegistrationOutcome {
    pub at: Option<LogIndex>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RegisterError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("{0} is not a member")]
    NotAMember(FullNodeId),
    #[error("{node} did not report its keys: {reason}")]
    NoAnswer { node: FullNodeId, reason: String },
    #[error("{node} is not a writer under key {key}")]
    NotAWriter { node: FullNodeId, key: KeyId },
    #[error("{node} is at local epoch {found} under key {key}, not at {given}")]
    OtherEpoch { node: FullNodeId, key: KeyId, found: LocalEpoch, given: LocalEpoch },
}

impl Operations {
    /// Registers a node as a writer of several keys. Retired keys are skipped, because they encrypt nothing anymore.
    pub async fn register(
        &self,
        node: FullNodeId,
        rows: &[RequestedRegistration],
    ) -> Result<RegistrationOutcome, RegisterError> {
        let view = self.cluster_view().await?;
        let mut last = None;
        for row in rows {
            if view.control.keys.get(row.key).is_some_and(|key| key.state.is_retired()) {
                continue;
            }
            let writer = EncryptionWriter { node, epoch: row.epoch, token: row.token };
            match self.register_writer(&view, WriterRegistryRow { key: row.key, writer }).await? {
                // The retirement was committed after the view was read.
                Err(Rejection::KeyStateWrong { found, .. }) if found.is_retired() => {}
                result => last = result?.or(last),
            }
        }
        Ok(RegistrationOutcome { at: last })
    }

    /// Registers a member at an operator's request. The leader asks the member for its epoch and its token.
    pub async fn register_manually(
        &self,
        node: FullNodeId,
        key: KeyId,
        given: Option<LocalEpoch>,
    ) -> Result<(LocalEpoch, RegistrationOutcome), RegisterError> {
        let view = self.cluster_view().await?;
        let registration = self.check_registration(&view, node, key, given).await?;
        let at = self.register_writer(&view, registration).await??;
        Ok((registration.writer.epoch, RegistrationOutcome { at }))
    }

    /// Returns what [`Self::register_manually`] would register.
    pub async fn check_registration(
        &self,
        view: &ClusterView,
        node: FullNodeId,
        key: KeyId,
        given: Option<LocalEpoch>,
    ) -> Result<WriterRegistryRow, RegisterError> {
        let member = view.membership.members.get(&node).ok_or(RegisterError::NotAMember(node))?;
        let response = self.parts.members.ask(member, &CapabilityRequest::default()).await;
        let facts = response.map_err(|no_answer| RegisterError::NoAnswer { node, reason: no_answer.0 })?;
        if facts.name.full_id() != node || facts.store != member.store_id {
            let reason = "another node answered".to_owned();
            return Err(RegisterError::NoAnswer { node, reason });
        }
        let epoch = facts.key(key).map(|held| held.epoch);
        let (epoch, token) = epoch.zip(facts.load).ok_or(RegisterError::NotAWriter { node, key })?;
        if let Some(given) = given.filter(|given| *given != epoch) {
            return Err(RegisterError::OtherEpoch { node, key, found: epoch, given });
        }
        let registration = WriterRegistryRow { key, writer: EncryptionWriter { node, epoch, token } };
        view.control.writers.check(&registration)?;
        Ok(registration)
    }

    /// Registers one writer. Returns the index of the new log entry, or `None` if the writer was already registered.
    pub(crate) async fn register_writer(
        &self,
        view: &ClusterView,
        registration: WriterRegistryRow,
    ) -> Result<Result<Option<LogIndex>, Rejection>, ProposeError> {
        if view.control.keys.get(registration.key).is_some() {
            match view.control.writers.check(&registration) {
                Ok(true) => {}
                unchanged => return Ok(unchanged.map(|_| None)),
            }
        }
        for _ in 0..MAX_ATTEMPTS {
            // This is idempotent: a second entry for the same writer changes nothing.
            failpoint!(RowDue);
            let proposed = self.parts.cluster.propose(Command::RegisterWriter(registration)).await;
            failpoint!(RowAnswered);
            match proposed {
                Ok(ProposalAnswer { id, result: CommandAnswer::Registered(registered) }) => {
                    return Ok(registered.map(|registered| registered.changed.then_some(id.index)));
                }
                Ok(_) => {}
                Err(ProposeError::OutcomeUnknown) => drop(self.cluster_view().await?),
                Err(error) => return Err(error),
            }
        }
        Err(ProposeError::OutcomeUnknown)
    }
}
