//! A script reveals its flushes only while it runs, but the journal needs their entries first (ADR 121).
//!
//! The leader undoes such a run, and names the commands. This node announces them, and sends the script again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use elastickv_store::{CallKind, StoreError};

use super::session::Session;
use crate::executor::{Outcome, Request, RequestKind, Response};
use crate::reply::Reply;

/// A script can choose other databases in each run.
const MAX_RUNS: usize = 3;

impl Session {
    /// Executes a request whose scripts may write.
    pub(crate) async fn run_scripts(
        &mut self,
        mut request: Request,
        kind: CallKind,
    ) -> Result<Response, StoreError> {
        if !self.store().journal().is_enabled() {
            return self.service.call_leader(request, kind).await;
        }
        let mut audits = BTreeMap::new();
        let mut runs = 0;
        let mut response = loop {
            request.announced = Some(audits.keys().cloned().collect());
            let response = self.service.call_leader(request.clone(), kind).await?;
            runs += 1;
            if response.outcome != Outcome::NeedsEntries {
                break response;
            } else if runs == MAX_RUNS {
                break request
                    .single_reply(&Reply::error("ERR the script flushes other databases in each run"));
            }
            for command in response.audited {
                if let Entry::Vacant(place) = audits.entry(command) {
                    let (name, subject): &(String, String) = place.key();
                    let audit = self.access.announce(name, subject).await?;
                    place.insert(audit);
                }
            }
            // The entries are only for the first step.
            if request.kind == RequestKind::Pipeline {
                request.commands.truncate(1);
            }
            request.number = self.new_request(request.kind).number;
        };
        let executed = std::mem::take(&mut response.audited);
        for (command, audit) in audits {
            if executed.contains(&command) { audit.succeeded() } else { audit.failed("NotExecuted") }
        }
        Ok(response)
    }
}
