//! The full check of an existing workload, including facts that only its host and a control node know.

use postroad_api::types::Workload;
use postroad_client::Client;
use postroad_cluster::workload::data::DataRoot;

use super::{
    check::{self, Report},
    data::measure,
};

pub(super) fn examine(client: &Client, workload: &Workload) -> Report {
    examine_change(client, workload, &[])
}

/// Examines a workload as it would be after a change that creates the `new` roots.
pub(super) fn examine_change(client: &Client, workload: &Workload, new: &[DataRoot]) -> Report {
    let mut report = check::report(workload);
    measure::check(client, workload, new, &mut report);
    check::stored::add_lifecycle_notes(client, workload, &mut report);
    report
}
