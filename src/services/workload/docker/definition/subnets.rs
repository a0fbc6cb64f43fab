//! Reserves the fixed subnets of definitions, so that the engine does not allocate them to other networks.

use postroad_actors::ports::engine::ContainerPlan;

use super::contents::{Contents, Networks};
use crate::workload::docker::obstacles::stored;

/// Returns the fixed-subnet networks of all definitions that this host is preparing, one network per entry. The caller
/// creates them before any other network, so that the engine does not allocate their subnets. The engine still chooses
/// all other subnets itself, from its own pools and without conflicts with the host's routes.
pub(crate) fn fixed(plan: &ContainerPlan) -> Vec<Networks> {
    let mut all = Networks::new();
    // The plan's own definition comes last, so that its settings override those of its earlier revisions.
    let definitions = plan.neighbors.iter().chain(&plan.definition);
    let decoded = definitions.filter_map(|definition| Contents::decode(definition).ok());
    for contents in decoded.filter(|contents| stored::validate(contents).is_ok()) {
        all.extend(match contents {
            Contents::Container(cloned) => cloned.networks,
            Contents::Project(project) => project.networks,
        });
    }
    all.retain(|_, bridge| bridge.as_ref().is_some_and(|bridge| !bridge.ranges.is_empty()));
    all.into_iter().map(|network| Networks::from([network])).collect()
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::ContainerKind;
    use serde_json::json;

    use super::*;
    use crate::workload::docker::definition::{
        contents::{Bridge, Project},
        tests::Replica,
    };

    fn networks(subnet: Option<&str>) -> Networks {
        let ranges = subnet.map(|subnet| json!({ "Subnet": subnet })).into_iter().collect();
        [("back".to_owned(), Some(Bridge { ranges, ..Bridge::default() }))].into()
    }

    #[test]
    fn own_definition_overrides_the_subnet_of_an_earlier_revision() {
        let definition =
            |subnet| Contents::Project(Project { networks: networks(subnet), ..Project::default() }).encode();
        let mut plan = Replica::new(ContainerKind::Compose, &[]).plan;
        plan.neighbors.extend(definition(Some("10.5.0.0/24")));
        assert_eq!(fixed(&plan), [networks(Some("10.5.0.0/24"))]);
        plan.definition = definition(Some("10.6.0.0/24"));
        assert_eq!(fixed(&plan), [networks(Some("10.6.0.0/24"))]);
        plan.definition = definition(None);
        assert!(fixed(&plan).is_empty());
    }
}
