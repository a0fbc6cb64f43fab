//! Assembles the Overview page, which needs the workloads and links in addition to its own model.

use maud::Markup;
use postroad_actors::workload::status::WorkloadStatus;
use postroad_host::output::{errors::Failure, result::Output};

use super::{Console, source::Source};
use crate::{
    api::types::WorkloadPage,
    console::{html, page::read},
    model::{links::Links, overview::Overview, query::Query},
};

impl Console {
    pub(super) async fn overview_page(&self, output: &Output, query: &Query) -> Result<(String, Markup), Failure> {
        let overview: Overview = read(output)?;
        let (workloads, links) = tokio::join!(self.workloads(), self.part::<Links>("/api/console/links"));
        Ok(("Overview".to_owned(), html::overview::full_page(&overview, workloads.as_deref(), links.as_ref(), query)))
    }

    pub(super) async fn workloads(&self) -> Result<Vec<WorkloadStatus>, Failure> {
        if let Source::Node(node) = &self.source {
            let status = node.api.recent_status().await;
            if status.control.is_some() {
                return Ok(status.workloads.clone());
            }
        }
        self.part::<WorkloadPage>("/api/console/workloads").await.map(|page| page.workloads)
    }
}
