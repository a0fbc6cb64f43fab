//! The live log of a workload. The script fills it in, since only an operator's key opens it.

use maud::{Markup, html};

use crate::model::query::Query;

/// The log for the placement `on` and the `service` of the page's query. `serving` are the nodes that run the workload
/// now: the log starts again when they change, so that it follows a failover.
pub(super) fn pane(workload: &str, serving: &[&str], query: &Query) -> Markup {
    let address = query.only(&["on", "service"]).address(&format!("/logs/{workload}"));
    html! {
        div.log data-own={ (address) " " (serving.join(" ")) } data-logs=(address) {
            p.tools {
                input type="search" aria-label="Find in the log" placeholder="Find; Enter goes to the one before";
                span.muted role="status" {}
            }
            pre tabindex="0" aria-label="Log" {
                "Only an operator reads logs. Open the console with postroad console --web, or run: postroad workload logs "
                (workload) " --follow"
            }
        }
    }
}
