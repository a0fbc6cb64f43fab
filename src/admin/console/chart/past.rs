//! Draws past incidents as ticks above the health history slider. Tall red ticks mark times when servers received no
//! new connections, and short amber ticks mark times when probers could not reach them.

use std::fmt::Write as _;

use maud::{Markup, PreEscaped, html};
use postroad_core::time::WallTime;
use postroad_host::output::format::{duration, time_of_day};

use super::topology::text;
use crate::model::{health::Mesh, query::Query};

const WIDTH: f64 = 1_000.0;
const HEIGHT: f64 = 22.0;

/// The minimum tick height for a hidden server. `MISSED_HEIGHT` is the height for failed probes.
const HIDDEN_MIN: f64 = 12.0;
const MISSED_HEIGHT: f64 = 7.0;

/// The minimum tick width. Half a minute out of two hours would be hard to click.
const TICK_MIN: f64 = 5.0;

/// Draws the ticks. Each links to the start of its incident.
pub fn draw(mesh: &Mesh, selected: Option<WallTime>) -> Markup {
    let Some(first) = mesh.past.first().map(|moment| moment.at) else { return html! {} };
    let total_ms = mesh.now.since(first).as_millis().max(1) as f64;
    let x = |at: WallTime| WIDTH * (at.since(first).as_millis() as f64 / total_ms).min(1.0);
    let mut body = format!("<path class=\"base\" d=\"M0,{:.1}H{WIDTH}\"/>", HEIGHT - 0.5);
    for stretch in mesh.stretches() {
        let hidden = stretch.moment.verdicts.len();
        let missed = stretch.missed();
        let (class, height) = match (hidden, missed) {
            (0, 0) => continue,
            (0, _) => ("warn", MISSED_HEIGHT),
            _ => {
                let share = hidden as f64 / mesh.servers.len().max(hidden) as f64;
                ("bad", HIDDEN_MIN + (HEIGHT - HIDDEN_MIN) * share)
            }
        };
        let title = format!(
            "{}, for {}: {}",
            time_of_day(stretch.from),
            duration(stretch.to.since(stretch.from)),
            stretch.describe()
        );
        // Writing to a String cannot fail.
        let _ = write!(
            body,
            "<a href=\"{}\" class=\"{class}\" aria-label=\"{title}\"><title>{title}</title><rect x=\"{:.1}\" y=\"{:.1}\" \
             width=\"{:.1}\" height=\"{height:.1}\"/></a>",
            text(&Query::default().with("at", &stretch.from.0.to_string()).address("/health")),
            x(stretch.from),
            HEIGHT - height,
            (x(stretch.to) - x(stretch.from)).max(TICK_MIN),
            title = text(&title),
        );
    }
    if let Some(at) = selected {
        let _ = write!(body, "<path class=\"here\" d=\"M{:.1},0V{HEIGHT}\"/>", x(at));
    }
    PreEscaped(format!(
        "<svg class=\"past\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" preserveAspectRatio=\"none\" role=\"group\" \
         aria-label=\"Timeline of problems\">{body}</svg>"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::health::samples::{NOW, faulty, mesh};

    #[test]
    fn each_fault_links_to_its_start_time() {
        let mesh_of_faults = faulty(12, 3);
        let svg = draw(&mesh_of_faults, Some(NOW)).into_string();
        assert_eq!((svg.matches("class=\"bad\"").count(), svg.matches("class=\"warn\"").count()), (2, 1), "{svg}");
        for stretch in mesh_of_faults.stretches().iter().filter(|stretch| stretch.missed() > 0) {
            assert!(svg.contains(&format!("href=\"/health?at={}\"", stretch.from.0)), "{svg}");
        }
        let calm = Mesh { past: Vec::new(), ..mesh(&["a-1 ."]) };
        assert_eq!(draw(&calm, None).into_string(), "");
    }
}
