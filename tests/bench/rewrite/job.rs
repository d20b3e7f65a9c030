//! Create the data for a rewrite job, control the job, and watch its progress.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::client::Channel;
use elastickv_tests::client::Client;
use elastickv_tests::wait::{self, TIMEOUT};
use v1::jobs_client::JobsClient;

use crate::elastickv;
use crate::load::VALUE_BYTES;

/// The server's CPU time includes these polls. With an interval of 20 ms, they added 6 %.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REWRITE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Write `mib` MiB as fast as possible, with 1 KiB per row.
pub async fn fill(client: &Client, mib: u64) -> Result<()> {
    let rows = (mib << 20) / VALUE_BYTES as u64;
    elastickv::fill(client, rows, VALUE_BYTES, |row| format!("old/{row:012}").into()).await
}

#[derive(Clone, Debug)]
pub struct RewriteJobClient(JobsClient<Channel>);

/// The phases of a member's work, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RewritePhase {
    Counting,
    Rows,
    /// All rows are encrypted, and the member erases the previous data.
    Erasing,
    Done,
}

impl RewritePhase {
    fn of(part: &v1::JobPart) -> Self {
        match part.activity.as_str() {
            _ if part.done => RewritePhase::Done,
            "rows" | "locks" => RewritePhase::Rows,
            "erasing the store" | "erasing the log" | "erasing leftovers" => RewritePhase::Erasing,
            _ => RewritePhase::Counting,
        }
    }
}

impl RewriteJobClient {
    pub fn of(client: &Client) -> Self {
        Self(JobsClient::new(client.channel()))
    }

    /// Start a rewrite with a rate in bytes per second, or zero for no limit.
    pub async fn start(&self, rate: u64) -> Result<()> {
        let request = v1::StartRewriteRequest { rate, reason: "measured".to_owned(), ..Default::default() };
        self.0.clone().start_rewrite(request).await.context("cannot start the rewrite")?;
        Ok(())
    }

    pub async fn change(&self, change: v1::change_job_request::Change) -> Result<()> {
        let job_id = self.get().await?.job_id;
        let request = v1::ChangeJobRequest { job_id, change: Some(change), ..Default::default() };
        self.0.clone().change(request).await?;
        Ok(())
    }

    async fn get(&self) -> Result<v1::Job> {
        self.0.clone().get(v1::GetJobRequest {}).await?.into_inner().job.context("no rewrite job")
    }

    /// The progress of each member. Waits for members that do not report a status yet.
    pub async fn parts(&self) -> Result<Vec<v1::JobPart>> {
        wait::until("all members to report a status", TIMEOUT, || async {
            let parts = self.get().await?.members.into_iter().map(|member| member.part);
            parts.collect::<Option<_>>().context("a member reports no status")
        })
        .await
    }

    /// Poll the cluster's only member until it is done, and call `on_progress` after each poll. Then wait until the
    /// cluster has recorded the end of the job.
    pub async fn follow(
        &self,
        mut on_progress: impl FnMut(RewritePhase, &v1::JobPart) -> Result<()>,
    ) -> Result<()> {
        let deadline = Instant::now() + REWRITE_TIMEOUT;
        loop {
            let parts = self.parts().await?;
            let part = parts.first().context("no members")?;
            let phase = RewritePhase::of(part);
            on_progress(phase, part)?;
            if phase == RewritePhase::Done && self.get().await?.state() == v1::JobState::Finished {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "timeout in phase {phase:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Count all rows of the node.
    pub async fn verify(&self) -> Result<u64> {
        let mut counting = self.0.clone().verify(v1::VerifyRequest { rate: 0 }).await?.into_inner();
        let mut counted = 0;
        while let Some(progress) = counting.message().await? {
            counted = counted.max(progress.counted_rows);
            // The stream may stay open after the last count.
            if progress.count.is_some() {
                break;
            }
        }
        Ok(counted)
    }
}
