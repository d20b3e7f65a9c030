//! Counts all rows of all members concurrently.

use std::cell::RefCell;
use std::collections::BTreeMap;

use elastickv_proto::v1;
use futures_util::future::join_all;

use super::reports::MemberCounts;
use crate::client::{Session, Survey, SurveyedMember, TimeLimit, jobs_rpc};
use crate::progress::MemberProgressBar;

pub(crate) async fn count(session: &Session, survey: &Survey, rate: u64) -> MemberCounts {
    let counted: RefCell<BTreeMap<String, u64>> = RefCell::default();
    let show_progress = |name: &str, rows: u64| {
        counted.borrow_mut().insert(name.to_owned(), rows);
        let bar = |(name, rows): (&String, &u64)| MemberProgressBar {
            name: name.clone(),
            per_cent: None,
            text: format!("{rows} values counted"),
        };
        session.progress().show("counting all values", counted.borrow().iter().map(bar).collect());
    };
    let counts = survey.members.iter().map(|member| count_member(session, member, rate, &show_progress));
    let names = survey.members.iter().map(|member| member.entry.name.clone());
    names.zip(join_all(counts).await).collect()
}

async fn count_member(
    session: &Session,
    member: &SurveyedMember,
    rate: u64,
    show_progress: &impl Fn(&str, u64),
) -> Result<v1::Count, String> {
    let address = member.address().ok_or("it advertises no valid address")?;
    let response =
        session.ask(&address, TimeLimit::Work, &v1::VerifyRequest { rate }, jobs_rpc::verify).await;
    let mut updates = response.map_err(|failure| failure.brief())?.message;
    let mut count = None;
    // The audit log calls a request abandoned unless its stream is read to the end.
    while let Some(update) = updates.message().await.map_err(|status| status.message().to_owned())? {
        match update.count {
            Some(last) => count = Some(last),
            None => show_progress(&member.entry.name, update.counted_rows),
        }
    }
    count.ok_or_else(|| "it returned no count".to_owned())
}
