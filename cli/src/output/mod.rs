//! Formats tables, errors and selected values as text. Prints nothing.

pub mod amounts;
pub mod failure;
pub mod grid;
pub mod human;
pub mod layout;
pub mod notation;
pub mod query;
mod states;
pub mod theme;

pub use grid::{Block, Cell, Column, ColumnVisibility, Grid, Table, Tone};
pub use query::Query;
pub(crate) use states::states;
pub use theme::Theme;
