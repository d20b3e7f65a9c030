//! Run the test suites of other projects, and collect their results.

mod archive;
mod lists;
pub mod runner;

use std::collections::BTreeMap;

pub use archive::SourceArchive;
pub use lists::TestList;

/// The results of one suite on one server.
#[derive(Debug, Default)]
pub struct Results {
    /// Several tests can have the same name. Each failure has a description.
    by_name: BTreeMap<String, Vec<Result<(), String>>>,
    /// Why the suite ended early.
    pub interruption: Option<String>,
}

impl Results {
    pub fn add(&mut self, name: &str, result: Result<(), String>) {
        self.by_name.entry(name.to_owned()).or_default().push(result);
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    pub fn of(&self, name: &str) -> &[Result<(), String>] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn passed(&self, name: &str) -> usize {
        self.of(name).iter().flatten().count()
    }

    /// Why a test has not passed.
    pub fn failure(&self, name: &str) -> &str {
        self.of(name).iter().find_map(|result| result.as_ref().err()).map_or("has not run", String::as_str)
    }

    pub fn failed(&self) -> usize {
        self.by_name.values().flatten().filter(|result| result.is_err()).count()
    }
}
