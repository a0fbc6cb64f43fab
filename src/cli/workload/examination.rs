//! The full check of an existing workload, including facts that only its host and a control node know.

use postroad_api::types::Workload;
use postroad_client::Client;

use super::{
    check::{self, Report},
    data::measure,
};

pub(super) fn examine(client: &Client, workload: &Workload) -> Report {
    let mut report = check::report(workload);
    measure::check(client, workload, &mut report);
    check::stored::add_lifecycle_notes(client, workload, &mut report);
    report
}
