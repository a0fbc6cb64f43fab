//! The workload pages: the list of workloads, the page for one workload, and its rollouts.
//!
//! - `detail`: the page for one workload
//! - `buttons`: the operations available in its current state
//! - `remedy`: the operation that would help
//! - `progress`: the operations in progress

mod buttons;
pub(in crate::console) mod detail;
mod progress;
pub(super) mod remedy;
#[cfg(test)]
mod tests;
mod timeline;

use maud::{Markup, html};

use super::{operation::button, table::section};
use crate::{
    api::types::{Workload, WorkloadHistory, WorkloadPage},
    console::{
        grid::{Grid, backups::backups, data::data, rollout, workload::workloads},
        operate::catalog,
        page::{Page, read},
    },
    model::query::Query,
};

pub const PAGE: Page = Page {
    path: "/workloads",
    name: "Workloads",
    key: Some('l'),
    terminal_key: Some('8'),
    html: Some(|output, query| {
        let grids = grids(&read(output)?);
        Ok((
            "Workloads".to_owned(),
            html! { div #lists { @for grid in &grids { (section(grid, query)) } } (adoptable()) },
        ))
    }),
    grids: Some(|output| Ok(grids(&read(output)?))),
    ..Page::EMPTY
};

/// The top of this page needs only one API response. The server fetches the other parts.
pub(super) const DETAIL: Page = Page {
    path: "/workloads/NAME",
    name: "Workload",
    html: Some(|output, query| {
        let workload: Workload = read(output)?;
        Ok((workload.name.to_string(), detail::top(&workload, None, None, None, query)))
    }),
    ..Page::EMPTY
};

pub const ROLLOUTS: Page = Page {
    path: "/rollouts/NAME",
    name: "Rollouts",
    html: Some(|output, query| {
        let history: WorkloadHistory = read(output)?;
        Ok((format!("Rollouts of {}", history.name), rollouts(&history, query)))
    }),
    ..Page::EMPTY
};

fn grids(page: &WorkloadPage) -> Vec<Grid> {
    [workloads(page)].into_iter().chain(data(page)).chain(backups(page)).collect()
}

/// A placeholder for the adoptable containers. The script loads the list, because only an operator may see it.
fn adoptable() -> Markup {
    html! {
        section #adoptable {
            h2 { "Running on the hosts" small { "containers and Compose projects that could be adopted" } }
            div data-own="adoptable" data-fragment="/adoptable" {
                p.muted { "Only operators can see these. Open the console with " code { "postroad console --web" } "." }
            }
            p { (button("Adopt by name", &catalog::ADOPT, "")) }
        }
    }
}

fn rollouts(history: &WorkloadHistory, query: &Query) -> Markup {
    let revisions = rollout::revisions(history, "runs", |revision| revision.spec.summary());
    let grids = [rollout::placements(history), rollout::rollouts(history), revisions.class("traffic")];
    html! { @for grid in &grids { (section(grid, query)) } }
}
