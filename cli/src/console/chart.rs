//! Line charts as SVG. The labels are HTML, so they keep their size in any window.

use maud::{Html, html};

use crate::cluster::activity::reports::{INTERVAL_MS, Series, Unit};
use crate::output::amounts::Millis;

/// The time axis has the first of these numbers of samples that fits: 5, 15 or 60 minutes.
const WIDTHS: [usize; 3] = [30, 90, 360];
/// The style sheet has this many colors.
const COLORS: usize = 8;
const HEIGHT: f64 = 100.0;

/// Charts with the same time axis.
pub struct Charts {
    width: usize,
}

impl Charts {
    pub fn for_samples(count: usize) -> Self {
        Self { width: WIDTHS.into_iter().find(|width| *width >= count).unwrap_or(count) }
    }

    pub fn draw(&self, title: &str, unit: Unit, lines: &[(&str, &Series)]) -> Html {
        let highest = lines.iter().filter_map(|(_, series)| series.highest()).fold(0.0, f64::max);
        let top = axis_end(highest, unit);
        let colored = || lines.iter().zip((0..COLORS).cycle());
        html! { figure.chart {
            figcaption { h3 { (title) } span.dim { "0 to " (unit.text(top)) } }
            svg viewBox={ "0 0 " (self.width) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label={ (title) ": up to " (unit.text(highest)) } {
                path.rule d={ "M0 0H" (self.width) "M0 50H" (self.width) "M0 100H" (self.width) } {}
                @for ((name, series), color) in colored() {
                    path class={ "line-" (color) } d=(self.path(series, top)) {
                        title { (name) ": up to " (unit.text(series.highest().unwrap_or(0.0))) }
                    }
                }
            }
            div.axis { span { (Millis(self.width as u64 * INTERVAL_MS)) " ago" } span { "now" } }
            p.legend { @for ((name, series), color) in colored() {
                span { i class={ "line-" (color) } {} (name) " " strong { (series.newest(unit)) } }
            } }
        } }
    }

    /// A missing value interrupts the line. A value between two gaps is a dot.
    fn path(&self, series: &Series, top: f64) -> String {
        let points = Vec::from_iter(
            (0..=self.width)
                .rev()
                .zip(&series.0)
                .map(|(x, value)| value.map(|value| format!("{x} {:.1}", HEIGHT * (1.0 - value / top)))),
        );
        let runs = points.split(Option::is_none).filter(|run| !run.is_empty());
        Vec::from_iter(
            runs.map(|run| format!("M{}h0", Vec::from_iter(run.iter().flatten().cloned()).join(" "))),
        )
        .concat()
    }
}

/// The next round number.
fn axis_end(highest: f64, unit: Unit) -> f64 {
    let highest = highest.max(1.0);
    if matches!(unit, Unit::Bytes) {
        return highest.log2().ceil().exp2();
    }
    let power = 10_f64.powf(highest.log10().floor());
    power * [1.0, 2.0, 5.0].into_iter().find(|step| step * power >= highest).unwrap_or(10.0)
}
