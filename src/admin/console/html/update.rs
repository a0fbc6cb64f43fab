//! The Updates page: the progress of the latest rolling update, and the buttons that control it.

use maud::{Markup, html};
use postroad_actors::update::status::UpdateStatus;
use postroad_cluster::update::record::{Phase, RunState};

use super::{operation::button, table::section_with_buttons};
use crate::{
    console::{
        grid::update,
        operate::catalog::{self, Operation},
        page::{Page, read},
    },
    model::query::Query,
};

pub const PAGE: Page = Page {
    path: "/updates",
    name: "Updates",
    key: Some('u'),
    terminal_key: Some('u'),
    html: Some(|output, query| Ok(("Updates".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(vec![update::run(&read(output)?)])),
    ..Page::EMPTY
};

fn render(status: &UpdateStatus, query: &Query) -> Markup {
    let buttons = html! {
        @if let Some(run) = &status.run {
            @let phases = run.nodes.iter().map(|node| node.phase).collect::<Vec<Phase>>();
            @for operation in available_operations(run.state, &phases) { (button(operation.verb, operation, "")) }
        }
    };
    section_with_buttons("update", &update::run(status), &buttons, query)
}

/// The operations available for a run in this state, given its nodes' phases.
fn available_operations(state: RunState, phases: &[Phase]) -> &'static [Operation] {
    // A node that rolled back after the run finished needs a new update.
    let can_continue = phases.iter().any(|phase| *phase != Phase::Done) && !phases.contains(&Phase::Failed);
    match state {
        RunState::Running => &[catalog::PAUSE_UPDATE, catalog::ABANDON_UPDATE],
        RunState::Paused | RunState::Failed => &[catalog::RETRY_UPDATE, catalog::ABANDON_UPDATE],
        RunState::Finished if can_continue => &[catalog::RETRY_UPDATE],
        RunState::Finished | RunState::Abandoned => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_buttons_depend_on_run_state() {
        for (state, phase, expected) in [
            (RunState::Running, Phase::Draining, "Pause Abandon"),
            (RunState::Paused, Phase::Waiting, "Retry Abandon"),
            (RunState::Failed, Phase::Failed, "Retry Abandon"),
            (RunState::Finished, Phase::Absent, "Retry"),
            (RunState::Finished, Phase::Failed, ""),
            (RunState::Finished, Phase::Done, ""),
            (RunState::Abandoned, Phase::Waiting, ""),
        ] {
            let verbs: Vec<&str> =
                available_operations(state, &[Phase::Done, phase]).iter().map(|operation| operation.verb).collect();
            assert_eq!(verbs.join(" "), expected, "{state:?} with a node that is {phase:?}");
        }
    }
}
