//! The addresses of a workload in the API.

use axum::http::Method;
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, result::Output};

use crate::cli::Context;

/// Where a control node accepts changes of the workload.
pub(super) fn at(workload: &Name) -> String {
    format!("/api/workloads/{workload}")
}

/// Where every node describes the workload.
pub(super) fn page(workload: &Name) -> String {
    format!("/api/console/workloads/{workload}")
}

/// The workload as it is now.
pub(super) fn present(context: &Context, workload: &Name) -> Result<Output, Failure> {
    context.ask(Method::GET, &page(workload), None)
}

/// The workload's revisions and rollouts.
pub(super) fn history(context: &Context, workload: &Name) -> Result<Output, Failure> {
    context.ask(Method::GET, &format!("/api/console/rollouts/{workload}"), None)
}
