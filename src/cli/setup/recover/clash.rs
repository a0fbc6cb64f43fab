//! Rejects a new host whose address or `domain.host` the cluster would reject.
//!
//! A replacement node announces these only once it is running, which is too late to change the plan.

use postroad_cluster::{
    command::implied_roles,
    failure_domain::FailureDomain,
    id::{Name, NodeId, PublicKeyBytes, Role},
    refusal::{Refusal, code},
    state::{ClusterState, NodeRecord},
};
use postroad_core::{collect, level::Level, time::WallTime};
use postroad_host::output::{errors::Failure, shell::quoted};

use crate::cli::setup::{
    configuration::PATH,
    inputs::{EnrolledNode, Roster},
    plan::{Host, Plan},
};

/// A node's current or planned location.
struct NodeLocation<'a> {
    node: &'a str,
    role: Role,
    address: &'a str,
    machine: Option<&'a Name>,
}

impl<'a> NodeLocation<'a> {
    fn recorded(node: &'a EnrolledNode) -> Option<Self> {
        let address = node.address.as_deref()?;
        Some(Self { node: &node.name, role: node.role, address, machine: node.machine.as_ref() })
    }

    fn planned(host: &'a Host) -> Option<Self> {
        let address = host.address.as_deref()?;
        Some(Self { node: host.name.as_str(), role: host.role, address, machine: host.machine.as_ref() })
    }

    /// Only the roles, address and domain of the returned record are meaningful.
    fn to_record(&self, name: &Name) -> NodeRecord {
        NodeRecord {
            name: name.clone(),
            public: PublicKeyBytes::default(),
            roles: implied_roles(&collect::set([self.role])),
            advertised: Some(self.address.to_owned()),
            domain: FailureDomain { host: self.machine.cloned(), ..FailureDomain::default() },
            joined: WallTime(0),
            ready: false,
            ready_reason: String::new(),
            drain: None,
            policy_ends: None,
            is_unreachable: false,
            awaits_promotion: false,
            was_demoted: false,
        }
    }
}

/// `roster` includes the lost nodes. Each keeps its location until its replacement announces a new one, and the
/// replacements do so in any order.
pub(super) fn check(plan: &Plan, roster: &Roster) -> Result<(), Failure> {
    let recorded = roster.nodes.iter().filter_map(NodeLocation::recorded);
    let places: Vec<NodeLocation> = recorded.chain(plan.named().filter_map(NodeLocation::planned)).collect();
    for host in plan.named() {
        let Some(own) = NodeLocation::planned(host) else { continue };
        for other in places.iter().filter(|other| other.node != own.node) {
            // Apply the cluster's own rule to a state that contains only these two nodes.
            let nodes =
                collect::map([(NodeId(1), own.to_record(&host.name)), (NodeId(2), other.to_record(&host.name))]);
            let state = ClusterState { level: Level::NEWEST, nodes, ..ClusterState::default() };
            if let Err(failure) = state.check_new_role(NodeId(1), own.role, None) {
                return Err(explain(failure, host, &own, other).into());
            }
        }
    }
    Ok(())
}

/// Replaces the cluster's hints, which require a leader and would remove the other node.
fn explain(failure: Refusal, host: &Host, own: &NodeLocation, other: &NodeLocation) -> Refusal {
    if failure.code != code::RELAY_EXISTS && failure.code != code::ADDRESS_TAKEN {
        return failure;
    }
    let target = host.target();
    let node = other.node;
    let (why, remedy) = match own.machine {
        Some(machine) if failure.code == code::RELAY_EXISTS && own.machine == other.machine => (
            format!("it would have the same domain.host ({machine}) as {node}, and a host can have only one relay"),
            format!("Change domain.host in {PATH} on {target} and run this command again"),
        ),
        _ => (
            format!("its address {} conflicts with {node} at {}", own.address, other.address),
            format!("Use another address: --advertise {}", quoted(format!("{target}=ADDRESS"))),
        ),
    };
    let own_place = quoted(format!("{node}={target}"));
    let hint =
        format!("{remedy}. If {node} is lost and this was its host, let the host replace that node: --off {own_place}");
    Refusal::new(failure.code, format!("{target} cannot become {}: {why}", host.name), hint)
}
