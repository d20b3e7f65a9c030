//! Finds the backups that still have an erased resource (ADR 116).

use std::collections::BTreeSet;

use elastickv_repository::{Backup, BackupRow, Contents, Description, ErrorKind, Listed, Moment, Result};
use elastickv_store::restore::{RowMap, RowSource, SelectResult};
use elastickv_types::key_spaces::{RESPONSE_TAG, tag_of};
use elastickv_types::{Span, SpanSet, Timestamp, millis};
use futures_util::future::BoxFuture;

use crate::cluster_rows::{backup_error, row_map};
use crate::formats::ContainerKind;
use crate::service::Backups;
use crate::state::{BackupState, KnownBackup};
use crate::target::BackupTarget;

#[derive(derive_more::Debug)]
#[debug("WantedRows")]
pub struct WantedRows<'a> {
    /// The keys of a table differ for each table with that name, so each backup is asked for its definitions.
    pub container: Option<(ContainerKind, &'a str)>,
    pub spans: SpanSet,
    /// A backup from after this timestamp can lack the definition, but have rows in `leftovers`.
    pub requested_at: Timestamp,
    pub leftovers: &'a SpanSet,
    pub written_until: Timestamp,
    /// A backup from after this timestamp can have only copies: the DynamoDB backups of a table.
    pub removed_at: Timestamp,
}

/// A backup that has the rows, or may have them.
#[derive(Clone, Debug)]
pub struct BackupFinding {
    /// Empty if the target could not be listed.
    pub id: String,
    pub target: String,
    /// Why the backup was not searched.
    pub problem: Option<String>,
    /// When the schedule will delete the backup.
    pub expiry: Option<Timestamp>,
    /// The expiry depends on the time of the next full copy.
    pub is_estimate: bool,
}

struct FixedRows(RowMap);

impl RowSource for FixedRows {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        let mut rows = self.0.clone();
        rows.retain(|key, _| span.keys().contains(key));
        Box::pin(async { Ok(rows) })
    }
}

impl BackupState {
    fn finding(&self, target: &str, id: &str, problem: Option<String>, now: Timestamp) -> BackupFinding {
        let known = self.backups.iter().find(|known| known.id == id && known.target == target);
        let expiry = known.and_then(|known| self.expiry(known));
        let newest = known.filter(|known| expiry.is_none() && self.is_managed(known));
        let estimate = newest.zip(self.schedule.as_ref()).map(|(known, schedule)| {
            known
                .from
                .saturating_add_ms(millis(schedule.full_every))
                .max(now)
                .saturating_add_ms(millis(schedule.keep))
        });
        let is_estimate = estimate.is_some();
        BackupFinding {
            id: id.to_owned(),
            target: target.to_owned(),
            problem,
            expiry: expiry.or(estimate),
            is_estimate,
        }
    }
}

impl Backups {
    /// Searches all backups in the targets that the cluster knows.
    pub async fn search(&self, wanted: &WantedRows<'_>) -> Result<Vec<BackupFinding>> {
        let state = self.state()?;
        let now = self.now();
        let known = Vec::from_iter(state.backups.iter().chain(&state.unfinished));
        let is_reachable = |backup: &&&KnownBackup| backup.header_checksum.is_some();
        let mut findings = Vec::new();
        for backup in known.iter().filter(|backup| !is_reachable(backup) && backup.from <= wanted.removed_at)
        {
            let problem = "it is in a directory that the nodes cannot read".to_owned();
            findings.push(state.finding(&backup.target, &backup.id, Some(problem), now));
        }
        let targets = known.iter().filter(is_reachable).map(|backup| &backup.target);
        for url in BTreeSet::from_iter(targets.chain(state.settings().map(|schedule| &schedule.target))) {
            match self.search_target(url, &known, wanted).await {
                Ok(found) => {
                    findings
                        .extend(found.into_iter().map(|(id, problem)| state.finding(url, &id, problem, now)));
                }
                Err(error) => findings.push(state.finding(url, "", Some(error.to_string()), now)),
            }
        }
        Ok(findings)
    }

    /// Returns the ids, each with the reason why that backup was not searched.
    async fn search_target(
        &self,
        url: &str,
        known: &[&KnownBackup],
        wanted: &WantedRows<'_>,
    ) -> Result<Vec<(String, Option<String>)>> {
        let repository = self.repository(&BackupTarget::Shared(url.to_owned()))?;
        let mut found = Vec::new();
        let listing = repository.list().await?;
        // An empty mount point looks like an empty target.
        for backup in known.iter().filter(|backup| backup.target == url && !backup.check.is_deleted) {
            if listing.iter().all(|listed| listed.id != backup.id) {
                found.push((backup.id.clone(), Some("the target does not list it".to_owned())));
            }
        }
        for Listed { id, description, .. } in listing {
            let search = async |description: Description| {
                let may_have_copies = matches!(wanted.container, Some((ContainerKind::Table, _)));
                let is_searched = may_have_copies && description.summary().is_some();
                if description.header.from > wanted.removed_at && !is_searched {
                    return Ok(false);
                }
                if description.summary().is_none() {
                    return Err(ErrorKind::BackupIncomplete.with("it is unfinished"));
                }
                let backup = Backup::open(repository.clone(), description, self.kek().as_ref()).await?;
                self.has_rows(&backup, wanted).await
            };
            let has_rows = match description {
                Ok(description) => search(description).await,
                Err(error) => Err(error),
            };
            match has_rows {
                Ok(false) => {}
                Ok(true) => found.push((id, None)),
                Err(error) => found.push((id, Some(error.to_string()))),
            }
        }
        Ok(found)
    }

    async fn has_rows(&self, backup: &Backup, wanted: &WantedRows<'_>) -> Result<bool> {
        let contents = backup.contents(Moment::Newest).await?;
        let mut spans = wanted.spans.clone();
        if let Some((kind, name)) = wanted.container {
            spans = spans.union(&self.keys_in_backup(backup, &contents, kind, name).await?);
        }
        if backup.description().header.from > wanted.requested_at {
            spans = spans.union(wanted.leftovers);
        }
        // A stored response can belong to any resource.
        let is_wanted = |row: &BackupRow| {
            row.value.is_some()
                && row.commit_ts <= wanted.written_until
                && spans.contains(&row.key)
                && tag_of(&row.key) != Some(RESPONSE_TAG)
        };
        for extent in contents.extents(&spans) {
            if backup.read_rows(&extent).await?.iter().any(is_wanted) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The keys in all versions of the definitions with this name.
    async fn keys_in_backup(
        &self,
        backup: &Backup,
        contents: &Contents,
        kind: ContainerKind,
        name: &str,
    ) -> Result<SpanSet> {
        let mut spans = SpanSet::default();
        for extent in contents.extents(&Span::with_prefix(kind.directory()).into()) {
            for row in backup.read_rows(&extent).await? {
                let version = FixedRows(row_map([row]));
                let names =
                    self.parts.formats.names_with_copies(&version, kind).await.map_err(backup_error)?;
                for (_, keys) in names.iter().filter(|(found, _)| found == name) {
                    spans = spans.union(keys);
                }
            }
        }
        Ok(spans)
    }
}
