//! Finds out what the loss of some nodes has destroyed (ADR 85). This needs no leader, and changes nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::LostRecords;
use elastickv_fsm::{Catalog, StaleKeys, Transfer};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_sys::task;
use elastickv_types::{
    FullNodeId, GroupId, LogId, MoveId, NodeName, Span, SpanSet, Term, Timestamp, TransactionId,
};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::Balancer;
use crate::{LocalNode, RangesError};

const MAX_REPORTED_KEYS: usize = 100;
const OLD_LOG_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Assessment {
    /// The groups that have lost the majority of their voters.
    pub groups: BTreeMap<GroupId, DamagedGroup>,
    pub lost_writes: Vec<LostWrites>,
    pub transactions: Vec<DoubtfulTransaction>,
    /// A damaged group, and a node that is still opening its replica of it.
    pub(super) opening: Option<(GroupId, NodeName)>,
}

#[derive(Debug, Default)]
pub struct DamagedGroup {
    /// The replica with the longest log. `None` if no replica is left.
    pub source: Option<NodeName>,
    pub(super) survivors: BTreeSet<FullNodeId>,
    /// The members that cannot open their replica, and keep trying.
    pub(super) broken: BTreeSet<FullNodeId>,
    pub(super) highest_term: Term,
    /// The members whose log has lost its vote.
    pub(super) without_vote: Vec<FullNodeId>,
}

/// Keys that may lack acknowledged writes.
#[derive(Debug)]
pub struct LostWrites {
    pub span: Span,
    pub group: GroupId,
    /// The survivors have all writes up to this timestamp. `None` if they have no data of these keys.
    pub complete_up_to: Option<Timestamp>,
    /// A backup that reaches beyond this timestamp is newer than the survivors.
    pub newest: Timestamp,
}

/// A prepared transaction whose outcome a damaged group may have known. It may commit in some groups only.
#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("DoubtfulTransaction({id})")]
pub struct DoubtfulTransaction {
    pub id: TransactionId,
    pub prepared_at: Timestamp,
    /// The first keys that it writes in one group.
    pub keys: Vec<Bytes>,
    /// The groups that decide its outcome.
    deciders: Vec<GroupId>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaFacts {
    last_log: Option<LogId>,
    /// Such a replica can vote, but a recovery cannot continue with it.
    lacks_rows: bool,
    term: Term,
    members: BTreeSet<FullNodeId>,
    voters: Vec<BTreeSet<FullNodeId>>,
    after_loss: StaleKeys,
    /// The losses that an unfinished recovery has recorded.
    stale: Vec<StaleKeys>,
    last_adopted: Option<MoveId>,
    owned: SpanSet,
    frozen: Option<(Transfer, Timestamp)>,
    transactions: Vec<DoubtfulTransaction>,
    /// Such a replica does not lead.
    lost_entries: Option<LostEntries>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum LostEntries {
    /// The replica votes only for a candidate that has this entry.
    UpTo(LogId),
    /// The replica votes for no candidate.
    AndVote,
}

#[derive(Serialize, Deserialize)]
pub(super) struct MemberFacts {
    running: BTreeMap<GroupId, ReplicaFacts>,
    broken: BTreeSet<GroupId>,
}

pub(super) struct Inspect(pub Arc<dyn LocalNode>);

impl Procedure for Inspect {
    const NAME: &'static str = "recovery.inspect";
    type Request = ();
    type Response = MemberFacts;

    async fn execute(&self, Call { router, .. }: Call<'_>, (): &()) -> Result<MemberFacts, StoreError> {
        // An old log may have become readable since its last check. The tasks continue after the timeout.
        let handles = router.groups().all().into_iter().map(|group| group.handle().clone());
        let lacking = handles.filter(|group| group.lost_records().is_some() && !group.has_quorum());
        let reads = join_all(lacking.map(|group| task::spawn(async move { group.use_old_log().await })));
        drop(tokio::time::timeout(OLD_LOG_TIMEOUT, reads).await);
        Ok(MemberFacts {
            running: router
                .groups()
                .all()
                .iter()
                .map(|group| (group.id(), ReplicaFacts::of(group)))
                .collect(),
            broken: self.0.facts().problems.into_keys().map(|(group, _)| group).collect(),
        })
    }
}

impl ReplicaFacts {
    fn of(group: &Group) -> Self {
        let (status, state) = (group.handle().status(), group.handle().applied().state);
        let transactions = state.transactions.prepared.iter().map(|(id, prepared)| {
            let participants =
                state.transactions.staged.get(id).into_iter().flat_map(|staged| &staged.participants);
            DoubtfulTransaction {
                id: *id,
                prepared_at: prepared.at,
                keys: prepared.writes.iter().take(MAX_REPORTED_KEYS).cloned().collect(),
                deciders: participants.copied().chain([prepared.coordinator]).collect(),
            }
        });
        Self {
            last_log: status.last_log.max(status.snapshot),
            lacks_rows: group.handle().replica().needs_copy(),
            term: status.term,
            members: status.membership.members.into_keys().collect(),
            voters: status.membership.voters,
            after_loss: state.keys_after_loss(),
            stale: state.ownership.stale.clone(),
            last_adopted: state.ownership.last_adopted,
            owned: state.ownership.owned.clone(),
            frozen: state.ownership.export.clone().map(|export| (export, state.ownership.frozen_after)),
            transactions: transactions.collect(),
            lost_entries: group.handle().lost_records().map(|lost| match lost {
                LostRecords::Entries { last } => LostEntries::UpTo(last),
                LostRecords::Vote { .. } => LostEntries::AndVote,
            }),
        }
    }
}

type Members = BTreeMap<FullNodeId, (NodeName, MemberFacts)>;

fn refused(text: String) -> RangesError {
    RangesError::RecoveryRefused(text)
}

impl Balancer {
    /// Like [`Self::assess`], but also fails until all replicas of the damaged groups are open.
    pub async fn assess_completely(&self, lost: &BTreeSet<NodeName>) -> Result<Assessment, RangesError> {
        let assessment = self.assess(lost).await?;
        let Some((group, node)) = &assessment.opening else { return Ok(assessment) };
        Err(refused(format!(
            "{node} is still opening its replica of group {group}, which may have the newest data; \
             if `doctor` says that it cannot read its files, repair its disk; to give them up, stop the node, \
             move groups/{group} out of its data directory, and start it"
        )))
    }

    /// Fails unless exactly the members in `lost` do not answer.
    pub async fn assess(&self, lost: &BTreeSet<NodeName>) -> Result<Assessment, RangesError> {
        let mut members = self.inspect_members(lost).await?;
        let (catalog, mut assessment) = (self.parts.store.groups().catalog(), Assessment::default());
        let mut sources = BTreeMap::new();
        for group in [GroupId::CONTROL].into_iter().chain(catalog.groups.keys().copied()) {
            let (source, damage) = assess_group(&catalog, &members, group);
            if damage.is_some() && assessment.opening.is_none() {
                assessment.opening = opening_replica(&catalog, &members, group).map(|node| (group, node));
            }
            assessment.groups.extend(damage.map(|damage| (group, damage)));
            sources.extend(source.and_then(|node| members.get_mut(&node)?.1.running.remove_entry(&group)));
        }
        if !sources.contains_key(&GroupId::CONTROL) {
            return Err(refused(
                "no survivor has the data of group 1; restore a backup into a new cluster".to_owned(),
            ));
        }
        let is_known =
            |id: &FullNodeId| members.contains_key(id) || lost.iter().any(|name| name.full_id() == *id);
        if sources.get(&GroupId::CONTROL).is_some_and(|newest| !newest.members.iter().all(is_known)) {
            return Err(refused(
                "this node does not know all members; use another member as the endpoint".to_owned(),
            ));
        }
        assessment.find_losses(&catalog, sources);
        Ok(assessment)
    }

    async fn inspect_members(&self, lost: &BTreeSet<NodeName>) -> Result<Members, RangesError> {
        let (store, control) = (&self.parts.store, self.parts.control());
        let is_unknown =
            |name: &&NodeName| !control.is_member(name.full_id()) && !control.was_removed(name.full_id());
        if let Some(name) = lost.iter().find(is_unknown) {
            return Err(RangesError::UnknownMember(name.clone()));
        }
        let (inspect, all) = (Inspect(self.parts.reporter.node.clone()), store.members());
        let timeout = control.config().longest_election_timeout().max(2 * OLD_LOG_TIMEOUT);
        let answers =
            join_all(all.iter().map(|member| store.call_member(&inspect, member.id, &(), timeout))).await;
        let mut members = Members::new();
        for (member, answer) in all.into_iter().zip(answers) {
            let name = member.name;
            match (answer, lost.contains(&name)) {
                (Ok(facts), false) => drop(members.insert(member.id, (name, facts))),
                (Err(_), true) => {}
                (Ok(_), true) => return Err(refused(format!("{name} answers, so it is not lost"))),
                (Err(_), false) => {
                    return Err(refused(format!("{name} does not answer, but is not named as lost")));
                }
            }
        }
        Ok(members)
    }
}

/// The survivor with the longest log, and the damage if the group can never have a quorum again.
fn assess_group(
    catalog: &Catalog,
    members: &Members,
    group: GroupId,
) -> (Option<FullNodeId>, Option<DamagedGroup>) {
    let replicas =
        members.iter().filter_map(|(id, (name, facts))| Some((*id, name, facts.running.get(&group)?)));
    let complete = replicas.clone().filter(|(_, _, replica)| !replica.lacks_rows);
    let usable = complete.clone().filter(|(id, _, replica)| replica.members.contains(id));
    // Among equal logs, the replica that has applied the most gives the most exact report of the loss.
    let source =
        usable.clone().max_by_key(|(_, _, replica)| (replica.last_log, replica.after_loss.complete_up_to));
    let electable = usable
        .filter(|(id, _, it)| it.lost_entries.is_none() && it.voters.iter().any(|set| set.contains(id)));
    let best_candidate = electable.map(|(_, _, replica)| replica.last_log).max().flatten();
    let is_lost = |node: &FullNodeId| {
        let Some((_, facts)) = members.get(node) else { return true };
        // A survivor that lags may still count a replica that has moved away since.
        let has_left = group != GroupId::CONTROL
            && !facts.running.contains_key(&group)
            && catalog.replica(group, *node).is_none();
        let refuses_to_vote = match facts.running.get(&group).and_then(|replica| replica.lost_entries) {
            Some(LostEntries::UpTo(last)) => best_candidate < Some(last),
            Some(LostEntries::AndVote) => true,
            None => false,
        };
        has_left || refuses_to_vote || facts.broken.contains(&group)
    };
    let is_damaged = match (source, catalog.groups.get(&group)) {
        (Some((_, _, newest)), _) => newest
            .voters
            .iter()
            .any(|voters| 2 * voters.iter().filter(|node| is_lost(node)).count() >= voters.len()),
        (None, Some(listed)) if listed.replicas.is_empty() => listed.ranges > 0,
        (None, listed) => listed.is_some_and(|listed| listed.replicas.keys().any(is_lost)),
    };
    let damage = is_damaged.then(|| DamagedGroup {
        source: source.map(|(_, name, _)| name.clone()),
        survivors: complete.map(|(id, ..)| id).collect(),
        broken: members
            .iter()
            .filter(|(_, (_, facts))| facts.broken.contains(&group))
            .map(|(id, _)| *id)
            .collect(),
        without_vote: replicas
            .clone()
            .filter(|(_, _, replica)| matches!(replica.lost_entries, Some(LostEntries::AndVote)))
            .map(|(id, ..)| id)
            .collect(),
        highest_term: replicas.map(|(_, _, replica)| replica.term).max().unwrap_or_default(),
    });
    (source.map(|(id, ..)| id), damage)
}

fn opening_replica(catalog: &Catalog, members: &Members, group: GroupId) -> Option<NodeName> {
    let hosts = members.iter().filter(|(id, _)| catalog.replica(group, **id).is_some());
    let mut opening =
        hosts.filter(|(_, (_, facts))| !facts.running.contains_key(&group) && !facts.broken.contains(&group));
    opening.next().map(|(_, (name, _))| name.clone())
}

impl Assessment {
    fn add_loss(&mut self, group: GroupId, spans: &SpanSet, remains: Option<&StaleKeys>) {
        self.lost_writes.extend(spans.iter().map(|span| LostWrites {
            span: span.clone(),
            group,
            complete_up_to: remains.map(|stale| stale.complete_up_to),
            newest: remains.map_or(Timestamp::ZERO, |stale| stale.newest),
        }));
    }

    fn find_losses(&mut self, catalog: &Catalog, sources: BTreeMap<GroupId, ReplicaFacts>) {
        // The catalog may lag too. As in the recovery itself, the group that has adopted keys last keeps them.
        let mut owners = Vec::from_iter(&sources);
        owners.sort_by_key(|(_, source)| Reverse(source.last_adopted));
        let mut unowned = SpanSet::all();
        for (&group, source) in owners {
            let mut owned = source.owned.intersection(&unowned);
            unowned = unowned.without(&owned);
            let new_loss = self.groups.contains_key(&group).then_some(&source.after_loss);
            for stale in source.stale.iter().chain(new_loss) {
                self.add_loss(group, &owned.intersection(&stale.span.clone().into()), Some(stale));
                owned.remove(&stale.span);
            }
        }
        for (group, spans) in catalog.keys_by_group(&unowned) {
            // A survivor may lack the end of a move, although the source has already deleted the keys.
            if sources.contains_key(&group) || self.groups.contains_key(&group) {
                self.add_loss(group, &spans, None);
            }
        }
        for (group, ReplicaFacts { frozen, transactions, .. }) in sources {
            // The target of a frozen move may have adopted the keys and served writes.
            if let Some((Transfer { id, span }, after)) = frozen
                && catalog.moves.get(&id).is_none_or(|recorded| self.groups.contains_key(&recorded.to))
                && !self.groups.is_empty()
            {
                self.lost_writes.push(LostWrites { span, group, complete_up_to: Some(after), newest: after });
            }
            let is_doubtful = |it: &DoubtfulTransaction| {
                it.deciders.iter().chain([&group]).any(|it| self.groups.contains_key(it))
            };
            self.transactions.extend(transactions.into_iter().filter(is_doubtful));
        }
        self.lost_writes.sort_by(|one, other| one.span.start.cmp(&other.span.start));
    }
}
