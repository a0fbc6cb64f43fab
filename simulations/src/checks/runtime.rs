//! Checks that no actor is orphaned or has failed, and that no supervisor exceeds its restart limit.

use std::collections::BTreeSet;

use postroad_core::limits::{SUPERVISION_RESTARTS_MAX, SUPERVISION_WINDOW};
use postroad_runtime::inspect::{ActorView, Status};

use super::{Check, CheckInput};

const CHECK: &str = "supervision";

/// Checks every actor of every node.
#[derive(Debug)]
pub struct ActorCheck;

impl Check for ActorCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        for host in &input.world.hosts {
            let Some(node) = &host.node else { continue };
            let actors = node.registry().inspect();
            input.findings.expect(CHECK, check_actors(&actors).map_err(|what| format!("{}: {what}", host.name)));
        }
    }
}

/// Checks a node's actors, and reports the first violation.
fn check_actors(actors: &[ActorView]) -> Result<(), String> {
    let children: BTreeSet<(&str, &str)> = actors
        .iter()
        .flat_map(|actor| actor.children.iter().map(|child| (actor.path.as_str(), child.as_str())))
        .collect();
    for actor in actors {
        let path = &actor.path;
        if let Some(supervisor) = &actor.supervisor
            && actor.status != Status::Failed
            && !children.contains(&(supervisor.as_str(), path.as_str()))
        {
            return Err(format!("{path} is an orphan: {supervisor} does not know it"));
        }
        if let Some(error) =
            actor.error.as_ref().filter(|_| matches!(actor.status, Status::Failed | Status::Restarting))
        {
            return Err(format!("{path} failed: {error}"));
        }
        if let Some(last) = actor.history.last() {
            let since = last.wall_ms.saturating_sub(SUPERVISION_WINDOW.as_millis() as u64);
            let recent = actor.history.iter().filter(|restart| restart.wall_ms > since).count();
            if recent > SUPERVISION_RESTARTS_MAX {
                return Err(format!("{path} was restarted {recent} times within a minute"));
            }
            return Err(format!("{path} failed and was restarted: {}", last.error));
        }
    }
    Ok(())
}
