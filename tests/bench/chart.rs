//! A bar chart of ratios, as SVG.

const WIDTH: f64 = 720.0;
const LABEL_WIDTH: f64 = 220.0;
const LONGEST_BAR: f64 = 440.0;
const ROW_HEIGHT: f64 = 26.0;
const TOP: f64 = 44.0;

/// A dashed line marks the ratio 1. The texts must contain no markup.
pub fn ratios(title: &str, bars: &[(&str, f64)]) -> String {
    let scale = LONGEST_BAR / bars.iter().map(|(_, ratio)| *ratio).fold(1.0, f64::max);
    let bottom = TOP + ROW_HEIGHT * bars.len() as f64;
    let mut lines = vec![
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{}' font-family='sans-serif' font-size='13'>",
            bottom + 10.0
        ),
        "<rect width='100%' height='100%' fill='white'/>".to_owned(),
        format!("<text x='12' y='24' font-weight='bold'>{title}</text>"),
        format!(
            "<path d='M{:.0} {}V{bottom}' stroke='gray' stroke-dasharray='3'/>",
            LABEL_WIDTH + scale,
            TOP - 8.0
        ),
    ];
    for (row, (label, ratio)) in bars.iter().enumerate() {
        let (y, width) = (TOP + ROW_HEIGHT * row as f64, ratio * scale);
        let colour = if *ratio < 1.0 { "#d55e00" } else { "#0072b2" };
        lines.extend([
            format!("<text x='{LABEL_WIDTH}' y='{y}' dx='-8' dy='14' text-anchor='end'>{label}</text>"),
            format!("<rect x='{LABEL_WIDTH}' y='{y}' width='{width:.0}' height='18' fill='{colour}'/>"),
            format!("<text x='{:.0}' y='{y}' dx='6' dy='14'>{ratio:.2}</text>", LABEL_WIDTH + width),
        ]);
    }
    lines.join("\n") + "\n</svg>\n"
}
