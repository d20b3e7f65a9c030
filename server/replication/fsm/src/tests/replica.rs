//! A replica for the model tests. It works with any storage engine.

use elastickv_engine::KeyspaceName;
use elastickv_engine::test_support::TestEngine;
use elastickv_mvcc::CleartextCipher;
use elastickv_types::*;

use crate::*;

pub struct TestReplica<S> {
    pub store: S,
    pub rows: KeyspaceName,
    pub applied: AppliedState,
    pub tables: GroupTables,
    keyspaces: GroupKeyspaces,
    rules: PlanningRules,
}

impl<S: TestEngine> TestReplica<S> {
    pub fn new(group: GroupId, rules: PlanningRules) -> Self {
        let (store, keyspaces) = (S::new(), GroupKeyspaces::new(group));
        let rows = keyspaces.rows(Generation::FIRST);
        for keyspace in [keyspaces.meta(), &rows, &keyspaces.locks(Generation::FIRST)] {
            store.engine().create_keyspace(keyspace).unwrap();
        }
        Self {
            store,
            rows,
            applied: AppliedState::new(group),
            tables: GroupTables::default(),
            keyspaces,
            rules,
        }
    }

    pub fn apply(&mut self, commands: &[Command]) -> Vec<CommandAnswer> {
        let engine = self.store.engine();
        let store = GroupStore { keyspaces: &self.keyspaces, engine, cipher: &CleartextCipher };
        let mut batch = ApplyBatch::new(store, self.applied.clone(), std::mem::take(&mut self.tables));
        let first = self.applied.last.map_or(0, |id| id.index.get() + 1);
        let mut answers = Vec::new();
        for (index, command) in (first..).map(LogIndex::new).zip(commands) {
            let header = EntryHeader { index, form: EntryForm::Clear };
            let decision = plan(batch.state(), &batch, self.rules, header, command.clone()).unwrap();
            batch.perform(decision.actions).unwrap();
            batch.mark_applied(LogId::new(Term::new(1), index));
            answers.push(decision.answer);
        }
        let ready = batch.finish();
        engine.write(ready.batch).unwrap();
        (self.applied, self.tables) = (ready.applied, ready.tables);
        answers
    }

    /// Reloads the state from the store, and checks that it equals the previous state in memory.
    pub fn restart(&mut self) {
        self.store.reopen();
        let view = self.store.engine().view().unwrap();
        let applied = read_applied(&*view, &self.keyspaces).unwrap();
        let tables = read_tables(&*view, &self.keyspaces, applied.generation).unwrap();
        assert_eq!((&applied, &tables), (&self.applied, &self.tables));
        (self.applied, self.tables) = (applied, tables);
    }
}
