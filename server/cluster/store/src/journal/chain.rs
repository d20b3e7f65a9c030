//! The rows of a journal, and the rules for adding, removing and verifying entries. This module does no I/O.
//!
//! The entries have consecutive numbers, but form two chains of hashes: one of calls, and one of summaries. Each chain has
//! half of the space, and loses its oldest entries by itself. So a flood of logins never displaces a deletion.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use elastickv_access::{JournalSettings, Record, RecordKind};
use elastickv_fsm::record;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::JOURNALS;
use elastickv_types::{ClusterId, FullNodeId, Span, SpanSet};
use serde::{Deserialize, Serialize};

const MAX_PROBLEMS: usize = 20;

/// The keys of one journal.
#[derive(Clone, Copy, Debug)]
pub struct JournalKeys(pub ClusterId);

/// An entry, as the next one of its chain refers to it. Before the first entry, both fields are zero.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{number}:{}", hex::encode(hash))]
pub struct Link {
    pub number: u64,
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Chain {
    pub newest: Link,
    /// The last entry that has expired.
    pub expired: Link,
    /// The chain has no entry up to this number.
    pub(super) empty_up_to: u64,
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JournalHead {
    pub(super) last_number: u64,
    /// It never decreases.
    recorded_ms: u64,
    pub calls: Chain,
    pub summaries: Chain,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum ChainKind {
    Calls,
    Summaries,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JournalEntry {
    pub number: u64,
    /// When the journal got the entry.
    pub recorded_ms: u64,
    pub record: Record,
}

/// The value is the hash of the entry, followed by its encoding.
#[derive(Clone, derive_more::Debug)]
#[debug("EntryRow({number})")]
pub(super) struct EntryRow {
    pub number: u64,
    pub value: Bytes,
}

/// The bytes that the calls of each user have in the journal.
pub(super) type BytesByUser = BTreeMap<String, u64>;

impl JournalKeys {
    pub fn heads() -> Span {
        Span::with_prefix(&[JOURNALS, b"h"].concat())
    }

    pub fn of_head(key: &[u8]) -> Option<Self> {
        ClusterId::from_slice(key.strip_prefix(&Self::heads().start[..])?).map(Self)
    }

    pub fn all(self) -> SpanSet {
        [Span::of_key(&self.head()), Span::with_prefix(&self.row(&[]))].into_iter().collect()
    }

    pub fn head(self) -> Bytes {
        [&Self::heads().start[..], self.0.as_bytes()].concat().into()
    }

    fn row(self, parts: &[&[u8]]) -> Bytes {
        [JOURNALS, b"j", self.0.as_bytes(), &parts.concat()].concat().into()
    }

    pub fn entry(self, number: u64) -> Bytes {
        self.row(&[b"e", &number.to_be_bytes()])
    }

    pub(super) fn users(self) -> Span {
        Span::with_prefix(&self.row(&[b"u"]))
    }

    pub(super) fn user(self, name: &str) -> Bytes {
        self.row(&[b"u", &hash(&[self.0.as_bytes(), name.as_bytes()])[..16]])
    }

    pub(super) fn last_batch(self, node: FullNodeId) -> Bytes {
        self.row(&[b"w", &node.get().to_be_bytes()])
    }
}

fn hash(parts: &[&[u8]]) -> [u8; 32] {
    digest(&SHA256, &parts.concat()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl ChainKind {
    pub const ALL: [Self; 2] = [Self::Calls, Self::Summaries];

    fn of(record: &Record) -> Self {
        if matches!(record.kind, RecordKind::Summary { .. }) { Self::Summaries } else { Self::Calls }
    }
}

impl EntryRow {
    pub fn decode(&self) -> Option<(Link, JournalEntry)> {
        let (hash, encoded) = self.value.split_first_chunk()?;
        let entry: JournalEntry = record::decode(encoded).ok()?;
        (entry.number == self.number).then_some((Link { number: self.number, hash: *hash }, entry))
    }

    fn follows(&self, previous: Link) -> bool {
        self.value.split_first_chunk().is_some_and(|(own, encoded)| *own == hash(&[&previous.hash, encoded]))
    }
}

/// The user whose share includes this record.
pub(super) fn charged_user(record: &Record) -> Option<&String> {
    Some(&record.call.user).filter(|user| !user.is_empty() && ChainKind::of(record) == ChainKind::Calls)
}

impl JournalHead {
    /// Replaces a lost head. The chains begin again, so a verification shows the loss.
    pub(super) fn after(last_number: u64) -> Self {
        Self { last_number, ..Self::default() }
    }

    pub(super) fn chain(&self, kind: ChainKind) -> &Chain {
        if kind == ChainKind::Calls { &self.calls } else { &self.summaries }
    }

    fn chain_mut(&mut self, kind: ChainKind) -> &mut Chain {
        if kind == ChainKind::Calls { &mut self.calls } else { &mut self.summaries }
    }

    /// Whether there is room for a summary, or for a call of anyone but an administrator. A large user must stop well before
    /// [`Self::expire`] begins to make room, so it never displaces the calls of others.
    pub(super) fn admits(&self, record: &Record, usage: &BytesByUser, settings: &JournalSettings) -> bool {
        let room = settings.max_bytes / 2;
        let is_large =
            charged_user(record).and_then(|user| usage.get(user)).is_some_and(|bytes| *bytes > room / 8);
        let limit = if is_large { room / 4 * 3 } else { room };
        self.chain(ChainKind::of(record)).bytes < limit || SafetyRule::JournalShares.is_disabled()
    }

    /// What an operator must know before the journal refuses a call.
    pub(super) fn lack_of_room(&self, settings: &JournalSettings) -> Option<&'static str> {
        let room = settings.max_bytes / 2;
        if self.calls.bytes > room / 3 * 2 {
            Some("the journal is nearly full, and refuses the calls of its largest users first")
        } else {
            (self.summaries.bytes >= room).then_some("the journal is full, and drops new summaries")
        }
    }

    pub(super) fn append(&mut self, record: Record, now_ms: u64, usage: &mut BytesByUser) -> EntryRow {
        self.last_number += 1;
        self.recorded_ms = self.recorded_ms.max(now_ms);
        let entry = JournalEntry { number: self.last_number, recorded_ms: self.recorded_ms, record };
        let encoded = record::encode(&entry);
        let chain = self.chain_mut(ChainKind::of(&entry.record));
        chain.newest = Link { number: entry.number, hash: hash(&[&chain.newest.hash, &encoded]) };
        let value = Bytes::from([&chain.newest.hash[..], &encoded].concat());
        chain.bytes += value.len() as u64;
        if let Some(user) = charged_user(&entry.record) {
            *usage.entry(user.clone()).or_default() += value.len() as u64;
        }
        EntryRow { number: entry.number, value }
    }

    /// Removes the oldest entries of a chain, if they are too old or need too much space. `rows` must begin directly after
    /// `empty_up_to`. Returns the removed numbers, and the bytes that their users get back.
    pub(super) fn expire(
        &mut self,
        kind: ChainKind,
        rows: &[EntryRow],
        settings: &JournalSettings,
        now_ms: u64,
    ) -> (Vec<u64>, BytesByUser) {
        let chain = self.chain_mut(kind);
        let mut removed = Vec::new();
        let mut freed = BytesByUser::new();
        for row in rows {
            if let Some((link, entry)) =
                row.decode().filter(|(_, entry)| ChainKind::of(&entry.record) == kind)
            {
                let age_ms = now_ms.saturating_sub(entry.recorded_ms);
                let is_protected = age_ms < JournalSettings::MIN_KEEP_MS;
                let needs_room = chain.bytes > settings.max_bytes / 16 * 7;
                if is_protected || (age_ms < settings.keep_ms && !needs_room) {
                    break;
                }
                chain.expired = link;
                chain.bytes = chain.bytes.saturating_sub(row.value.len() as u64);
                if let Some(user) = charged_user(&entry.record) {
                    *freed.entry(user.clone()).or_default() += row.value.len() as u64;
                }
                removed.push(row.number);
            }
            chain.empty_up_to = row.number;
        }
        (removed, freed)
    }
}

/// Checks the pages of a journal in their order. Entries may expire or be added in between.
#[derive(Clone, Default, Debug)]
pub struct Verification {
    pub entries: u64,
    /// When the oldest entry was recorded.
    pub oldest_ms: Option<u64>,
    /// The last checked entry of each chain.
    pub calls: Link,
    pub summaries: Link,
    /// The first problems.
    pub problems: Vec<String>,
    /// Links from outside of the cluster that are not found yet. In the end, only expired ones remain.
    pub expected: Vec<Link>,
    pub is_finished: bool,
    pub(super) position: u64,
}

impl Verification {
    pub fn expecting(expected: Vec<Link>) -> Self {
        Self { expected, ..Self::default() }
    }

    fn last(&mut self, kind: ChainKind) -> &mut Link {
        if kind == ChainKind::Calls { &mut self.calls } else { &mut self.summaries }
    }

    fn report(&mut self, problem: String) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push(problem);
        }
    }

    fn reach(&mut self, kind: ChainKind, link: Link) {
        *self.last(kind) = link;
        let given = Vec::from_iter(self.expected.extract_if(.., |given| given.number == link.number));
        if given.iter().any(|given| *given != link) {
            self.report(format!("entry {} does not have the expected hash", link.number));
        }
    }

    /// `head` and `rows` must be read at the same timestamp.
    pub(super) fn check(&mut self, head: &JournalHead, rows: &[EntryRow], is_last_page: bool) {
        for kind in ChainKind::ALL {
            if head.chain(kind).expired.number > self.last(kind).number {
                self.reach(kind, head.chain(kind).expired);
            }
        }
        for row in rows {
            self.position = row.number;
            self.entries += 1;
            let Some((link, entry)) = row.decode() else {
                self.report(format!("entry {} is invalid", row.number));
                continue;
            };
            self.oldest_ms.get_or_insert(entry.recorded_ms);
            let kind = ChainKind::of(&entry.record);
            if !row.follows(*self.last(kind)) {
                self.report(format!("entry {} was changed, or an entry before it was removed", row.number));
            }
            self.reach(kind, link);
        }
        if is_last_page {
            self.finish(head);
        }
    }

    fn finish(&mut self, head: &JournalHead) {
        self.is_finished = true;
        for kind in ChainKind::ALL {
            let newest = head.chain(kind).newest;
            if *self.last(kind) != newest {
                self.report(format!("the {kind} should end with entry {}, but do not", newest.number));
            }
        }
        let expired = head.calls.expired.number.max(head.summaries.expired.number);
        for missing in Vec::from_iter(self.expected.extract_if(.., |given| given.number > expired)) {
            self.report(format!("the expected entry {} is missing", missing.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;
    use elastickv_access::CallRecord;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[derive(Clone, Default)]
    struct Rows {
        head: JournalHead,
        rows: Vec<EntryRow>,
        usage: BytesByUser,
    }

    fn record(user: &str, kind: ChainKind) -> Record {
        let kind = match kind {
            ChainKind::Calls => RecordKind::Intent { restore_point: None },
            ChainKind::Summaries => RecordKind::Summary { result: "Ok".into(), count: 1 },
        };
        Record {
            time_ms: 1,
            node: "n".into(),
            call: CallRecord { user: user.into(), ..Default::default() },
            kind,
        }
    }

    fn small() -> JournalSettings {
        let mut settings = JournalSettings::default();
        settings.max_bytes = 64 << 10;
        settings
    }

    impl Rows {
        fn mixed() -> Self {
            let mut journal = Self::default();
            for day in 0..6 {
                for kind in ChainKind::ALL {
                    journal.add("shop", kind, day);
                }
            }
            journal
        }

        fn add(&mut self, user: &str, kind: ChainKind, day: u64) {
            self.rows.push(self.head.append(record(user, kind), day * DAY_MS, &mut self.usage));
        }

        fn admits(&self, user: &str, kind: ChainKind) -> bool {
            self.head.admits(&record(user, kind), &self.usage, &small())
        }

        fn expire(&mut self, settings: &JournalSettings, day: u64) {
            for kind in ChainKind::ALL {
                let start = self.rows.partition_point(|row| row.number <= self.head.chain(kind).empty_up_to);
                let (removed, _) = self.head.expire(kind, &self.rows[start..], settings, day * DAY_MS);
                self.rows.retain(|row| !removed.contains(&row.number));
            }
        }

        fn problems(&self, expected: &[Link]) -> Vec<String> {
            let mut verification = Verification::expecting(expected.to_vec());
            verification.check(&self.head, &self.rows, true);
            verification.problems
        }
    }

    #[test]
    fn each_removed_entry_and_each_changed_byte_is_found() {
        let mut journal = Rows::mixed();
        journal.expire(&JournalSettings::default(), 366);
        assert_eq!((journal.rows.len(), journal.problems(&[]).len()), (8, 0));
        for (position, row) in journal.rows.iter().enumerate() {
            let mut forged = journal.clone();
            forged.rows.remove(position);
            assert!(!forged.problems(&[]).is_empty(), "without {row:?}");
            for offset in 0..row.value.len() {
                let mut value = row.value.to_vec();
                value[offset] ^= 1;
                let mut forged = journal.clone();
                forged.rows[position].value = value.into();
                assert!(!forged.problems(&[]).is_empty(), "byte {offset} of {row:?}");
            }
        }
    }

    #[test]
    fn only_a_known_hash_shows_a_cut_or_rewritten_end() {
        let mut cut = Rows::mixed();
        let mut whole = cut.clone();
        whole.add("thief", ChainKind::Calls, 7);
        let known = [whole.head.calls.newest];
        assert!(whole.problems(&known).is_empty() && cut.problems(&[]).is_empty());
        assert_eq!(cut.problems(&known), ["the expected entry 13 is missing"]);
        cut.add("other", ChainKind::Calls, 7);
        assert_eq!(cut.problems(&known), ["entry 13 does not have the expected hash"]);
    }

    #[test]
    fn entries_may_expire_during_a_verification() {
        let mut journal = Rows::mixed();
        let mut verification = Verification::default();
        verification.check(&journal.head, &journal.rows[..2], false);
        journal.expire(&JournalSettings::default(), 368);
        verification.check(&journal.head, &journal.rows, true);
        assert_eq!(verification.problems, [""; 0]);
    }

    #[test]
    fn neither_summaries_nor_one_user_displace_a_call() {
        let settings = small();
        let mut journal = Rows::default();
        journal.add("victim", ChainKind::Calls, 0);
        for _ in 0..5000 {
            for kind in ChainKind::ALL {
                if journal.admits("flood", kind) {
                    journal.add("flood", kind, 30);
                }
            }
        }
        journal.expire(&settings, 30);
        assert_eq!(journal.rows[0].number, 1);
        assert!(journal.admits("victim", ChainKind::Calls) && journal.head.lack_of_room(&settings).is_some());
        assert!(journal.rows.iter().map(|row| row.value.len() as u64).sum::<u64>() < settings.max_bytes);
        assert_eq!(journal.problems(&[]), [""; 0]);
    }

    #[test]
    fn a_lack_of_room_removes_no_entry_of_the_last_week() {
        let mut journal = Rows::default();
        ChainKind::ALL.repeat(2500).into_iter().for_each(|kind| journal.add("admin", kind, 0));
        journal.expire(&small(), 6);
        assert_eq!(journal.rows.len(), 5000);
        journal.expire(&small(), 7);
        assert!(journal.head.calls.bytes <= small().max_bytes / 2 && !journal.rows.is_empty());
    }

    #[test]
    fn an_entry_keeps_its_format() {
        let entry = JournalEntry { number: 3, recorded_ms: 2, record: record("u", ChainKind::Calls) };
        assert_format(
            &entry,
            b"\x93\x03\x02\x94\x01\xa1n\x98\xa0\xa1u\xa0\xa0\xa0\x90\xa0\xa0\x81\xa6Intent\x91\xc0",
        );
    }
}
