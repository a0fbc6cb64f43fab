//! The list of containers and Compose projects running on the hosts, each with an Adopt button.

use maud::{Markup, html};
use postroad_api::types::adoptable::{Adoptable, AdoptablePage};

use crate::console::operate::catalog::ADOPT;

pub(in crate::console) fn render(page: &AdoptablePage, warnings: &[String]) -> Markup {
    html! {
        @for warning in warnings { p.warning { (warning) } }
        @if page.adoptable.is_empty() {
            p.empty { "No containers or Compose projects to adopt." }
        } @else {
            // On a narrow screen, the rows of this class become cards.
            div.scroll { table.traffic {
                thead { tr {
                    @for heading in ["name", "node", "kind", "image or services", "ports", "action"] { th { (heading) } }
                } }
                tbody { @for found in &page.adoptable { (row(found)) } }
            } }
        }
    }
}

fn row(found: &Adoptable) -> Markup {
    let (path, query) = ADOPT.form_of("");
    let query =
        query.with("workload", found.workload.as_str()).with(found.kind(), &found.name).with("host", &found.node);
    html! {
        tr {
            td data-label="name" { (found.name) }
            td data-label="node" { (found.node) }
            td data-label="kind" { (found.kind()) }
            td.wrap data-label="image or services" title=(found.images.join(", ")) { (found.contents()) }
            td.wrap data-label="ports" { (found.ports.join(", ")) }
            td data-label="" {
                a href=(query.address(&path)) aria-label={ "Adopt " (found.name) " on " (found.node) } { "Adopt" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopt_button_prefills_form_and_host_text_is_escaped() {
        for (is_project, field) in [(true, "project=Shop"), (false, "container=Shop")] {
            let found = Adoptable {
                node: "ams".to_owned(),
                is_project,
                name: "Shop".to_owned(),
                workload: "shop".parse().unwrap(),
                services: vec!["<script>".to_owned()],
                images: vec!["<script>".to_owned()],
                ports: Vec::new(),
            };
            let text = render(&AdoptablePage { adoptable: vec![found] }, &["<script>".to_owned()]).into_string();
            for part in ["href=\"/do/workload/adopt?", "workload=shop", "host=ams", field] {
                assert!(text.contains(part), "{text}");
            }
            assert!(!text.contains("<script>"), "{text}");
        }
    }
}
