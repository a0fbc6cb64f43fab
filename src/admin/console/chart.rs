//! Small SVG charts, built as strings. Colors come from CSS classes, so that they follow the light and dark themes.

pub mod matrix;
pub mod past;
pub mod timeline;
pub mod topology;
pub(crate) mod usage;
pub mod versions;

use std::fmt::Write as _;

use maud::{Markup, PreEscaped};

/// The size of a sparkline, in CSS pixels.
const SPARK_WIDTH: usize = 118;
const SPARK_HEIGHT: usize = 18;

/// Draws recent per-second values as a filled line, scaled to the maximum. The line is flat if there were no events.
pub fn sparkline(stats: &[u32], what: &str) -> Markup {
    let max = stats.iter().copied().max().unwrap_or(0);
    let last = stats.len().saturating_sub(1).max(1);
    let width = SPARK_WIDTH as f64;
    let height = SPARK_HEIGHT as f64;
    let mut line = String::new();
    for (index, figure) in stats.iter().enumerate() {
        let x = index as f64 * width / last as f64;
        let y = height - 1.0 - f64::from(*figure) * (height - 2.5) / f64::from(max.max(1));
        // Writing to a String cannot fail.
        let _ = write!(line, "{}{x:.0},{y:.1}", if index == 0 { "M" } else { "L" });
    }
    let quiet = if max == 0 { " quiet" } else { "" };
    PreEscaped(format!(
        "<svg class=\"spark{quiet}\" viewBox=\"0 0 {SPARK_WIDTH} {SPARK_HEIGHT}\" width=\"{SPARK_WIDTH}\" \
         height=\"{SPARK_HEIGHT}\" role=\"img\" aria-label=\"{what}: at most {max} per second in the last \
         minute\"><path class=\"area\" d=\"{line}L{SPARK_WIDTH},{SPARK_HEIGHT}L0,{SPARK_HEIGHT}Z\"/><path \
         class=\"line\" d=\"{line}\"/></svg>"
    ))
}

/// Draws a fraction from 0 to 1 as a bar.
pub fn bar(share: f64, class: &str) -> Markup {
    let width = (share.clamp(0.0, 1.0) * 48.0).max(if share > 0.0 { 1.0 } else { 0.0 });
    PreEscaped(format!(
        "<svg class=\"bar {class}\" viewBox=\"0 0 48 6\" width=\"48\" height=\"6\" aria-hidden=\"true\">\
         <rect class=\"rail\" width=\"48\" height=\"6\" rx=\"1.5\"/><rect class=\"fill\" width=\"{width:.1}\" height=\"6\" rx=\"1.5\"/></svg>"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparklines_and_bars_stay_within_bounds() {
        let text = sparkline(&[0, 5, 10, 0], "turns").into_string();
        assert!(text.contains("M0,17.0L39,9.2L79,1.5L118,17.0"), "{text}");
        assert!(sparkline(&[0; 59], "turns").into_string().contains("spark quiet"));
        assert!(sparkline(&[], "turns").into_string().contains("<svg"));
        assert!(bar(7.0, "").into_string().contains("width=\"48.0\""));
        assert!(bar(0.0, "").into_string().contains("width=\"0.0\""));
    }
}
