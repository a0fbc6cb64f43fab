//! Draws a trace as an SVG timeline, with one lane per actor, grouped by node. Waiting is a thin line, handling is a
//! thick bar, and long idle gaps are collapsed.

use std::fmt::Write as _;

use maud::{Markup, PreEscaped};
use postroad_core::collect::StableSort;
use postroad_host::output::format::microseconds;

use super::topology::text;
use crate::model::{
    query::Query,
    trace::{Trace, TraceSpan},
};

const WIDTH: f64 = 1_080.0;
/// The left edge of the lanes. Their labels are to the left of it.
const LEFT: f64 = 196.0;
const RIGHT: f64 = WIDTH - 14.0;
const LANE_HEIGHT: f64 = 22.0;
const NODE_HEIGHT: f64 = 24.0;
/// The width of a collapsed gap.
const GAP_WIDTH: f64 = 44.0;
/// The minimum width of a stretch with events.
const STRETCH_MIN: f64 = 26.0;
/// The maximum number of stretches. Shorter gaps are drawn to scale.
const STRETCHES_MAX: usize = 9;
/// The maximum number of lanes. The remaining steps are only shown in the table.
const LANES_MAX: usize = 80;

/// A period that contains events, and its horizontal extent in the chart.
struct Stretch {
    from: u64,
    to: u64,
    left: f64,
    right: f64,
}

/// Maps times to x coordinates.
struct Scale(Vec<Stretch>);

impl Scale {
    fn from_steps(steps: &[TraceSpan]) -> Self {
        let duration = |step: &TraceSpan| {
            let end = step.after_us.saturating_add(step.took_us.unwrap_or(0));
            (step.after_us.saturating_sub(step.waited_us), end)
        };
        let mut spans: Vec<(u64, u64)> = steps.iter().map(duration).collect();
        spans.stable_sort();
        let last = spans.iter().map(|(_, to)| *to).max().unwrap_or(0);
        // Collapse gaps that are long relative to the trace. Raise the threshold until few enough stretches remain.
        let mut min = last / 16;
        let mut stretches = merged(&spans, min);
        while stretches.len() > STRETCHES_MAX {
            min = min.saturating_mul(2).saturating_add(1);
            stretches = merged(&spans, min);
        }
        let gaps = GAP_WIDTH * stretches.len().saturating_sub(1) as f64;
        let floors = STRETCH_MIN * stretches.len() as f64;
        let available_width = (RIGHT - LEFT - gaps - floors).max(0.0);
        let active = stretches.iter().map(|(from, to)| to - from).sum::<u64>().max(1) as f64;
        let mut left = LEFT;
        let placed = stretches.into_iter().map(|(from, to)| {
            let right = left + STRETCH_MIN + available_width * (to - from) as f64 / active;
            let stretch = Stretch { from, to, left, right };
            left = right + GAP_WIDTH;
            stretch
        });
        Self(placed.collect())
    }

    fn x(&self, us: u64) -> f64 {
        let found = self.0.iter().rfind(|stretch| stretch.from <= us);
        let Some(stretch) = found.or(self.0.first()) else { return LEFT };
        let share =
            (us.clamp(stretch.from, stretch.to) - stretch.from) as f64 / (stretch.to - stretch.from).max(1) as f64;
        stretch.left + share * (stretch.right - stretch.left)
    }
}

/// Merges sorted spans that are at most `min` apart.
fn merged(spans: &[(u64, u64)], min: u64) -> Vec<(u64, u64)> {
    let mut stretches: Vec<(u64, u64)> = Vec::new();
    for (from, to) in spans {
        match stretches.last_mut() {
            Some((_, end)) if *from <= end.saturating_add(min) => *end = (*end).max(*to),
            _ => stretches.push((*from, *to)),
        }
    }
    stretches
}

/// One row of the timeline.
struct Lane<'a> {
    node: &'a str,
    place: &'a str,
    y: f64,
}

struct Drawing<'a> {
    page: &'a Trace,
    scale: Scale,
    lanes: Vec<Lane<'a>>,
    background: String,
    connectors: String,
    bars: String,
    height: f64,
}

/// Draws the timeline.
pub fn draw(page: &Trace) -> Markup {
    let scale = Scale::from_steps(&page.steps);
    let mut drawing = Drawing {
        page,
        scale,
        lanes: Vec::new(),
        background: String::new(),
        connectors: String::new(),
        bars: String::new(),
        height: 22.0,
    };
    drawing.lay_out();
    drawing.draw_unreachable();
    drawing.axis();
    for at in 0..page.steps.len() {
        drawing.step(at);
    }
    let Drawing { background, connectors, bars, height, .. } = drawing;
    PreEscaped(format!(
        "<svg class=\"timeline\" viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"The steps of the trace over \
         time; the table below has the same data\">{background}{connectors}{bars}</svg>",
        height + 8.0
    ))
}

impl<'a> Drawing<'a> {
    /// Lays out the lanes under their nodes, in the order in which the trace first reaches them.
    fn lay_out(&mut self) {
        let page = self.page;
        for node in &page.nodes {
            self.heading(node, "node");
            for step in page.steps.iter().filter(|step| step.node == *node) {
                let known = self.lanes.iter().any(|lane| lane.node == node && lane.place == step.place);
                if known || self.lanes.len() >= LANES_MAX {
                    continue;
                }
                let y = self.height + LANE_HEIGHT / 2.0;
                let short = step.shown_place().strip_prefix("node/").unwrap_or(step.shown_place());
                let _ = write!(
                    self.background,
                    "<line class=\"lane\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.0}\" y2=\"{y:.0}\"/>\
                     <text class=\"place\" x=\"18\" y=\"{:.0}\">{}</text>",
                    y + 4.0,
                    text(&truncate(short, 27))
                );
                self.lanes.push(Lane { node, place: &step.place, y });
                self.height += LANE_HEIGHT;
            }
        }
    }

    fn heading(&mut self, name: &str, class: &str) {
        let _ = write!(
            self.background,
            "<text class=\"{class}\" x=\"4\" y=\"{:.0}\">{}</text>",
            self.height + NODE_HEIGHT - 8.0,
            text(&truncate(name, 24))
        );
        self.height += NODE_HEIGHT;
    }

    /// Draws a full-width bar for each unresponsive node, because it may have had steps at any time.
    fn draw_unreachable(&mut self) {
        for silent in self.page.silent.iter().take(12) {
            let y = self.height + 5.0;
            let _ = write!(
                self.background,
                "<rect class=\"unheard\" x=\"{LEFT}\" y=\"{y:.0}\" width=\"{:.0}\" height=\"14\" rx=\"3\"/><text \
                 class=\"unheard\" x=\"{:.0}\" y=\"{:.0}\">no response: its steps are unknown</text>",
                RIGHT - LEFT,
                LEFT + 8.0,
                y + 11.0
            );
            self.heading(&silent.node, "node gone");
        }
    }

    /// Draws the start time of each stretch and the length of the gap before it.
    fn axis(&mut self) {
        let mut before: Option<&Stretch> = None;
        for stretch in &self.scale.0 {
            let label = microseconds(stretch.from);
            let label = if stretch.from == 0 { "0" } else { &label };
            let _ = write!(
                self.background,
                "<line class=\"tick\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"16\" y2=\"{:.0}\"/>\
                 <text class=\"axis\" x=\"{x:.1}\" y=\"11\">{label}</text>",
                self.height,
                x = stretch.left,
            );
            if let Some(before) = before {
                let left = before.right + 4.0;
                let middle = before.right + GAP_WIDTH / 2.0;
                let _ = write!(
                    self.background,
                    "<rect class=\"gap\" x=\"{left:.1}\" y=\"18\" width=\"{:.1}\" height=\"{:.0}\"/>\
                     <text class=\"skipped\" x=\"{middle:.1}\" y=\"28\">{}</text>",
                    GAP_WIDTH - 8.0,
                    self.height - 18.0,
                    text(&microseconds(stretch.from - before.to))
                );
            }
            before = Some(stretch);
        }
    }

    fn lane(&self, step: &TraceSpan) -> Option<&Lane<'a>> {
        self.lanes.iter().find(|lane| lane.node == step.node && lane.place == step.place)
    }

    fn step(&mut self, at: usize) {
        let step = &self.page.steps[at];
        let Some(y) = self.lane(step).map(|lane| lane.y) else { return };
        let sent = self.scale.x(step.after_us.saturating_sub(step.waited_us));
        let left = self.scale.x(step.after_us);
        let right = self.scale.x(step.after_us.saturating_add(step.took_us.unwrap_or(0))).max(left + 3.0);
        if left - sent > 0.5 {
            let _ = write!(
                self.bars,
                "<line class=\"wait\" x1=\"{sent:.1}\" x2=\"{left:.1}\" y1=\"{y:.0}\" y2=\"{y:.0}\"/>"
            );
        }
        if let Some(cause) = step.cause.map(|cause| &self.page.steps[cause])
            && let Some(from) = self.lane(cause).map(|lane| lane.y)
        {
            let x = self.scale.x(cause.after_us).min(sent);
            let _ = write!(
                self.connectors,
                "<path class=\"leads\" d=\"M{x:.1},{from:.0}C{:.1},{from:.0} {:.1},{y:.0} {sent:.1},{y:.0}\"/>",
                x.midpoint(sent),
                x.midpoint(sent),
            );
        }
        let class = if step.failure.is_some() { "turn failed" } else { "turn" };
        let took = step.took_us.map_or_else(|| "running".to_owned(), microseconds);
        let title =
            format!("{} from {}, waited {}, {took}", step.kind, step.shown_sender(), microseconds(step.waited_us));
        let bar = format!(
            "<rect class=\"{class}\" x=\"{left:.1}\" y=\"{:.0}\" width=\"{:.1}\" height=\"12\" rx=\"2\"><title>{}</title></rect>",
            y - 6.0,
            right - left,
            text(&title)
        );
        match step.event {
            Some(event) => {
                let query = Query::default().with("node", &step.node).with("at", &event.to_string());
                let href = text(&query.address(&format!("/actor/{}", step.place)));
                let _ = write!(self.bars, "<a href=\"{href}\">{bar}</a>");
            }
            None => self.bars.push_str(&bar),
        }
        self.label(at, right, y);
    }

    /// Labels a bar with the message's kind, if there is enough space before the next bar in the lane.
    fn label(&mut self, at: usize, right: f64, y: f64) {
        let step = &self.page.steps[at];
        let words = truncate(&step.kind, 26);
        let width = words.chars().count() as f64 * 6.1 + 8.0;
        let same = |other: &&TraceSpan| other.node == step.node && other.place == step.place;
        let next = self.page.steps[at + 1..].iter().find(same);
        let until = next.map_or(RIGHT, |next| self.scale.x(next.after_us.saturating_sub(next.waited_us)));
        if right + width <= until {
            let _ = write!(
                self.bars,
                "<text class=\"kind\" x=\"{:.1}\" y=\"{:.0}\">{}</text>",
                right + 4.0,
                y + 4.0,
                text(&words)
            );
        }
    }
}

/// Truncates text to `max` characters. Keeps the end, which is more useful than the start.
fn truncate(text: &str, max: usize) -> String {
    let count = text.chars().count();
    if count <= max { text.to_owned() } else { ['…'].into_iter().chain(text.chars().skip(count - max + 1)).collect() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use postroad_core::{time::WallTime, trace::TraceId};

    use super::*;
    use crate::model::trace::{NodeTrace, UnreachableNode, trace};

    fn step(node: &str, place: &str, began_us: u64, took_us: u64) -> TraceSpan {
        TraceSpan {
            node: node.into(),
            place: place.into(),
            event: Some(7),
            kind: "a<b".into(),
            sender: "outside".into(),
            began_us,
            after_us: 0,
            waited_us: 0,
            took_us: Some(took_us),
            effects: Vec::new(),
            failure: None,
            cause: None,
            place_name: None,
            sender_name: None,
        }
    }

    #[test]
    fn long_gaps_are_skipped_and_order_is_kept() {
        let steps: Vec<TraceSpan> = [0, 100, 5_000_000, 5_000_400]
            .into_iter()
            .map(|at| TraceSpan { after_us: at, ..step("a", "x", 0, 50) })
            .collect();
        let scale = Scale::from_steps(&steps);
        assert_eq!(scale.0.len(), 2, "expected one five-second gap");
        let places: Vec<f64> = steps.iter().map(|step| scale.x(step.after_us)).collect();
        assert!(places.windows(2).all(|pair| pair[0] < pair[1]), "{places:?}");
        assert!(places.iter().all(|x| (LEFT..=RIGHT).contains(x)), "{places:?}");
        // Everything stays within bounds, no matter how many gaps there are.
        let many: Vec<TraceSpan> =
            (0..200).map(|at| TraceSpan { after_us: at * at * 1_000_000, ..step("a", "x", 0, 1) }).collect();
        let scale = Scale::from_steps(&many);
        assert!(scale.0.len() <= STRETCHES_MAX && scale.x(200 * 200 * 1_000_000) <= RIGHT + 0.1);
        assert!((Scale::from_steps(&[]).x(5) - LEFT).abs() < f64::EPSILON);
        // Nodes can report arbitrary times.
        let last =
            |at: u64| TraceSpan { after_us: u64::MAX - at * 1_000, took_us: Some(2_000), ..step("a", "x", 0, 1) };
        let scale = Scale::from_steps(&(0..20).map(last).chain([step("a", "x", 0, 1)]).collect::<Vec<_>>());
        assert!(scale.0.len() <= STRETCHES_MAX && scale.x(u64::MAX) <= RIGHT + 0.1);
    }

    #[test]
    fn draws_every_lane_and_unreachable_node() {
        let part =
            NodeTrace { steps: vec![step("ams", "node/self", 1_000, 50), step("ams", "api", 900, 5)], cut: false };
        let unreachable = vec![UnreachableNode { node: "par".into(), reason: "gone".into() }];
        let page = trace(TraceId::unsampled(1), WallTime(1), vec![("ams".into(), part)], unreachable, &BTreeMap::new());
        let text = draw(&page).into_string();
        assert!(
            text.contains(">self</text>") && text.contains(">api</text>") && text.contains(">par</text>"),
            "{text}"
        );
        assert!(text.contains("no response: its steps are unknown"), "{text}");
        assert!(text.contains("/actor/node/self?at=7&amp;node=ams") && text.contains("a&lt;b"), "{text}");
        assert_eq!(truncate("node/links/link-1", 9), "…s/link-1");
    }
}
