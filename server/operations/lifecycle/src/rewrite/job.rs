//! The leader's part of a rewrite job. The leader ends the job once every member has rewritten its rows.

use elastickv_consensus::ProposeError;
use elastickv_fsm::{
    ActorName, ChangeResult, Command, CommandAnswer, CommandOrigin, JobChange, JobCommand, JobPhase,
    ReasonText,
};
use elastickv_types::{KeyId, OperationId, Purpose};

use crate::member_report::{MemberReport, ReplicaReport};
use crate::operations::{MAX_ATTEMPTS, OperationRequestError, Operations};
use crate::ports::{CapabilityRequest, ClusterView};

impl Operations {
    /// The state of the cluster and the current reports of all members.
    pub async fn ask_all_members(&self) -> Result<(ClusterView, Vec<MemberReport>), ProposeError> {
        let view = self.cluster_view().await?;
        let reports = self.ask_members(&view).await;
        Ok((view, reports))
    }

    /// Starts or changes a job. The call is idempotent, so it can be repeated after a lost response.
    pub async fn change_job(
        &self,
        job: OperationId,
        (actor, reason): (ActorName, ReasonText),
        change: JobChange,
    ) -> Result<ChangeResult, OperationRequestError> {
        for _ in 0..MAX_ATTEMPTS {
            let at = self.now();
            let origin = CommandOrigin { operation: job, actor: actor.clone(), reason: reason.clone(), at };
            let command = Command::Job(JobCommand { origin, change });
            match self.parts.cluster.propose(command).await.map(|answer| answer.result) {
                Ok(CommandAnswer::Done(done)) => return Ok(done?),
                // The outcome is unknown. Repeating the change is safe and reports whether it took effect.
                Ok(_) | Err(ProposeError::OutcomeUnknown) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ProposeError::OutcomeUnknown.into())
    }

    /// Ends the job once every member has done its part.
    pub(crate) async fn end_job(&self) {
        let Ok(view) = self.cluster_view().await else { return };
        let Some(job) = view.control.job.clone().filter(|job| job.phase == JobPhase::Running) else {
            return;
        };
        let Some(membership) = view.membership_id.filter(|_| !view.changing) else { return };
        let reports = self.ask_members(&view).await;
        let Some(under) = view.control.keys.active(Purpose::Storage) else { return };
        let Some(mut log_encrypted) = all_done(job.id(), under, &reports) else { return };
        let mut files_encrypted = view.control.encrypts_files() && has_only_encrypted_files(&reports);
        if view.has_placement() {
            let second = self.confirm_reports(&view, &CapabilityRequest::default(), &reports).await;
            let Some(second) = second else { return };
            let Some(confirmed) = all_done(job.id(), under, &second) else { return };
            log_encrypted &= confirmed;
            files_encrypted &= has_only_encrypted_files(&second);
        }
        let actor = ActorName::truncated("elastickv");
        let reason = ReasonText::truncated("all members have completed their part");
        let is_new = files_encrypted && view.control.files_encrypted.is_none();
        let confirmation = is_new.then_some(JobChange::ConfirmFiles { membership });
        for change in confirmation.into_iter().chain([JobChange::Finish { log_encrypted, membership, under }])
        {
            if let Err(error) = self.change_job(job.id(), (actor.clone(), reason.clone()), change).await {
                return tracing::warn!(%error, "cannot record the end of the rewrite yet");
            }
        }
    }
}

/// Every replica must have counted its files, even an empty one. After the confirmation, its other files are damage.
fn has_only_encrypted_files(reports: &[MemberReport]) -> bool {
    let is_encrypted =
        |replica: &ReplicaReport| replica.files.as_ref().is_some_and(|files| files.plaintext == 0);
    reports.iter().all(|report| report.answer.as_ref().is_ok_and(|facts| facts.replicas().all(is_encrypted)))
}

/// Returns `None` until every member has rewritten its rows with the active key. After that, this function returns
/// `Some(true)` if no log contains plaintext user entries, and `Some(false)` otherwise.
fn all_done(job: OperationId, active: KeyId, reports: &[MemberReport]) -> Option<bool> {
    reports.iter().try_fold(true, |all_encrypted, report| {
        let part = report.answer.as_ref().ok()?.rewrite.as_ref()?;
        let done = part.job == job && part.done && part.under == Some(active);
        done.then_some(all_encrypted && part.log_encrypted)
    })
}

#[cfg(test)]
mod tests {

    use elastickv_mvcc::rewrite::RowAmount;
    use elastickv_types::GroupId;

    use super::*;
    use crate::member_report::{JobPart, MemberCapabilities};
    use crate::tests::facts;

    fn job() -> OperationId {
        OperationId::from_bytes([7; 16])
    }

    fn report(part: Option<JobPart>) -> MemberReport {
        facts::report(MemberCapabilities { rewrite: part, ..facts::sample() })
    }

    fn done(under: u32) -> JobPart {
        let amount = RowAmount::default();
        JobPart {
            job: job(),
            activity: "done".to_owned(),
            done: true,
            log_encrypted: true,
            under: KeyId::from_u32(under),
            total: amount,
            finished: amount,
            undecryptable: 0,
            counted: 0,
            speed: 0,
            waiting: None,
        }
    }

    #[test]
    fn a_job_ends_when_all_members_have_rewritten_their_rows_with_the_active_key() {
        let over =
            |parts: [Option<JobPart>; 2]| all_done(job(), KeyId::from_u32(3).unwrap(), &parts.map(report));
        assert_eq!(over([Some(done(3)), Some(done(3))]), Some(true));
        let clear = JobPart { log_encrypted: false, ..done(3) };
        assert_eq!(over([Some(clear), Some(done(3))]), Some(false));
        assert_eq!(over([Some(done(3)), None]), None);
        assert_eq!(over([Some(done(3)), Some(done(1))]), None, "the key was rotated in the meantime");
        let other = JobPart { job: OperationId::from_bytes([8; 16]), ..done(3) };
        assert_eq!(over([Some(done(3)), Some(other)]), None);
    }

    #[test]
    fn a_member_is_done_when_all_its_replicas_are_done() {
        let over = |replica: JobPart| {
            let mut member = done(3);
            member.add(GroupId::CONTROL.next(), &replica);
            all_done(job(), KeyId::from_u32(3).unwrap(), &[report(Some(member))])
        };
        assert_eq!(over(done(3)), Some(true));
        assert_eq!(over(JobPart { log_encrypted: false, ..done(3) }), Some(false));
        assert_eq!((over(JobPart { done: false, ..done(3) }), over(done(1))), (None, None));
    }
}
