//! Assembles the page for one host. It needs no request to that host, so it also works while the host is down.

use maud::Markup;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

use super::Console;
use crate::{
    console::{html::host, page::read},
    model::overview::{NodeCard, Overview},
};

impl Console {
    /// Renders the page at `path`. `output` is the overview.
    pub(super) async fn host_page(&self, output: &Output, path: &str) -> Result<(String, Markup), Failure> {
        let overview: Overview = read(output)?;
        let card = find_card(&overview, path)?;
        let workloads = self.workloads().await;
        Ok((card.name.clone(), host::render(card, &overview, workloads.as_deref())))
    }

    /// The same page for scripts.
    pub(super) async fn host_data(&self, path: &str) -> Result<Output, Failure> {
        let output = self.source.get("/api/console/overview").await?;
        let overview: Overview = read(&output)?;
        let card = find_card(&overview, path)?;
        let problems: Vec<_> = overview.problems.iter().filter(|problem| host::is_affected_by(card, problem)).collect();
        Ok(Output { data: json!({ "now": overview.now, "host": card, "problems": problems }), ..output })
    }
}

fn find_card<'a>(overview: &'a Overview, path: &str) -> Result<&'a NodeCard, Failure> {
    let name = path.trim_start_matches("/hosts/").trim_end_matches('/');
    overview.cards.iter().find(|card| card.name == name).ok_or_else(|| {
        Failure::not_found("NODE_UNKNOWN", format!("this console does not know a host named {name:?}"))
            .hint("The overview lists the hosts")
    })
}
