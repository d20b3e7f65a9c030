//! The steps of an import: check the target, copy all keys, and follow changes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::args::RedisImportArgs;
use super::connection::RedisEndpoint;
use super::copier::{Copier, ImportState};
use super::tracker::{ChangeTracker, tracked_prefix};
use crate::error::{CliError, Code};
use crate::output::notation::Notation;
use crate::progress::MemberProgressBar;
use crate::runner::CommandRunner;

const BATCH_KEYS: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Import<'a> {
    runner: CommandRunner<'a>,
    args: &'a RedisImportArgs,
    copier: Copier<'a>,
    tracker: Option<ChangeTracker<'a>>,
    databases: BTreeSet<u32>,
}

impl<'a> Import<'a> {
    /// Tracking starts before the scan, so that no change is missed.
    pub(crate) async fn connect(
        runner: CommandRunner<'a>,
        args: &'a RedisImportArgs,
        (source, target): (&'a RedisEndpoint, &'a RedisEndpoint),
        state: &'a RefCell<ImportState>,
    ) -> Result<Self, CliError> {
        let tracker = match args.follow {
            true => Some(ChangeTracker::start(source, tracked_prefix(&args.pattern)?).await?),
            false => None,
        };
        let copier = Copier { source: source.connect().await?, target: target.connect().await?, state };
        Ok(Self { runner, args, copier, tracker, databases: BTreeSet::new() })
    }

    pub(crate) async fn run(mut self) -> Result<(), CliError> {
        self.check_cluster_name().await?;
        let databases = self.find_databases().await?;
        self.runner.session.note_unchecked("whether the cluster accepts each key and its value");
        self.runner.session.preview(
            databases
                .iter()
                .map(|(number, size)| format!("up to {size} keys are copied to database {number}")),
        )?;
        for (database, size) in databases {
            self.copy_database(database, size).await?;
        }
        if self.args.follow { self.follow().await } else { Ok(()) }
    }

    /// Asks the server at `--to`, because the endpoints may belong to another cluster.
    async fn check_cluster_name(&mut self) -> Result<(), CliError> {
        let Some(expected) = &self.args.expect.expect_cluster else { return Ok(()) };
        let info = self.copier.target.info("server").await?;
        let text = match info.iter().find(|(name, _)| name == "elastickv_cluster_name") {
            Some((_, name)) if name == expected => return Ok(()),
            Some((_, name)) => format!("this is cluster {name:?}, not {expected:?}"),
            None => format!("{} is not a member of cluster {expected:?}", self.args.to),
        };
        Err(CliError::new(Code::ClusterMismatch, text).hint("check the address in --to"))
    }

    /// Returns the selected databases that have keys now, with the number of these keys.
    async fn find_databases(&mut self) -> Result<BTreeMap<u32, u64>, CliError> {
        let info = self.copier.source.info("keyspace").await?;
        let mut sizes: BTreeMap<_, _> =
            info.iter().filter_map(|(name, value)| database_size(name, value)).collect();
        sizes.retain(|database, _| self.args.databases.is_empty() || self.args.databases.contains(database));
        for &database in sizes.keys() {
            if self.databases.insert(database) {
                self.check_target(database).await?;
                self.copier.state.borrow_mut().report.databases.push(database);
            }
        }
        Ok(sizes)
    }

    /// Checks for existing keys in advance. `RESTORE` must always overwrite, because a scan may return a key twice.
    async fn check_target(&mut self, database: u32) -> Result<(), CliError> {
        let target = &mut self.copier.target;
        target.select(database).await.map_err(|error| match error.code() {
            Code::Usage => CliError::new(Code::Usage, format!("the cluster has no database {database}"))
                .hint("select other databases with --db"),
            _ => error,
        })?;
        if self.args.replace {
            return Ok(());
        }
        let mut cursor = None;
        loop {
            let page = target.scan(cursor.as_deref(), &self.args.pattern, BATCH_KEYS).await?;
            if let Some(key) = page.keys.first().map(|key| Notation::Text.show(key)) {
                let text = format!("database {database} of the cluster already has keys, such as {key}");
                return Err(CliError::new(Code::TargetNotEmpty, text));
            }
            let Some(next) = page.next else { return Ok(()) };
            cursor = Some(next);
        }
    }

    async fn copy_database(&mut self, database: u32, size: u64) -> Result<(), CliError> {
        self.copier.select(database).await?;
        let (mut cursor, mut found) = (None, 0);
        loop {
            let page = self.copier.source.scan(cursor.as_deref(), &self.args.pattern, BATCH_KEYS).await?;
            self.copier.copy(database, &page.keys).await?;
            self.poll_changes().await?;
            found += page.keys.len() as u64;
            // The number of keys that match a pattern is unknown.
            let per_cent = (self.args.pattern == "*").then(|| (100 * found / size.max(1)).min(100));
            let bar =
                MemberProgressBar { name: format!("db{database}"), per_cent, text: format!("{found} keys") };
            self.runner.session.progress().show(self.so_far(), vec![bar]);
            let Some(next) = page.next else { return Ok(()) };
            cursor = Some(next);
        }
    }

    async fn follow(&mut self) -> Result<(), CliError> {
        let progress = self.runner.session.progress();
        self.copier.state.borrow_mut().is_following = true;
        progress.say("");
        if !self.runner.ui.format().is_for_machines() {
            self.runner.ui.aside("following changes; stop your applications, then press Ctrl-C\n");
        }
        loop {
            let is_last_round = self.copier.state.borrow().is_stopping;
            self.poll_changes().await?;
            let changed = self.tracker.iter_mut().flat_map(|tracker| std::mem::take(&mut tracker.changed));
            let changed: Vec<_> = changed.collect();
            progress.say(format!("following changes: {} keys behind; {}", changed.len(), self.so_far()));
            if !changed.is_empty() {
                self.copy_changes(&changed).await?;
            }
            if is_last_round {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn copy_changes(&mut self, keys: &[Vec<u8>]) -> Result<(), CliError> {
        // A changed key may be in a database that was empty until now.
        self.find_databases().await?;
        for database in self.databases.clone() {
            self.copier.select(database).await?;
            for batch in keys.chunks(BATCH_KEYS) {
                self.copier.copy(database, batch).await?;
                self.poll_changes().await?;
            }
        }
        Ok(())
    }

    async fn poll_changes(&mut self) -> Result<(), CliError> {
        match &mut self.tracker {
            Some(tracker) => tracker.poll().await,
            None => Ok(()),
        }
    }

    fn so_far(&self) -> String {
        self.copier.state.borrow().report.so_far()
    }
}

/// Parses a line of `INFO keyspace`, such as `db0:keys=5,expires=0`.
fn database_size(name: &str, value: &str) -> Option<(u32, u64)> {
    let keys = value.split(',').find_map(|field| field.strip_prefix("keys="))?;
    Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
}
