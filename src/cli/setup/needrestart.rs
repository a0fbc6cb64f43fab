//! Adds the needrestart exemption over SSH. A host's binary may be from a release that does not install it.

use postroad_host::output::errors::Failure;

use super::{inputs::InspectedHost, shell};
use crate::cli::service::needrestart::{EXEMPTION, PATH};

pub(super) fn is_missing(host: &InspectedHost) -> bool {
    host.facts.has("lacks-exemption")
}

/// Describes the step as a line of a plan.
pub(super) fn describe() -> String {
    format!("write {PATH}, so that automatic upgrades do not restart the node")
}

pub(super) fn add_exemption(host: &InspectedHost) -> Result<(), Failure> {
    let step = ["exempt", PATH, &EXEMPTION.len().to_string()];
    shell::run(&host.target, "write the needrestart exemption", &step, EXEMPTION.as_bytes()).map(drop)
}
