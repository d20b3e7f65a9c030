//! Turns what an operator asks for into keys and rows.
//!
//! The rows of Redis, DynamoDB, SQS and S3 contain hashes of names, which depend on a secret of the cluster. These rows
//! are usable only with the secret of their backup. A partial restore may replace the cluster's own secret only
//! while the cluster has no such rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use elastickv_access::{Issuer, SharingRules, User};
use elastickv_mvcc::Selection;
use elastickv_repository::{Backup, ErrorKind, Moment, Result};
use elastickv_store::restore::{
    Rename, RestoreContext, RestoreSelection, RowMap, RowSource, SelectError, SelectResult,
};
use elastickv_store::{JournalKeys, NameHasher, Row, record};
use elastickv_types::key_spaces::{
    JOURNALS, NAME_SECRET, REDIS_CODE, REDIS_KEYS, RESERVED_PREFIX, SHARING_RULES, USERS,
};
use elastickv_types::{Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use super::source::RestoreSource;
use crate::cluster_rows::{ClusterRows, backup_error, row_map, source_error};
use crate::formats::ContainerKind;
use crate::service::Backups;

const MAX_EFFECTS: usize = 500;
const MAX_NAMED_USERS: usize = 50;

/// The debug output omits keys and names.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
pub enum RestoreScope {
    All,
    /// Every row as it was, with the users, the access settings and the streams. This is for drills.
    Verbatim,
    /// The gRPC keys with a prefix.
    #[debug("Prefix")]
    Prefix {
        prefix: Bytes,
        new_prefix: Option<Bytes>,
    },
    RedisDatabases(Vec<u8>),
    RedisCopy {
        database: u8,
        new_database: u8,
    },
    #[debug("{kind:?}")]
    Container {
        kind: ContainerKind,
        name: String,
        new_name: Option<String>,
    },
    /// The keys that wait for a backup after a recovery. The plan finds them. The backup is newer than the cluster, so
    /// its rows are restored as they are.
    #[debug("LostRanges")]
    LostRanges(SpanSet),
}

impl RestoreScope {
    pub(super) fn is_partial(&self) -> bool {
        !matches!(self, Self::All | Self::Verbatim | Self::LostRanges(_))
    }
}

pub(super) struct SelectedRows {
    pub selection: RestoreSelection,
    /// Whether members may have loaded another secret for the hashes of names.
    pub replaces_secret: bool,
}

fn redis_prefix(database: u8) -> Bytes {
    [REDIS_KEYS, &[database]].concat().into()
}

/// The keys that may depend on the secret for names.
fn hashed_key_spaces() -> SpanSet {
    let others = [NAME_SECRET, REDIS_CODE, USERS].into_iter().map(Span::with_prefix).collect();
    SpanSet::from(Span::with_prefix(RESERVED_PREFIX)).without(&others)
}

fn select_prefix(prefix: &Bytes, new_prefix: Option<&Bytes>) -> Result<RestoreSelection> {
    let reserved = SpanSet::from(Span::with_prefix(RESERVED_PREFIX));
    let copied = SpanSet::from(Span::with_prefix(prefix)).without(&reserved);
    if copied.is_empty() || new_prefix.is_some_and(|new| reserved.overlaps(Span::with_prefix(new).keys())) {
        return Err(
            ErrorKind::RestoreRefused.with("the prefix includes keys that are reserved for other protocols")
        );
    }
    Ok(match new_prefix.cloned() {
        Some(to) => RestoreSelection {
            copied,
            ..RestoreSelection::renaming(vec![Rename { from: prefix.clone(), to }])
        },
        None => RestoreSelection::in_place(copied),
    })
}

pub(super) fn user_rows() -> Span {
    Span { start: USERS.into(), end: JOURNALS.into() }
}

fn user_name(row: &Row) -> Option<String> {
    record::decode::<User>(&row.value).ok().map(|user| user.name)
}

fn issuer_name(row: &Row) -> Option<String> {
    record::decode::<Issuer>(&row.value).ok().map(|issuer| issuer.name)
}

fn report_users(selection: &mut RestoreSelection, what: &str, names: &BTreeSet<String>) {
    let shown = Vec::from_iter(names.iter().take(MAX_NAMED_USERS).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_NAMED_USERS) {
        _ if names.is_empty() => {}
        0 => selection.effects.insert(0, format!("{what}: {shown}")),
        more => selection.effects.insert(0, format!("{what}: {shown} and {more} more")),
    }
}

impl Backups {
    /// `began` is the id of the restore. The selection depends on the rows that the cluster has at `at`.
    pub(super) async fn select(
        &self,
        scope: &RestoreScope,
        source: &RestoreSource,
        began: Timestamp,
        at: Timestamp,
    ) -> Result<SelectedRows> {
        let mut selected = match scope {
            RestoreScope::Prefix { prefix, new_prefix } => SelectedRows {
                selection: select_prefix(prefix, new_prefix.as_ref())?,
                replaces_secret: false,
            },
            RestoreScope::LostRanges(spans) => {
                SelectedRows { selection: RestoreSelection::in_place(spans.clone()), replaces_secret: false }
            }
            _ => {
                let cluster =
                    ClusterRows { backups: self, selection: Selection::Values { at, unexpired_at: began } };
                self.select_with_names(scope, source, &cluster, began).await.map_err(backup_error)?
            }
        };
        let RestoreSelection { replaced, rows, effects, .. } = &mut selected.selection;
        *replaced = replaced.union(&rows.keys().map(|key| Span::of_key(key)).collect());
        if effects.len() > MAX_EFFECTS {
            let more = effects.drain(MAX_EFFECTS..).count();
            effects.push(format!("and {more} more changes of definitions"));
        }
        Ok(selected)
    }

    async fn select_with_names(
        &self,
        scope: &RestoreScope,
        source: &RestoreSource,
        current: &ClusterRows<'_>,
        began: Timestamp,
    ) -> SelectResult<SelectedRows> {
        let cluster: &dyn RowSource = current;
        let backup: &dyn RowSource = source;
        let theirs = backup.value(NAME_SECRET).await?;
        let ours = cluster.value(NAME_SECRET).await?;
        let new_secret = theirs.filter(|theirs| Some(theirs) != ours.as_ref());
        let replaces_secret = new_secret.is_some() && ours.is_some();
        let must_be_empty =
            if replaces_secret && scope.is_partial() { hashed_key_spaces() } else { SpanSet::default() };
        if current.has_rows(&must_be_empty).await.map_err(source_error)? {
            let text = "the backup is from an unrelated cluster, so only all of its data or a prefix can be restored";
            return Err(source_error(ErrorKind::BackupOfAnother.with(text)));
        }
        // Without any secret, there are no hashed names, and any hasher finds nothing.
        let hasher = NameHasher::new(&new_secret.clone().or(ours).unwrap_or_default());
        let context =
            RestoreContext { backup, cluster, hasher, seed: source.cache.plan, now_ms: began.unix_ms() };
        let mut selection = match scope {
            RestoreScope::RedisDatabases(all) => RestoreSelection::in_place(
                all.iter().map(|database| Span::with_prefix(&redis_prefix(*database))).collect(),
            ),
            RestoreScope::RedisCopy { database, new_database } => RestoreSelection::renaming(vec![Rename {
                from: redis_prefix(*database),
                to: redis_prefix(*new_database),
            }]),
            RestoreScope::Container { kind, name, new_name } => {
                self.parts.formats.select(&context, *kind, name, new_name.as_deref()).await?
            }
            RestoreScope::All => {
                let mut selection = self.parts.formats.select_all(&context).await?;
                self.select_users(&context, source, &mut selection).await?;
                self.select_journals(&context, &mut selection).await?;
                selection
            }
            _ => {
                self.parts.formats.check_unlocked(cluster).await?;
                RestoreSelection::in_place(SpanSet::all().without(&Span::with_prefix(JOURNALS).into()))
            }
        };
        // The restore blocks these keys, so no client writes a row with the old secret.
        selection.replaced = selection.replaced.union(&must_be_empty);
        selection.leave_alone(&Span::of_key(NAME_SECRET).into());
        if let Some(secret) = new_secret {
            selection.put(NAME_SECRET.into(), secret);
        }
        Ok(SelectedRows { selection, replaces_secret })
    }

    /// A restore never changes a journal. It only adds those of other clusters, so that they outlive their cluster.
    async fn select_journals(
        &self,
        context: &RestoreContext<'_>,
        selection: &mut RestoreSelection,
    ) -> SelectResult<()> {
        selection.leave_alone(&Span::with_prefix(JOURNALS).into());
        let own = self.cluster_id().map_err(source_error)?;
        let existing = context.cluster.read(JournalKeys::heads()).await?;
        let heads = context.backup.read(JournalKeys::heads()).await?;
        let missing = heads.keys().filter(|key| !existing.contains_key(*key));
        for journal in missing.filter_map(|key| JournalKeys::of_head(key)).filter(|journal| journal.0 != own)
        {
            selection.copied = selection.copied.union(&journal.all());
            selection.replaced = selection.replaced.union(&journal.all());
            selection.effects.push(format!("the journal of cluster {} is added", journal.0));
        }
        Ok(())
    }

    /// A restore must neither lock the operator out, nor bring back a user that was removed. So it never changes an
    /// existing user, and adds each user of another cluster only once.
    async fn select_users(
        &self,
        context: &RestoreContext<'_>,
        source: &RestoreSource,
        selection: &mut RestoreSelection,
    ) -> SelectResult<()> {
        let span = user_rows();
        selection.leave_alone(&span.clone().into());
        let current = context.cluster.read(span.clone()).await?;
        let existing = BTreeSet::from_iter(current.values().filter_map(user_name));
        let mut restored = context.backup.read(span.clone()).await?;
        let rules = restored.remove(SHARING_RULES);
        let trusted = BTreeSet::from_iter(current.values().filter_map(issuer_name));
        let untrusted = restored.values().filter_map(issuer_name).filter(|name| !trusted.contains(name));
        report_users(selection, "issuers of the backup that are not restored", &untrusted.collect());
        let mut omitted = BTreeSet::from_iter(restored.values().filter_map(user_name));
        omitted.retain(|name| !existing.contains(name));
        let differing =
            current.iter().filter(|(key, row)| restored.get(*key).is_none_or(|old| old.value != row.value));
        let differing = differing.filter_map(|(_, row)| user_name(row)).collect();
        report_users(
            selection,
            "users that stay as they are, although the backup lacks them or differs",
            &differing,
        );

        let origin = source.backup.description().header.cluster_id;
        let earlier = self.state().map_err(source_error)?.restored_from.get(&origin).map(|at| at.unix_ms());
        let is_new =
            |row: &Row| record::decode(&row.value).is_ok_and(|user: User| Some(user.created_ms) > earlier);
        restored.retain(|_, row| is_new(row));
        let quotas = rules.filter(|_| !current.contains_key(SHARING_RULES)).and_then(without_public_data);
        if self.cluster_id() != Ok(origin) && (!restored.is_empty() || quotas.is_some()) {
            match self.later_users(source).await {
                Ok(Some(mut later)) => {
                    later.retain(|key, _| restored.contains_key(key));
                    restored = later;
                }
                Ok(None) => {}
                Err(error) if error.is_transient() => return Err(SelectError::Source(error.into())),
                Err(error) => selection.effects.insert(0, format!("users that were removed later may return, because the newest backup is unusable: {error}")),
            }
            restored.retain(|_, row| user_name(row).is_some_and(|name| omitted.remove(&name)));
            report_users(
                selection,
                "users that are added",
                &restored.values().filter_map(user_name).collect(),
            );
            if let Some(quotas) = quotas {
                selection.put(SHARING_RULES.into(), quotas);
                selection
                    .effects
                    .push("the quotas and the journal's settings of the backup are set".to_owned());
            }
            // No user may change meanwhile.
            selection.replaced.insert(&span);
            selection.rows.extend(restored.into_iter().chain(current).map(|(key, row)| (key, Some(row))));
            selection.put(USERS.into(), Bytes::new());
        }
        report_users(
            selection,
            "users of the backup that are not restored, because they may have been removed since",
            &omitted,
        );
        Ok(())
    }

    /// The users at the newest time in the target. `None` if that is the time of the restore.
    async fn later_users(&self, source: &RestoreSource) -> Result<Option<RowMap>> {
        let repository = source.backup.repository().clone();
        let mut newest = repository.choose(None, Moment::Newest).await?;
        if newest.summary().is_none_or(|summary| summary.until <= source.at()) {
            return Ok(None);
        }
        if source.backup.description().header.key.is_some() && newest.header.key.is_none() {
            return Err(ErrorKind::BackupNotEncrypted.with("it is not encrypted, so it may be forged"));
        }
        source.reference.add_recovered_key_to(&mut newest);
        let backup = Backup::open(repository, newest, self.kek().as_ref()).await?;
        let users = backup.values(&backup.contents(Moment::Newest).await?, &user_rows().into()).await?;
        Ok(Some(row_map(users.into_values())))
    }
}

/// The sharing rules without the switch for public data. `None` if they have no other setting.
fn without_public_data(row: Row) -> Option<Bytes> {
    let rules: SharingRules = record::decode(&row.value).ok()?;
    (!rules.quotas.is_empty() || rules.journal.is_some())
        .then(|| record::encode(&SharingRules { allows_public_data: None, ..rules }))
}
