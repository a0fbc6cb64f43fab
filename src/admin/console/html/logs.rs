//! The live log pane for a workload. The script loads the log, because reading it requires an operator's key.

use maud::{Markup, html};

use crate::model::query::Query;

/// Renders the log pane, filtered by the `on` and `service` query parameters. `serving` lists the nodes that currently
/// run the workload. The log restarts when they change, so that it follows a failover.
pub(super) fn pane(workload: &str, serving: &[&str], query: &Query) -> Markup {
    let address = query.only(&["on", "service"]).address(&format!("/logs/{workload}"));
    html! {
        div.log data-own={ (address) " " (serving.join(" ")) } data-logs=(address) {
            p.tools {
                input type="search" aria-label="Search logs" placeholder="Search logs";
                span.muted role="status" {}
            }
            pre tabindex="0" aria-label="Log" {
                "Only operators can read logs. Open the console with postroad console --web, or run: postroad \
                 workload logs "
                (workload) " --follow"
            }
        }
    }
}
