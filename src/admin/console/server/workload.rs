//! Assembles the page for one workload from several API responses.

use maud::Markup;
use postroad_api::endpoint;
use postroad_host::output::{errors::Failure, result::Output};

use super::Console;
use crate::{
    api::types::{Workload, WorkloadHistory},
    console::{html::workload::detail, page::read},
    model::{overview::Overview, query::Query, usage::Usage},
};

impl Console {
    /// Renders the page. `output` is the same response that `workload show` receives.
    pub(super) async fn workload_page(
        &self,
        output: &Output,
        overview: Option<&Overview>,
        query: &Query,
    ) -> Result<(String, Markup), Failure> {
        let workload: Workload = read(output)?;
        let name = workload.name.as_str();
        let history_address = endpoint::WORKLOAD_HISTORY.pattern.path_with(name);
        let usage_address = query.only(&["on"]).address(&format!("/api/console/workloads/{name}/usage"));
        let (history, usage) =
            tokio::join!(self.part::<WorkloadHistory>(&history_address), self.part::<Usage>(&usage_address));
        let main = detail::render(&workload, overview, history.as_ref(), usage.as_ref(), query);
        Ok((name.to_owned(), main))
    }
}
