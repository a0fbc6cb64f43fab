//! Rejects an operator's promotion or discard if the nodes' reports contradict it.

use super::{
    owned::OwnershipFacts,
    promotions::{PromotionBlocker, find_blocker},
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
    let Some(owned) = OwnershipFacts::new(facts) else { return Ok(()) };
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

fn check_discard(owned: OwnershipFacts<'_>, node: NodeId, name_of: &dyn Fn(NodeId) -> String) -> Result<(), Refusal> {
    let ownership = owned.ownership;
    if node == ownership.owner || ownership.is_doubted || owned.is_owner_healthy() {
        return Ok(());
    }
    let name = owned.facts.name;
    let owner = name_of(ownership.owner);
    let node = name_of(node);
    let found = format!(
        "{node} may have the only remaining data of {name}, because {owner} is unreachable or has lost the data"
    );
    Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, found, inspection_hint(owned)))
}

fn check_promotion(owned: OwnershipFacts<'_>, node: NodeId, name_of: &dyn Fn(NodeId) -> String) -> Result<(), Refusal> {
    let Some(blocker) = find_blocker(owned, node) else { return Ok(()) };
    let name = owned.facts.name;
    let owner = name_of(owned.ownership.owner);
    let to = name_of(node);
    let refusal = match blocker {
        PromotionBlocker::OwnerResponds if node == owned.ownership.owner => {
            let found = format!("{owner} already owns the data of {name}, and the data is intact");
            Refusal::new(code::DATA_OWNER_ANSWERS, found, inspection_hint(owned))
        }
        PromotionBlocker::OwnerResponds => {
            let found = format!(
                "a promotion would lose writes unnecessarily, because {owner} is reachable and has the data of {name}"
            );
            let hint = format!(
                "Move the workload instead, which loses no data: postroad workload move {name} {to}. If data was \
                 deleted or damaged, go back to a restore point: postroad workload restore {name}"
            );
            Refusal::new(code::DATA_OWNER_ANSWERS, found, hint)
        }
        PromotionBlocker::NoReport => {
            let found = format!("{to} is not reporting the state of its data for {name}");
            Refusal::new(code::DATA_NO_COPY, found, inspection_hint(owned))
        }
        PromotionBlocker::NoCopy => {
            let trouble = owned.report(node).and_then(|report| report.trouble.as_ref());
            let why = trouble.map(|trouble| format!(": {}", shortened(&trouble.reason, END_BYTES_MAX)));
            let found = format!("{to} has no complete copy of the data of {name}{}", why.unwrap_or_default());
            Refusal::new(code::DATA_NO_COPY, found, inspection_hint(owned))
        }
        PromotionBlocker::LaterOwner(later) => {
            let later = name_of(later);
            let found = format!("{later} owned the data of {name} more recently than {to}");
            let hint = format!("Promote that node instead: postroad workload promote {name} {later}");
            Refusal::new(code::DATA_OWNER_ANSWERS, found, hint)
        }
    };
    Err(refusal)
}

fn inspection_hint(owned: OwnershipFacts<'_>) -> String {
    format!("Check the data on each node: postroad workload data {}", owned.facts.name)
}
