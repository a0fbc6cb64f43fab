//! Builds the command that undoes a change to a workload. The command is offered only if it restores the old state.

use postroad_api::types::{Workload, WorkloadSpec};
use postroad_cluster::{id::Name, printable::printable};

use super::{Flags, TABLE, table::EXPORT_ORDER, written};
use crate::options::{Given, arranged, difference};

/// The command that undoes a change. Prefers a rollback if that restores everything, because a rollback needs no new
/// trial period.
pub fn advice(before: &Workload, after: &Workload) -> Option<String> {
    let revision = before.status.as_ref().and_then(|status| status.revision);
    let rollout = after.rollouts.last().filter(|rollout| rollout.rollback_began.is_none());
    let is_restored = before.spec != after.spec && after.spec.clone().with(before.spec.template()) == before.spec;
    // If the change superseded a rollout, a rollback cannot return to that rollout's unproven revision.
    let is_own = rollout.is_some_and(|rollout| before.rollouts.iter().all(|earlier| earlier.id != rollout.id));
    match rollout.and_then(|rollout| rollout.fallback) {
        Some(fallback) if is_restored && (is_own || revision == Some(fallback)) => {
            Some(format!("postroad workload rollback {} {fallback}", after.name))
        }
        // The strings come from a node, so they must not contain terminal control characters.
        _ => command(&after.name, &before.spec, &after.spec).filter(|command| printable(command) == **command),
    }
}

/// The command that turns `after` back into `before`. Returns `None` if there is no such command, for example if only
/// the order of the nodes differs.
pub fn command(name: &Name, before: &WorkloadSpec, after: &WorkloadSpec) -> Option<String> {
    let fields = arranged(&TABLE, EXPORT_ORDER);
    let mut arguments = difference(&fields, before, after).gone;
    for field in &fields {
        // One flag may clear several options, and repeating it would be an error.
        let mut clearing = field.clearing(before, after);
        clearing.retain(|argument| !arguments.contains(argument));
        arguments.append(&mut clearing);
    }
    let mut given = Given::default();
    for argument in &arguments {
        // The API accepts some values that no flag can express.
        if fields.iter().any(|field| field.flag == argument.flag && field.validate(argument.text()).is_err()) {
            return None;
        }
        given.push(argument.flag, argument.text().to_owned());
    }
    let mut undone = after.clone();
    Flags::from(given).change(name, &mut undone).ok()?;
    (undone == *before && before != after).then(|| format!("postroad workload set {name}{}", written(&arguments)))
}
