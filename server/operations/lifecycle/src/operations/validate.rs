//! Validation of the keys and writers in requests of older clients.
//!
//! An invalid request fails before anything is proposed or recorded, and the error names the invalid part. Some
//! conditions can change before the entry is applied, so the replicas check them again.

use elastickv_fsm::{ControlState, KeyState, Rejection};
use elastickv_types::{FullNodeId, LocalEpoch, Purpose};

use super::driver::Operations;
use super::keys::{DekError, DekGenerator};
use super::{SuppliedValues, SuppliedWriter};
use crate::ports::ClusterView;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SuppliedError {
    #[error(transparent)]
    Key(#[from] DekError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("{0} was named as a writer, but is not a member")]
    NotAMember(FullNodeId),
    #[error("{node} is at local epoch {found}, not at {given}")]
    OtherEpoch { node: FullNodeId, given: LocalEpoch, found: LocalEpoch },
}

impl Operations {
    /// Validates the supplied values. Temporary problems are not errors here, because the operation retries later.
    pub async fn validate_supplied(
        &self,
        view: &ClusterView,
        purpose: Option<Purpose>,
        supplied: &SuppliedValues,
    ) -> Result<(), SuppliedError> {
        supplied.writers.iter().try_for_each(|writer| check_writer(view, *writer, LocalEpoch::ZERO))?;
        if let Some(proposer) = supplied.proposer {
            let found = highest_epoch(&view.control, proposer.node);
            let given = SuppliedWriter { epoch: proposer.epoch.unwrap_or(found), node: proposer.node };
            check_writer(view, given, found)?;
        }
        // The key id must be new. The exception is a key that an unfinished rotation has installed but not activated.
        if let Some(key) = purpose.and_then(|purpose| supplied.key(purpose).id)
            && view.control.keys.get(key).is_some_and(|row| row.state != KeyState::Installed)
        {
            return Err(Rejection::KeyIdUsed { key }.into());
        }
        let Some(keks) = &self.parts.keks else { return Ok(()) };
        let generator =
            DekGenerator { view, keks: &keks.get(), random: &*self.parts.random, now: self.now() };
        match generator.check_supplied(supplied).await {
            Err(error) if !error.is_transient() => Err(error.into()),
            Err(_) | Ok(()) => Ok(()),
        }
    }
}

fn check_writer(view: &ClusterView, given: SuppliedWriter, found: LocalEpoch) -> Result<(), SuppliedError> {
    let SuppliedWriter { node, epoch } = given;
    if !view.membership.members.contains_key(&node) {
        return Err(SuppliedError::NotAMember(node));
    }
    match epoch == found {
        true => Ok(()),
        false => Err(SuppliedError::OtherEpoch { node, given: epoch, found }),
    }
}

/// The highest registered epoch of a node, over all keys.
fn highest_epoch(control: &ControlState, node: FullNodeId) -> LocalEpoch {
    let own = control.writers.iter().filter(|(_, writer)| writer.node == node);
    own.map(|(_, writer)| writer.epoch).max().unwrap_or(LocalEpoch::ZERO)
}
