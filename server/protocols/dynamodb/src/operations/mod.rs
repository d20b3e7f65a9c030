//! The operations of the API.

pub mod backups;
pub mod batches;
pub mod capacity;
pub mod items;
pub mod keys;
pub mod page;
pub mod policies;
pub mod queries;
#[cfg(test)]
mod reference;
pub mod settings;
pub mod statements;
pub mod streams;
pub mod tables;
pub mod tags;
pub mod transactions;
pub mod write;

use bytes::Bytes;

use crate::Json;
use crate::error::Result;
use crate::json_text::JsonText;
use crate::storage::Database;

/// Decides which roles an operation needs, and on which thread it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableAccess {
    Read,
    /// A read that may take long.
    Scan,
    Write,
    /// Changes tables, indexes or backups.
    Schema,
    /// PartiQL: `Scan` or `Write`, depending on the statements.
    Statements,
}

/// Runs in one transaction, and may run again after a conflict. An error undoes its writes.
type OperationFn<T> = fn(&Database<'_>, &Json) -> Result<T>;

#[derive(Clone, Copy, Debug)]
enum OperationHandler {
    Tree(OperationFn<Json>),
    Text(OperationFn<JsonText>),
}

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    pub name: &'static str,
    pub access: TableAccess,
    handler: OperationHandler,
    /// How the operation differs from AWS. Empty if it is complete.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the documentation from it"))]
    pub limits: &'static str,
}

impl Operation {
    pub const fn new(name: &'static str, access: TableAccess, run: OperationFn<Json>) -> Self {
        Self { name, access, handler: OperationHandler::Tree(run), limits: "" }
    }

    /// An operation whose response can contain items.
    pub const fn with_items(name: &'static str, access: TableAccess, run: OperationFn<JsonText>) -> Self {
        Self { name, access, handler: OperationHandler::Text(run), limits: "" }
    }

    pub const fn limits(self, limits: &'static str) -> Self {
        Self { limits, ..self }
    }

    /// Returns the body of the response.
    pub fn run(&self, db: &Database<'_>, body: &Json) -> Result<Bytes> {
        match self.handler {
            OperationHandler::Tree(run) => JsonText::new(run(db, body)?).finish(),
            OperationHandler::Text(run) => run(db, body)?.finish(),
        }
    }
}

const MODULES: &[&[Operation]] = &[
    items::OPERATIONS,
    queries::OPERATIONS,
    batches::OPERATIONS,
    transactions::OPERATIONS,
    statements::OPERATIONS,
    tables::OPERATIONS,
    tags::OPERATIONS,
    settings::OPERATIONS,
    policies::OPERATIONS,
    backups::OPERATIONS,
    streams::OPERATIONS,
];

pub fn all() -> impl Iterator<Item = &'static Operation> {
    MODULES.iter().copied().flatten()
}

pub fn find(name: &str) -> Option<&'static Operation> {
    all().find(|operation| operation.name == name)
}

/// An object with those members that have a value.
pub fn response<const N: usize>(members: [(&str, Option<JsonText>); N]) -> JsonText {
    JsonText::object(members.into_iter().filter_map(|(name, value)| Some((name, value?))))
}
