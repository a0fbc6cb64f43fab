//! Turns the obstacles that a host found into warnings and errors.

use postroad_api::{Failure, types::Obstacle};
use postroad_cluster::printable::printable;
use serde_json::json;

/// Formats an obstacle or warning as one line, including its code.
pub fn sentence(Obstacle { code, message, hint }: &Obstacle) -> String {
    printable(&format!("{message} ({code}). {hint}")).into_owned()
}

/// Converts the first obstacle into an error. The error's details list all obstacles.
pub fn refusal(obstacles: &[Obstacle]) -> Failure {
    let Some((first, others)) = obstacles.split_first() else {
        return Failure::failed("ANSWER_MALFORMED", "the host returned neither a container definition nor an error")
            .hint("Check that all nodes run the same release: postroad node list");
    };
    let hints = [printable(&first.hint).into_owned()].into_iter();
    let hints = hints.chain(others.iter().map(|other| format!("Also: {}", sentence(other))));
    Failure::refused(first.code.clone(), printable(&first.message))
        .hint(hints.collect::<Vec<_>>().join("\n"))
        .details(json!({ "found": obstacles }))
}
