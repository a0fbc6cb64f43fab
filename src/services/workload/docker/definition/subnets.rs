//! Reserves the fixed subnets of definitions, so that the engine does not allocate them to other networks.

use postroad_actors::ports::engine::ContainerPlan;

use super::contents::{Contents, Networks};
use crate::workload::docker::obstacles::stored;

/// Returns the fixed-subnet networks of all definitions that this host is preparing, one network per entry. The caller
/// creates them before any other network, so that the engine does not allocate their subnets. The engine still chooses
/// all other subnets itself, from its own pools and without conflicts with the host's routes.
pub(crate) fn fixed(plan: &ContainerPlan) -> Vec<Networks> {
    let mut all = Networks::new();
    let decoded = plan.neighbors.iter().filter_map(|definition| Contents::decode(definition).ok());
    for contents in decoded.filter(|contents| stored::validate(contents).is_ok()) {
        all.extend(match contents {
            Contents::Container(cloned) => cloned.networks,
            Contents::Project(project) => project.networks,
        });
    }
    all.retain(|_, bridge| bridge.as_ref().is_some_and(|bridge| !bridge.ranges.is_empty()));
    all.into_iter().map(|network| Networks::from([network])).collect()
}
