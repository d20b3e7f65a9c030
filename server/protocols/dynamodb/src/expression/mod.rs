//! Conditions, updates and projections.
//!
//! A request describes them with expressions, with legacy parameters such as `Expected`, or with PartiQL. All
//! three styles become the same trees. In the trees, the placeholders (`#name`, `:value`) are already replaced.

mod condition;
mod key_condition;
mod legacy;
mod member_types;
mod parameters;
mod parser;
mod path;
mod placeholders;
mod projection;
mod reserved;
mod update;

pub use self::condition::{Comparator, Condition, Operand};
pub use self::key_condition::KeyCondition;
pub use self::parameters::{ExpressionUse, Expressions};
pub use self::parser::{MAX_OPERATORS, check_in_operands, too_many_operators};
pub use self::path::{Path, PathStep};
pub use self::projection::Projection;
pub use self::reserved::is_reserved;
pub use self::update::{Update, UpdateAction, UpdateValue};

const ORDERED_TYPES: &[&str] = &["S", "N", "B"];

#[cfg(test)]
mod tests;
