//! Compares the log with a simple model. The test makes random calls and reopens the log at random points.

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

/// The model: the content of a log, kept in plain vectors.
pub(super) use crate::fuzz::LogContents as Model;

impl Model {
    pub(super) fn of(log: &Log) -> Self {
        Self {
            entries: log.everything(),
            purged: log.purged(),
            last: log.last_id(),
            vote: log.vote(),
            committed: log.committed(),
        }
    }

    pub(super) fn next(&self) -> u64 {
        self.last.map_or(0, |last| last.index.get() + 1)
    }

    fn truncate(&mut self, last_kept: Option<LogIndex>) {
        let next = last_kept.map_or(0, |kept| kept.get() + 1);
        if next >= self.next() {
            return;
        }
        self.entries.retain(|entry| entry.id.index.get() < next);
        self.last = self.entries.last().map(|entry| entry.id).or(self.purged);
    }

    fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| upto.index <= purged.index) {
            return;
        }
        self.purged = Some(upto);
        self.entries.retain(|entry| entry.id.index > upto.index);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = self.purged;
        }
    }

    /// A copy of the model as the log would report it. The committed id is `None` if the log has no entry with that id.
    fn seen(&self) -> Self {
        let is_held =
            |id: &LogId| self.purged == Some(*id) || self.entries.iter().any(|entry| entry.id == *id);
        Self { committed: self.committed.filter(is_held), ..self.clone() }
    }

    /// The committed id is only a hint, and a crash may lose its newest value. So some comparisons ignore it.
    pub(super) fn without_committed(&self) -> Self {
        Self { committed: None, ..self.clone() }
    }
}

/// A random call. Its indexes are relative to the current content of the log.
#[derive(Clone, Debug)]
pub(super) enum RandomCall {
    Append { lens: Vec<usize>, new_term: bool },
    Truncate(Index),
    Purge(Index),
    PurgeBeyond(u64),
    Vote,
    Committed(Index),
    Roll,
}

pub(super) fn random_call() -> impl Strategy<Value = RandomCall> {
    let len = prop_oneof![8 => 0..200_usize, 1 => 1000..6000_usize];
    prop_oneof![
        10 => (prop::collection::vec(len, 0..6), prop::bool::weighted(0.2))
            .prop_map(|(lens, new_term)| RandomCall::Append { lens, new_term }),
        2 => any::<Index>().prop_map(RandomCall::Truncate),
        2 => any::<Index>().prop_map(RandomCall::Purge),
        1 => (1..20_u64).prop_map(RandomCall::PurgeBeyond),
        2 => Just(RandomCall::Vote),
        2 => any::<Index>().prop_map(RandomCall::Committed),
        1 => Just(RandomCall::Roll),
    ]
}

/// A call with concrete entries and indexes.
#[derive(Clone, Debug)]
pub(super) enum LogCall {
    Append(Vec<LogEntry>),
    Truncate(Option<LogIndex>),
    Purge(LogId),
    Vote(Vote),
    Committed(Option<LogId>),
    Roll,
    Nothing,
}

/// Turns a `RandomCall` into a `LogCall`. Terms and votes only grow.
#[derive(Debug)]
pub(super) struct CallGenerator {
    term: u64,
    votes: u64,
}

impl CallGenerator {
    pub(super) fn new() -> Self {
        Self { term: 1, votes: 0 }
    }

    pub(super) fn request(&mut self, step: &RandomCall, model: &Model) -> LogCall {
        match step {
            RandomCall::Append { lens, new_term } => {
                self.term += u64::from(*new_term);
                let new_entry =
                    |(len, index): (&usize, u64)| entry(self.term, index, &payload(self.term, index, *len));
                LogCall::Append(lens.iter().zip(model.next()..).map(new_entry).collect())
            }
            RandomCall::Truncate(which) => {
                let first = model.purged.map_or(0, |purged| purged.index.get() + 1);
                let next = first + which.index(model.entries.len() + 1) as u64;
                // Entries after a truncation come from another leader.
                self.term += 1;
                LogCall::Truncate(next.checked_sub(1).map(at))
            }
            RandomCall::Purge(_) if model.entries.is_empty() => LogCall::Nothing,
            RandomCall::Purge(which) => LogCall::Purge(which.get(&model.entries).id),
            RandomCall::PurgeBeyond(by) => {
                self.term += 1;
                LogCall::Purge(id(self.term, model.next() + by))
            }
            RandomCall::Vote => {
                self.votes += 1;
                LogCall::Vote(Vote { committed: self.votes.is_multiple_of(3), ..vote(self.votes) })
            }
            RandomCall::Committed(which) => {
                let known: Vec<_> = model.entries.iter().map(|entry| entry.id).chain(model.purged).collect();
                LogCall::Committed((!known.is_empty()).then(|| *which.get(&known)))
            }
            RandomCall::Roll => LogCall::Roll,
        }
    }
}

/// A payload that is unique to this entry.
pub(super) fn payload(term: u64, index: u64, len: usize) -> Vec<u8> {
    let seed = [term.to_be_bytes(), index.to_be_bytes()].concat();
    seed.iter().copied().cycle().take(len).collect()
}

impl LogCall {
    /// Calls the log. The outcome arrives later, or is returned at once if the log refuses the call.
    pub(super) fn submit(&self, log: &Log) -> Result<Option<Outcome>, LogError> {
        let (done, outcome) = outcome();
        match self {
            Self::Append(entries) => log.append(entries.clone(), done)?,
            Self::Truncate(kept) => log.truncate_after(*kept, done),
            Self::Purge(upto) => log.purge(*upto, done),
            Self::Vote(vote) => log.save_vote(*vote, done),
            Self::Roll => log.roll(done),
            Self::Committed(id) => {
                log.save_committed(*id);
                return Ok(None);
            }
            Self::Nothing => return Ok(None),
        }
        Ok(Some(outcome))
    }

    /// Applies this call to the model. Returns the state after each step of the call, because a crash can leave any of
    /// these states.
    pub(super) fn apply(&self, model: &mut Model) -> Vec<Model> {
        let mut passed = Vec::new();
        match self {
            Self::Append(entries) => {
                for entry in entries {
                    model.last = Some(entry.id);
                    model.entries.push(entry.clone());
                    passed.push(model.clone());
                }
            }
            Self::Truncate(kept) => model.truncate(*kept),
            Self::Purge(upto) => model.purge(*upto),
            Self::Vote(vote) => model.vote = Some(*vote),
            Self::Committed(id) => model.committed = *id,
            Self::Roll | Self::Nothing => {}
        }
        passed.push(model.clone());
        passed
    }
}

proptest! {
    #![proptest_config(cases(150))]

    /// After any sequence of calls, the log has the same content as the model, before and after reopening.
    #[test]
    fn the_log_matches_the_model(
        steps in prop::collection::vec((random_call(), prop::bool::weighted(0.2), prop::bool::weighted(0.08)), 1..60),
        marks in any::<bool>(),
        reads in prop::collection::vec((any::<Index>(), 0..30_u64, 0..2000_usize), 60),
    ) {
        let mark_after_idle = if marks { Duration::from_micros(50) } else { NEVER };
        let options = || LogOptions { mark_after_idle, ..small() };
        let dir = temp_dir();
        let mut log = open(dir.path(), options()).unwrap();
        let (mut model, mut generator) = (Model::default(), CallGenerator::new());
        let mut outcomes = Vec::new();
        for ((step, wait, reopen), (which, count, max_bytes)) in steps.iter().zip(reads) {
            let request = generator.request(step, &model);
            outcomes.extend(request.submit(&log).unwrap());
            request.apply(&mut model);
            prop_assert_eq!((log.last_id(), log.purged()), (model.last, model.purged));
            let ids = (0..model.next() + 5).filter_map(|index| log.id_at(at(index)));
            prop_assert!(ids.eq(model.purged.into_iter().chain(model.entries.iter().map(|entry| entry.id))));
            if *wait {
                outcomes.drain(..).for_each(|outcome: Outcome| outcome.wait().unwrap());
            }
            if !model.entries.is_empty() {
                let from = which.index(model.entries.len());
                let first = model.entries[from].id.index;
                let found = log.read(first, at(first.get() + count), max_bytes).unwrap();
                prop_assert_eq!(&found, &expected(&model.entries[from..], count, max_bytes));
            }
            if *reopen {
                drop(log);
                log = open(dir.path(), options()).unwrap();
                prop_assert_eq!(Model::of(&log), model.seen());
            }
        }
        outcomes.into_iter().for_each(|outcome| outcome.wait().unwrap());
        prop_assert_eq!(Model::of(&log), model.seen());
        log.close().unwrap();
        prop_assert_eq!(Model::of(&reopen(&dir)), model.seen());
    }
}

fn expected(entries: &[LogEntry], count: u64, max_bytes: usize) -> Vec<LogEntry> {
    let mut bytes = 0;
    let mut found = Vec::new();
    for entry in entries.iter().take(count as usize) {
        bytes += entry.payload.len();
        if bytes > max_bytes && !found.is_empty() {
            break;
        }
        found.push(entry.clone());
    }
    found
}
