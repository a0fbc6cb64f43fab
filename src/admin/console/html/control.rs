//! The Control page: the control plane's members and terms, each node's policy, and unreachable relays.

use maud::{Markup, html};
use postroad_actors::control::status::ControlView;
use postroad_cluster::printable::some;

use super::{
    operation::button,
    table::{section, section_with_buttons},
};
use crate::{
    console::{
        grid,
        operate::catalog,
        page::{Page, read},
    },
    model::{
        causes::by_cause,
        control::{Group, RelayReachability},
        query::Query,
    },
};

pub const PAGE: Page = Page {
    path: "/control",
    name: "Control",
    key: Some('c'),
    terminal_key: Some('4'),
    html: Some(|output, query| Ok(("Control".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grid::control(&read(output)?))),
    ..Page::EMPTY
};

fn render(group: &Group, query: &Query) -> Markup {
    let buttons = group.view.as_ref().map_or_default(step_down);
    let lifetimes = html! {
        (button("Change the policy lease", &catalog::POLICY_LEASE, ""))
        (button("Change the grant lifetime", &catalog::GRANT_LIFETIME, ""))
    };
    html! {
        (section_with_buttons("control-members", &grid::control::members(group), &buttons, query))
        div.columns id="control-terms" {
            (section(&grid::control::terms(group), query))
            (suspicions(&group.suspicions))
        }
        (section_with_buttons("control-policies", &grid::control::policies(group), &lifetimes, query))
    }
}

/// The button that changes the leader, if another voter could lead.
pub(super) fn step_down(view: &ControlView) -> Markup {
    let has_successor = view.voters().any(|member| Some(member.id) != view.leader && member.live != Some(false));
    html! { @if view.leader.is_some() && has_successor { (button("Change the leader", &catalog::STEP_DOWN, "")) } }
}

fn suspicions(suspicions: &[RelayReachability]) -> Markup {
    html! {
        section {
            h2 { "Unreachable relays" small { "from at least one node" } }
            @if suspicions.is_empty() { p.empty { "All nodes can reach all relays." } }
            @else { @for suspicion in suspicions {
                div.(if suspicion.believed { "suspicion bad" } else { "suspicion warn" }) {
                    p { b { (suspicion.relay) } @if suspicion.believed { " is considered unreachable" } @else { " is still considered reachable" } }
                    @let missed = suspicion.unreachable_from.len();
                    @let reached = suspicion.reachable_from.len();
                    p.muted { "Unreachable from " (missed) " of " (missed + reached) " nodes" }
                    ul {
                        @for cause in by_cause(suspicion.unreachable_from.iter().map(|(node, why)| (node, why))) { li { (cause) } }
                        @if reached > 0 { li.muted { "reachable from " (some(suspicion.reachable_from.iter().map(|(node, _)| node))) } }
                    }
                }
            } }
        }
    }
}
