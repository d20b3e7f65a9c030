//! The content of a human-readable report, before it is fitted to the width of the terminal.

use std::fmt::Display;

use comfy_table::CellAlignment;

/// A report: a sequence of text lines and grids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Table {
    pub blocks: Vec<Block>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Block {
    Line(Cell),
    /// All columns have the same number of cells.
    Grid(Vec<Column>),
}

/// Builds a grid with a row for each item. Each column computes its cells from the items.
#[derive(Clone, Debug)]
pub struct Grid<T> {
    items: Vec<T>,
    pub columns: Vec<Column>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    pub title: String,
    pub align: CellAlignment,
    pub visibility: ColumnVisibility,
    /// On a narrow terminal, the column may be truncated to this width. Truncation is tried before dropping columns.
    pub min_width: Option<usize>,
    pub cells: Vec<Cell>,
}

/// When a column is shown. More important columns sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ColumnVisibility {
    /// The column is always shown, even with `-o short`.
    Always,
    /// The column is dropped if the terminal is too narrow. Columns with higher numbers are dropped first.
    IfRoom(u8),
    /// The column is shown only with `-o wide`.
    Wide,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cell {
    pub text: String,
    pub tone: Tone,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tone {
    Plain,
    Heading,
    Good,
    Warn,
    Bad,
    Dim,
}

impl Table {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn line(self, cell: impl Into<Cell>) -> Self {
        self.lines([cell])
    }

    pub fn lines<C: Into<Cell>>(mut self, cells: impl IntoIterator<Item = C>) -> Self {
        self.blocks.extend(cells.into_iter().map(|cell| Block::Line(cell.into())));
        self
    }

    pub fn grid<T>(mut self, grid: Grid<T>) -> Self {
        self.blocks.push(Block::Grid(grid.columns));
        self
    }
}

impl<T: Copy> Grid<T> {
    pub fn of(items: impl IntoIterator<Item = T>) -> Self {
        Self { items: items.into_iter().collect(), columns: Vec::new() }
    }

    pub fn left<C: Into<Cell>>(
        mut self,
        title: impl Into<String>,
        visibility: ColumnVisibility,
        cell: impl Fn(T) -> C,
    ) -> Self {
        let cells = self.items.iter().map(|item| cell(*item).into()).collect();
        let align = CellAlignment::Left;
        self.columns.push(Column { title: title.into(), align, visibility, min_width: None, cells });
        self
    }

    pub fn right<C: Into<Cell>>(
        self,
        title: impl Into<String>,
        visibility: ColumnVisibility,
        cell: impl Fn(T) -> C,
    ) -> Self {
        self.left(title, visibility, cell).with_last_column(|column| column.align = CellAlignment::Right)
    }

    /// Allows the most recently added column to be truncated to this width.
    pub fn may_be_cut(self, width: usize) -> Self {
        self.with_last_column(|column| column.min_width = Some(width))
    }

    fn with_last_column(mut self, change: impl FnOnce(&mut Column)) -> Self {
        if let Some(column) = self.columns.last_mut() {
            change(column);
        }
        self
    }
}

impl Cell {
    pub fn new(tone: Tone, text: impl ToString) -> Self {
        Self { text: text.to_string(), tone }
    }

    pub fn none() -> Self {
        Self::new(Tone::Dim, "-")
    }

    /// The value, or a dash.
    pub fn maybe(value: Option<impl Display>) -> Self {
        value.map_or_else(Self::none, Self::from)
    }
}

impl<T: Display> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::new(Tone::Plain, text)
    }
}
