//! Names the outages among a set of problems, so that titles and headlines can lead with what clients notice.

use std::collections::BTreeSet;

use crate::printable::some;

/// Whether a problem with this code and the severity `failing` means that its subject serves no clients.
#[must_use]
pub fn is_outage(code: &str) -> bool {
    matches!(code, "WORKLOAD_DOWN" | "ADDRESS_FAILING" | "LINK_DOWN")
}

/// Puts the outages in front of the message of their cause, as in "workload shop is down; node par-1 is unreachable".
/// `failing` has the code and subject of each consequence with the severity `failing`.
#[must_use]
pub fn headline<'a>(failing: impl Iterator<Item = (&'a str, &'a str)>, cause: &str) -> String {
    let mut subjects = BTreeSet::new();
    for (code, subject) in failing {
        if is_outage(code) {
            subjects.insert(subject);
        }
    }
    // In reverse order, workloads come before links.
    let down = some(subjects.iter().rev());
    match subjects.len() {
        0 => cause.to_owned(),
        1 => format!("{down} is down; {cause}"),
        _ => format!("{down} are down; {cause}"),
    }
}
