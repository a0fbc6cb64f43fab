//! The Media page: the same tables as in the terminal, plus a timeline of each balancer's table version.

use maud::{Markup, html};
use postroad_actors::media::status::AgentStatus;

use super::table;
use crate::{
    console::{
        chart::versions,
        grid::{Grid, media},
        page::{Page, read},
    },
    model::{media::is_own_status, query::Query},
};

pub const PAGE: Page = Page {
    path: "/media",
    name: "Media",
    key: Some('m'),
    terminal_key: Some('9'),
    html: Some(|output, query| Ok(("Media".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grids(&read(output)?))),
    ..Page::EMPTY
};

fn grids(status: &AgentStatus) -> Vec<Grid> {
    let history = (!status.versions.is_empty()).then(|| media::history(status));
    media::status(status).into_iter().chain(history).collect()
}

fn render(status: &AgentStatus, query: &Query) -> Markup {
    let section = |grid: &Grid| table::section(grid, query);
    if status.table.is_none() && !is_own_status(status) {
        return html! { p.empty { (media::NO_TABLE) } };
    }
    html! {
        (section(&media::summary(status)))
        div.columns { (section(&media::relays(&status.relays))) (section(&media::balancers(status))) }
        @if !status.versions.is_empty() && !status.balancers.is_empty() {
            section {
                h2 { "Versions" small { "how long each version took to reach each balancer" } }
                div.scroll.picture.newest { (versions::draw(status)) }
            }
        }
        (section(&media::placed(status)))
        @if !status.versions.is_empty() { (section(&media::history(status))) }
    }
}
