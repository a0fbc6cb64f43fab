//! Recovery of a cluster whose format level is too low to declare hosts off, such as after an unconfirmed upgrade.
//!
//! A lost host prevents the level from rising, so the control nodes raise it without that host when it is declared off.

use postroad_api::types::Node;
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
    refusal::{Refusal, code},
};
use postroad_core::level::Level;

/// The level that is needed to declare hosts off.
const REQUIRED_LEVEL: Level = Level(4);

/// Control nodes whose release supports this level can raise the level without the lost hosts.
const RAISES_SINCE: Level = Level(5);

/// Checks that the cluster is at the needed level, or that it can get there without the `lost` nodes.
pub(in super::super) fn check(level: Level, nodes: &[Node], lost: &[Name], is_restore: bool) -> Result<(), Refusal> {
    if level >= REQUIRED_LEVEL {
        return Ok(());
    }
    let too_low = |why: String, hint: String| {
        let message =
            format!("recover requires format level {REQUIRED_LEVEL}, but the cluster is at level {level}. {why}");
        Err(Refusal::new(code::LEVEL_TOO_LOW, message, hint))
    };
    if is_restore {
        let hint = "Restore it manually on a new host: postroad restore FILE --authority FILE --name NODE --advertise \
                    HOST:PORT";
        return too_low("The level of a backup cannot be raised".to_owned(), hint.to_owned());
    }
    let survivors = || nodes.iter().filter(|node| lost.iter().all(|name| name.as_str() != node.name));
    let is_outdated = |node: &&Node| {
        let needed = if node.roles.contains(&Role::Control) { RAISES_SINCE } else { REQUIRED_LEVEL };
        node.level.is_some_and(|supported| supported < needed)
    };
    let outdated: Vec<&str> = survivors().filter(is_outdated).map(|node| node.name.as_str()).collect();
    if !outdated.is_empty() {
        let node = lost.first().map_or("NODE", Name::as_str);
        let hint = format!("Replace each lost host manually, starting with: postroad node re-enroll {node} --from any");
        return too_low(format!("The release on {} is too old to raise it", some(outdated)), hint);
    }
    if let Some(node) = survivors().find(|node| node.alive == Some(false)) {
        let name = &node.name;
        let hint = format!("Start {name}. If its host is permanently lost too, add: --off {name}=TARGET");
        return too_low(format!("It cannot be raised while {name} is unreachable"), hint);
    }
    Ok(())
}

/// Returns the plan's sentence about the format level.
pub(super) fn describe(level: Level) -> Option<String> {
    if level >= REQUIRED_LEVEL {
        return None;
    }
    Some(format!(
        "You will no longer be able to roll back the last upgrade. The recovery raises the format level from {level} \
         to {REQUIRED_LEVEL}, so every node needs {}.",
        REQUIRED_LEVEL.releases()
    ))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::failure_domain::FailureDomain;
    use serde_json::json;

    use super::*;

    fn node(name: &str, role: &str, level: u8, is_alive: bool) -> Node {
        let node = json!({
            "id": 1, "name": name, "roles": [role], "domain": FailureDomain::default(), "joined": 0, "level": level,
            "alive": is_alive, "consumes": [], "serves": [],
        });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn only_the_survivors_decide_whether_the_level_can_be_raised() {
        for (level, survivor, advice) in [
            (3, node("b", "control", 5, true), None),
            (3, node("b", "node", 4, true), None),
            (3, node("b", "control", 4, true), Some("postroad node re-enroll a --from any")),
            (3, node("b", "node", 3, true), Some("postroad node re-enroll a --from any")),
            (3, node("b", "node", 5, false), Some("--off b=TARGET")),
            (4, node("b", "control", 4, false), None),
        ] {
            let nodes = [node("a", "control", 3, false), survivor];
            let hint = check(Level(level), &nodes, &["a".parse().unwrap()], false).err().map(|error| error.hint);
            assert_eq!(hint.as_ref().and_then(|hint| hint.rsplit(": ").next()), advice, "{nodes:?}");
        }
    }
}
