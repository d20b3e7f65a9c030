//! Fits a grid into the width of the terminal.
//!
//! First, long texts are truncated. Then columns are dropped, starting with the least important column. Any remaining
//! room is filled with narrower columns, even if they are less important. If even the required columns do not fit, each
//! row is printed as a block of `TITLE value` lines.

use comfy_table::{ColumnConstraint, Row, Table, presets};
use unicode_width::UnicodeWidthStr;

use super::{Cell, Column, ColumnVisibility, Theme, Tone};

const GAP: usize = 2;

/// The rendered text, and the titles of the dropped columns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rendered {
    pub text: String,
    pub hidden: Vec<String>,
}

/// Whether to drop columns that do not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnSelection {
    Fitting,
    Everything,
}

pub fn lay_out(grid: &[Column], theme: &Theme, selection: ColumnSelection) -> Rendered {
    let mut grid = grid.to_vec();
    // Convert to ASCII before measuring widths, because a replacement may be wider than the original character.
    for cell in grid.iter_mut().flat_map(|column| &mut column.cells) {
        cell.text = theme.transliterate(&cell.text);
    }
    let everything = selection == ColumnSelection::Everything;
    let wanted: Vec<&Column> =
        grid.iter().filter(|column| everything || column.visibility != ColumnVisibility::Wide).collect();
    let limit = theme.width.filter(|_| !everything).unwrap_or(usize::MAX);
    let (shown, hidden) = fitting(&wanted, limit);
    if min_total_width(&shown) > limit {
        return Rendered { text: as_records(&wanted, theme, limit), hidden: Vec::new() };
    }
    let hidden = hidden.iter().map(|column| column.title.clone()).collect();
    Rendered { text: as_columns(&shown, &widths(&shown, limit), theme), hidden }
}

/// The rows for `-o short`: only the required columns, without headings.
pub fn short(grid: &[Column]) -> String {
    let required: Vec<&Column> =
        grid.iter().filter(|column| column.visibility == ColumnVisibility::Always).collect();
    let line = |row: Vec<&Cell>| {
        let words: Vec<&str> = row.iter().map(|cell| cell.text.as_str()).collect();
        words.join(" ") + "\n"
    };
    rows(&required).map(line).collect()
}

pub fn rows<'a>(columns: &[&'a Column]) -> impl Iterator<Item = Vec<&'a Cell>> {
    let count = columns.first().map_or(0, |column| column.cells.len());
    (0..count).map(move |at| columns.iter().filter_map(|column| column.cells.get(at)).collect())
}

/// Returns the columns that fit and the columns that are dropped, each in their original order.
fn fitting<'a>(columns: &[&'a Column], limit: usize) -> (Vec<&'a Column>, Vec<&'a Column>) {
    let mut by_importance = columns.to_vec();
    by_importance.sort_by_key(|column| column.visibility);
    let mut shown: Vec<&Column> = Vec::new();
    for column in by_importance {
        shown.push(column);
        if column.visibility != ColumnVisibility::Always && min_total_width(&shown) > limit {
            shown.pop();
        }
    }
    columns.iter().copied().partition(|column| shown.iter().any(|one| std::ptr::eq(*one, *column)))
}

fn min_total_width(columns: &[&Column]) -> usize {
    let gaps = GAP * columns.len().saturating_sub(1);
    columns.iter().copied().map(cut_width).sum::<usize>() + gaps
}

/// Returns the width of each column. Spare space is given to truncated columns, from left to right.
fn widths(columns: &[&Column], limit: usize) -> Vec<usize> {
    let mut room = limit.saturating_sub(min_total_width(columns));
    let width = |column: &&Column| {
        let min = cut_width(column);
        let extra = room.min(natural_width(column) - min);
        room -= extra;
        min + extra
    };
    columns.iter().map(width).collect()
}

/// The smallest width to which the column may be truncated.
fn cut_width(column: &Column) -> usize {
    let cut = column.min_width.map_or(usize::MAX, |cut| cut.max(column.title.width()));
    natural_width(column).min(cut)
}

fn natural_width(column: &Column) -> usize {
    let cells = column.cells.iter().map(|cell| cell.text.width());
    cells.max().unwrap_or(0).max(column.title.width())
}

fn as_columns(columns: &[&Column], widths: &[usize], theme: &Theme) -> String {
    let row = |cells: Vec<comfy_table::Cell>| {
        let mut row = Row::from(cells);
        row.max_height(1);
        row
    };
    let mut table = borderless();
    table.set_truncation_indicator(if theme.ascii { "..." } else { "…" });
    table.set_header(row(columns.iter().map(|column| title_cell(column, theme)).collect()));
    table.add_rows(
        rows(columns).map(|cells| row(cells.into_iter().map(|cell| text_cell(cell, theme)).collect())),
    );
    for ((column, width), drawn) in columns.iter().zip(widths).zip(table.column_iter_mut()) {
        // Cut at any character, not only between words.
        drawn.set_delimiter('\0');
        drawn.set_cell_alignment(column.align);
        fix_width(drawn, *width, GAP);
    }
    table.trim_fmt() + "\n"
}

/// One `TITLE value` line for each cell, and an empty line between rows.
fn as_records(columns: &[&Column], theme: &Theme, limit: usize) -> String {
    let title_width = columns.iter().map(|column| column.title.width()).max().unwrap_or(0);
    let mut table = borderless();
    for (number, row) in rows(columns).enumerate() {
        if number > 0 {
            table.add_row(["", ""]);
        }
        for (column, cell) in columns.iter().zip(row).filter(|(_, cell)| !cell.text.is_empty()) {
            table.add_row([title_cell(column, theme), text_cell(cell, theme)]);
        }
    }
    let room = limit.saturating_sub(title_width + GAP).max(8);
    for (column, (width, gap)) in table.column_iter_mut().zip([(title_width, GAP), (room, 0)]) {
        fix_width(column, width, gap);
    }
    table.trim_fmt() + "\n"
}

fn borderless() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table
}

fn title_cell(column: &Column, theme: &Theme) -> comfy_table::Cell {
    comfy_table::Cell::new_owned(theme.paint(Tone::Heading, &column.title))
}

fn text_cell(cell: &Cell, theme: &Theme) -> comfy_table::Cell {
    comfy_table::Cell::new_owned(theme.paint(cell.tone, &cell.text))
}

fn fix_width(column: &mut comfy_table::Column, width: usize, gap: usize) {
    let fixed = |width| u16::try_from(width).unwrap_or(u16::MAX);
    column.set_padding((0, fixed(gap)));
    column.set_constraint(ColumnConstraint::Absolute(comfy_table::Width::Fixed(fixed(width + gap))));
}

/// Breaks a text between words, or within a word that is longer than a line.
pub fn wrap(text: &str, room: usize) -> Vec<String> {
    let mut table = borderless();
    table.add_row([text]);
    table.column_iter_mut().for_each(|column| fix_width(column, room, 0));
    table.trim_fmt().lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::output::Grid;

    fn theme(columns: usize) -> Theme {
        Theme { width: Some(columns), ..Theme::PLAIN }
    }

    fn grid() -> Vec<Column> {
        let grid = Grid::of([("n1", 7, "9f2c1e", "aa"), ("n2-tokyo", 12345, "", "bb")])
            .left("NODE", ColumnVisibility::Always, |row| row.0)
            .right("LAG", ColumnVisibility::IfRoom(1), |row| row.1)
            .left("BUILD", ColumnVisibility::IfRoom(2), |row| row.2)
            .left("STORE", ColumnVisibility::Wide, |row| row.3);
        grid.columns
    }

    #[test]
    fn drops_the_least_important_columns_first() {
        let full = lay_out(&grid(), &theme(80), ColumnSelection::Fitting);
        assert_eq!(full.text, "NODE        LAG  BUILD\nn1            7  9f2c1e\nn2-tokyo  12345\n");
        assert!(full.hidden.is_empty());
        let less = lay_out(&grid(), &theme(16), ColumnSelection::Fitting);
        assert_eq!(less.text, "NODE        LAG\nn1            7\nn2-tokyo  12345\n");
        assert_eq!(less.hidden, ["BUILD"]);
    }

    #[test]
    fn keeps_a_narrow_column_if_a_wider_one_does_not_fit() {
        let mut wide = grid();
        wide[1].cells[0] = "a load that is long".into();
        let less = lay_out(&wide, &theme(20), ColumnSelection::Fitting);
        assert!(less.text.starts_with("NODE      BUILD\n"), "{}", less.text);
        assert_eq!(less.hidden, ["LAG"]);
    }

    #[test]
    fn prints_rows_as_blocks_on_very_narrow_terminals() {
        let text = lay_out(&grid(), &theme(7), ColumnSelection::Fitting).text;
        assert!(text.starts_with("NODE   n1\nLAG    7\nBUILD  9f2c1e\n\nNODE   n2-tokyo\n"), "{text}");
    }

    #[test]
    fn cuts_texts_before_dropping_columns() {
        let mut grid_with_remarks = grid();
        grid_with_remarks[2].min_width = Some(6);
        grid_with_remarks[2].cells[1] = "a remark that is long".into();
        let text = |columns| lay_out(&grid_with_remarks, &theme(columns), ColumnSelection::Fitting);
        assert!(text(80).text.contains("a remark that is long"));
        assert!(text(30).text.contains("  12345  a remark tha…\n"), "{}", text(30).text);
        assert!(text(23).hidden.is_empty());
        assert_eq!(text(22).hidden, ["BUILD"]);
    }

    #[test]
    fn the_wide_layout_shows_everything_at_any_width() {
        let wide = lay_out(&grid(), &theme(10), ColumnSelection::Everything);
        assert!(wide.text.starts_with("NODE        LAG  BUILD   STORE\n"));
    }

    #[test]
    fn the_short_layout_prints_only_required_columns() {
        assert_eq!(short(&grid()), "n1\nn2-tokyo\n");
    }

    #[test]
    fn colors_do_not_change_the_layout() {
        let mut red = grid();
        red[1].cells[0].tone = Tone::Bad;
        let colour = Theme { colour: true, ..theme(80) };
        let text = lay_out(&red, &colour, ColumnSelection::Fitting).text;
        assert!(text.contains("\u{1b}["));
        let stripped = anstream::adapter::strip_str(&text).to_string();
        assert_eq!(stripped, lay_out(&grid(), &theme(80), ColumnSelection::Fitting).text);
    }

    proptest! {
        #[test]
        fn wrapped_lines_fit_and_lose_nothing(text in "[a-zäß ]{0,120}", room in 1usize..40) {
            let lines = wrap(&text, room);
            prop_assert!(lines.iter().all(|line| line.width() <= room));
            let letters = |text: &str| text.chars().filter(|letter| !letter.is_whitespace()).collect::<String>();
            prop_assert_eq!(letters(&lines.concat()), letters(&text));
        }
    }
}
