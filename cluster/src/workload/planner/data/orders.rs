//! Rejects an operator's promotion or discard if the nodes' reports contradict it.

use super::{
    owned::Owned,
    promotions::{Objection, find_objection},
};
use crate::{
    id::NodeId,
    printable::shortened,
    refusal::{Refusal, code},
    workload::{data::DataOrder, limits::END_BYTES_MAX, planner::facts::Facts},
};

pub(in crate::workload::planner) fn check(
    facts: Facts<'_>,
    order: DataOrder,
    name_of: &dyn Fn(NodeId) -> String,
) -> Result<(), Refusal> {
    let Some(owned) = Owned::new(facts) else { return Ok(()) };
    // During an owner change, the log's rules decide which orders are allowed.
    if owned.ownership.change.is_some() {
        return Ok(());
    }
    match order {
        DataOrder::Promote(node) => check_promotion(owned, node, name_of),
        DataOrder::Discard(node) => check_discard(owned, node, name_of),
        DataOrder::Cancel => Ok(()),
    }
}

fn check_discard(owned: Owned<'_>, node: NodeId, name_of: &dyn Fn(NodeId) -> String) -> Result<(), Refusal> {
    let ownership = owned.ownership;
    if node == ownership.owner || ownership.is_doubted || owned.is_owner_sound() {
        return Ok(());
    }
    let name = owned.facts.name;
    let owner = name_of(ownership.owner);
    let node = name_of(node);
    let found = format!("{owner} does not answer or has lost the data of {name}, so {node} may have all that is left");
    Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, found, hint_to_look(owned)))
}

fn check_promotion(owned: Owned<'_>, node: NodeId, name_of: &dyn Fn(NodeId) -> String) -> Result<(), Refusal> {
    let Some(objection) = find_objection(owned, node) else { return Ok(()) };
    let name = owned.facts.name;
    let owner = name_of(owned.ownership.owner);
    let to = name_of(node);
    let refusal = match objection {
        Objection::OwnerAnswers if node == owned.ownership.owner => {
            let found = format!("{owner} owns the data of {name} already, and it is sound");
            Refusal::new(code::DATA_OWNER_ANSWERS, found, hint_to_look(owned))
        }
        Objection::OwnerAnswers => {
            let found =
                format!("{owner} answers and has the data of {name}, so a promotion would lose writes for nothing");
            let hint = format!(
                "Move it, which loses nothing: postroad workload move {name} {to}. If data was deleted or damaged, \
                 return to an earlier moment: postroad workload restore {name}"
            );
            Refusal::new(code::DATA_OWNER_ANSWERS, found, hint)
        }
        Objection::Silent => {
            let found = format!("{to} does not answer for the data of {name}");
            Refusal::new(code::DATA_NO_COPY, found, hint_to_look(owned))
        }
        Objection::NoCopy => {
            let trouble = owned.report(node).and_then(|report| report.trouble.as_ref());
            let why = trouble.map(|trouble| format!(": {}", shortened(&trouble.reason, END_BYTES_MAX)));
            let found = format!("{to} has no whole copy of the data of {name}{}", why.unwrap_or_default());
            Refusal::new(code::DATA_NO_COPY, found, hint_to_look(owned))
        }
        Objection::LaterOwner(later) => {
            let later = name_of(later);
            let found = format!("{later} has owned the data of {name} later than {to}");
            let hint = format!("Go on with that one: postroad workload promote {name} {later}");
            Refusal::new(code::DATA_OWNER_ANSWERS, found, hint)
        }
    };
    Err(refusal)
}

fn hint_to_look(owned: Owned<'_>) -> String {
    format!("See what each node has: postroad workload data {}", owned.facts.name)
}
