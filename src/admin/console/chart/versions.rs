//! Draws recent versions of the media table from left to right, with a line for each balancer that ends at its current
//! version. Versions are evenly spaced rather than to scale, because they are hours apart but propagate in
//! milliseconds.

use maud::{Markup, html};
use postroad_actors::media::status::{AgentStatus, BalancerStatus, VersionStatus};
use postroad_host::output::format::relative_time;

use crate::{console::grid::media::balancer_state, model::media::duration};

/// How many versions fit on a laptop screen.
const VERSIONS_MAX: usize = 10;

const COLUMN_WIDTH: usize = 96;
const HEADING_HEIGHT: usize = 36;
const ROW_HEIGHT: usize = 30;

/// The width of one character of a name. `STATE_WIDTH` is the width of the state label after the name.
const CHAR_WIDTH: usize = 8;
const STATE_WIDTH: usize = 64;

const fn middle(column: usize) -> usize {
    column * COLUMN_WIDTH + COLUMN_WIDTH / 2
}

/// Draws the chart. Names are on the right, next to the newest version, because a narrow screen shows that side.
pub fn draw(status: &AgentStatus) -> Markup {
    let versions: Vec<_> = status.versions.iter().take(VERSIONS_MAX).rev().collect();
    let longest = status.balancers.iter().map(|balancer| balancer.name.as_str().len()).max().unwrap_or(0);
    let width = versions.len() * COLUMN_WIDTH + longest * CHAR_WIDTH + STATE_WIDTH;
    let height = HEADING_HEIGHT + status.balancers.len() * ROW_HEIGHT + 4;
    html! {
        svg.versions width=(width) height=(height) role="img" aria-label="The versions of all balancers" {
            @for (column, version) in versions.iter().enumerate() {
                text.version x=(middle(column)) y="16" { title { (version.reason) } (version.version) }
                text x=(middle(column)) y="29" { (relative_time(version.at, status.now)) }
            }
            @for (row, balancer) in status.balancers.iter().enumerate() {
                (line(balancer, &versions, HEADING_HEIGHT + (row + 1) * ROW_HEIGHT - 7))
            }
        }
    }
}

fn line(balancer: &BalancerStatus, versions: &[&VersionStatus], y: usize) -> Markup {
    let name = &balancer.name;
    let end = versions.len() * COLUMN_WIDTH;
    let (state, severity) = balancer_state(balancer, versions.last().map(|version| version.version));
    let used = versions.iter().position(|version| version.used_by.contains(name));
    let first = versions.iter().position(|version| version.after_ms.get(name).is_some_and(Option::is_some));
    html! {
        g class=(severity.style().class()) {
            path.rail d={ "M0," (y) "H" (end - 8) } {}
            @if let (Some(first), Some(used)) = (first, used) { path d={ "M" (middle(first)) "," (y) "H" (middle(used)) } {} }
            @for (column, version) in versions.iter().enumerate() {
                @if let Some(after_ms) = version.after_ms.get(name) {
                    circle.missing[after_ms.is_none()] cx=(middle(column)) cy=(y) r="3" {}
                    text x=(middle(column)) y=(y - 9) { (after_ms.map_or_else(|| "not yet".to_owned(), duration)) }
                }
            }
            @if let Some(used) = used { circle cx=(middle(used)) cy=(y) r="5" {} }
            text.name x=(end) y=(y + 4) { (name) " " tspan { (state) } }
        }
    }
}
