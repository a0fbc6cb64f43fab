//! Decides who can reach the ports that a project publishes without an address. This module sends no requests.
//!
//! The engine opens such a port to everyone, past the host's firewall. That is right for Git over SSH and wrong for a
//! database, so the operator has to answer once for each port.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    Failure,
    types::{Obstacle, WorkloadSpec, ports::PortRange},
};
use postroad_cluster::workload::container::{mount::HostUse, port_access::PortAccess};
use postroad_core::collect::Collect as _;

use crate::options::workload::{Flags, ports::answer};

/// The error code for a port that is neither public nor local yet.
pub const UNDECIDED: &str = "HOST_PORT_UNDECIDED";

/// The operator's answers, keyed by the name of a [`PortRange`].
pub type Answers = BTreeMap<String, PortAccess>;

pub fn answers(spec: &WorkloadSpec) -> Answers {
    spec.containers.as_ref().map_or_default(|containers| containers.port_access.clone())
}

/// Applies the command's answers to the `stored` answers, and drops those that match none of the project's `ports`. A
/// file without an answer keeps the stored answer.
///
/// # Errors
///
/// Fails if an answer of the command matches no port, because the operator would rely on it.
pub fn merge(stored: &Answers, flags: &Flags, ports: &BTreeSet<PortRange>) -> Result<Answers, Failure> {
    let is_used = |range: &PortRange| ports.iter().any(|port| range.contains(port));
    let given = flags.values("publish").into_iter().map(answer).collect::<Result<Vec<_>, _>>();
    let given = given.map_err(Failure::usage)?;
    let mut merged = stored.clone();
    merged.retain(|name, _| {
        PortRange::parse(name)
            .is_some_and(|range| is_used(&range) && !given.iter().any(|(newer, _)| newer.contains(&range)))
    });
    for (range, access) in given {
        let Some(access) = access else { continue };
        if !is_used(&range) {
            let hint = if ports.is_empty() {
                format!("Remove the answer for {range}")
            } else {
                format!("Remove the answer for {range}, or use one of {}", list(&PortRange::join(ports.clone())))
            };
            return Err(Failure::usage(format!("the project does not publish {range} without an address")).hint(hint));
        }
        merged.insert(range.to_string(), access);
    }
    Ok(merged)
}

/// The question for a command that cannot prompt. `is_declared` is true if the workload comes from a file.
pub fn question(undecided: &[PortRange], is_declared: bool) -> Obstacle {
    let local: Vec<String> = undecided.iter().map(|range| format!("{range}=local")).collect();
    let remedy = if is_declared {
        format!("In the workload's file, add \"{}\" to the key publish", local.join(", "))
    } else {
        format!("Add --publish {}", local.join(" --publish "))
    };
    Obstacle {
        code: UNDECIDED.to_owned(),
        message: format!("the project publishes {} without an address, so choose public or local", list(undecided)),
        hint: format!(
            "{remedy} to accept connections only from the host itself. Write public instead of local to open a port \
             to the internet, past the host's firewall"
        ),
    }
}

/// Describes the local ports that become public when a workload returns to the revision `target`. A revision that
/// publishes ports may have a port without an answer, because it was adopted or is from an earlier release.
pub fn reopened(current: &WorkloadSpec, target: &WorkloadSpec) -> Vec<String> {
    let Some(containers) = target.containers.as_ref().filter(|target| target.host_uses.contains(&HostUse::Ports))
    else {
        return Vec::new();
    };
    let current = answers(current);
    let target = &containers.port_access;
    let ranges = current.keys().chain(target.keys()).filter_map(|name| PortRange::parse(name)).collect_set();
    let mut lines = Vec::new();
    for range in ranges.iter().filter(|range| range.access(&current) == Some(PortAccess::Local)) {
        match range.access(target) {
            Some(PortAccess::Public) => lines.push(format!("{range} is local, and will be public again")),
            None if containers.images.contains_key(range.service()) => {
                lines
                    .push(format!("{range} is local, and will be public if that revision lists it without an address"));
            }
            Some(PortAccess::Local) | None => {}
        }
    }
    lines
}

fn list(ranges: &[PortRange]) -> String {
    ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{ContainerKind, PinnedImage};

    use super::*;

    fn flags(line: &str) -> Flags {
        line.split_whitespace().fold(Flags::default(), |flags, answer| flags.with("publish", answer))
    }

    fn spec(line: &str) -> WorkloadSpec {
        flags(line).new_spec(Some(ContainerKind::Compose)).unwrap()
    }

    #[test]
    fn newer_and_narrower_answers_take_precedence() {
        let ports = ["db:5432", "turn:7000", "turn:7001"].map(|name| PortRange::parse(name).unwrap());
        // The result has the access of each port, or a dash if it is undecided.
        for (stored, given, expected) in [
            ("", "", "- - -"),
            ("db:5432=local", "", "local - -"),
            ("db:5432=local", "db:5432/tcp=public", "public - -"),
            ("db:5432=public", "db:5432=", "- - -"),
            ("web:5432=public db:5432/udp=public", "", "- - -"),
            ("turn:7000-7001=local", "turn:7001=public", "- local public"),
            ("turn:7001=public", "turn:7000-7001=local", "- local local"),
            ("", "turn:7000-7001=public turn:7001-7002=local", "- public local"),
        ] {
            let merged = merge(&answers(&spec(stored)), &flags(given), &ports.clone().into()).unwrap();
            let found = ports.each_ref().map(|port| port.access(&merged).map_or("-", PortAccess::as_str));
            assert_eq!(found.join(" "), expected, "{stored}, then {given}");
            assert!(!merged.contains_key("web:5432"), "an unused answer should be dropped");
        }
        let error = merge(&Answers::new(), &flags("db:5433=local"), &ports.into()).unwrap_err();
        assert!(error.hint.unwrap().ends_with("db:5432, turn:7000-7001"));
    }

    #[test]
    fn rollback_reports_only_local_ports_that_become_public() {
        for (current, target, expected) in [
            ("db:5432=local", "db:5432=public", 1),
            ("db:5432=local", "db:5000-6000=public", 1),
            ("db:5432=public", "db:5432=local", 0),
            ("db:5432=local", "db:5432=local web:80=public", 0),
            ("db:5432=local", "", 1),
            ("mail:25=local", "", 0),
        ] {
            let mut restored = spec(target);
            assert_eq!(reopened(&spec(current), &restored), [""; 0], "that revision publishes no ports");
            let containers = restored.containers.as_mut().unwrap();
            containers.host_uses.insert(HostUse::Ports);
            containers.images.insert("db".to_owned(), PinnedImage::default());
            assert_eq!(reopened(&spec(current), &restored).len(), expected, "{current} to {target}");
        }
    }
}
