//! The live log pane for a workload. The script loads the log, because reading it requires an operator's key.

use maud::{Markup, html};

use crate::model::query::Query;

/// Renders the log pane, filtered by the `on` and `service` query parameters.
pub(super) fn pane(workload: &str, query: &Query) -> Markup {
    let address = query.only(&["on", "service"]).address(&format!("/logs/{workload}"));
    html! {
        div.log data-own=(address) data-logs=(address) {
            p.tools {
                input type="search" maxlength="250" aria-label="Search logs" placeholder="Search logs";
                label {
                    "Since "
                    input.since type="text" placeholder="30min, 2h or 2026-03-01" autocomplete="off"
                        autocapitalize="off" spellcheck="false";
                }
                span.muted role="status" {}
            }
            select.matches size="5" aria-label="Matching lines" hidden {}
            pre tabindex="0" aria-label="Log" {
                "Only operators can read logs. Open the console with postroad console --web, or run: postroad \
                 workload logs "
                (workload) " --follow"
            }
        }
    }
}
