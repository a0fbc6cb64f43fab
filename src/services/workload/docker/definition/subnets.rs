//! Reserves the subnets that definitions have fixed, so that the engine does not choose them for other networks.

use postroad_actors::ports::engine::ContainerPlan;

use super::contents::{Contents, Networks};
use crate::workload::docker::obstacles::stored;

/// The networks with a fixed subnet in the definitions that the host prepares, each by itself. They are created before
/// any other network: the engine then avoids them, and still chooses from its own pools and around the host's routes.
pub(crate) fn fixed(plan: &ContainerPlan) -> Vec<Networks> {
    let mut all = Networks::new();
    let decoded = plan.neighbors.iter().filter_map(|definition| Contents::decode(definition).ok());
    for contents in decoded.filter(|contents| stored::judge(contents).is_ok()) {
        all.extend(match contents {
            Contents::Container(cloned) => cloned.networks,
            Contents::Project(project) => project.networks,
        });
    }
    all.retain(|_, bridge| bridge.as_ref().is_some_and(|bridge| !bridge.ranges.is_empty()));
    all.into_iter().map(|network| Networks::from([network])).collect()
}
