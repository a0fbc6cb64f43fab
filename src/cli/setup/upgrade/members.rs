//! Determines the nodes that an upgrade covers and their hosts, or why the upgrade is rejected. It performs no I/O.

use postroad_cluster::{
    archive::ReleaseVersion,
    id::{Name, Role},
    printable::some,
    refusal::{Refusal, code},
};
use postroad_host::output::errors::Failure;

use crate::cli::setup::{
    configuration::Configuration,
    fitness::{self, unsuitable_host},
    host_program::node_release,
    inputs::{InspectedHost, Roster},
    program::Program,
};

#[derive(Debug)]
pub(super) struct Member<'a> {
    pub(super) name: &'a str,
    pub(super) role: Role,
    pub(super) host: &'a InspectedHost,
    is_outdated: bool,
}

#[derive(Debug)]
pub(super) struct Members<'a> {
    pub(super) all: Vec<Member<'a>>,
    /// Notes about the nodes that are skipped although the operator did not request it.
    pub(super) notes: Vec<String>,
}

impl<'a> Members<'a> {
    pub(super) fn find(
        roster: &'a Roster,
        inspected: &'a [InspectedHost],
        skip: &[Name],
        programs: &Program,
        release: &str,
    ) -> Result<Self, Failure> {
        if let Some(name) = skip.iter().find(|name| roster.node(name).is_none()) {
            let hint = "To list the nodes: postroad node list";
            return Err(Failure::usage(format!("the cluster has no node {name}")).hint(hint));
        }
        let mut members = Self { all: Vec::new(), notes: Vec::new() };
        let mut missing = Vec::new();
        for node in &roster.nodes {
            let name = node.name.as_str();
            if skip.iter().any(|skipped| skipped.as_str() == name) {
                continue;
            }
            let Some(host) = inspected.iter().find(|host| host.is_host_of(roster, name)) else {
                missing.push(name);
                continue;
            };
            let leave_out = format!("skip it with --skip {name}");
            fitness::check_system(host)
                .map_err(|failure| failure.hint(format!("Upgrade it manually, and {leave_out}")))?;
            if !host.facts.has("active") {
                return Err(unsuitable_host(
                    host,
                    "is not running a node under systemd",
                    &format!("Start it, or {leave_out}"),
                ));
            }
            let configuration = Configuration::parse(&host.facts.configuration()).map_err(|why| {
                unsuitable_host(
                    host,
                    &format!("has an invalid configuration: {why}"),
                    &format!("Fix the configuration, or {leave_out}"),
                )
            })?;
            if configuration.get("relay.protected").is_some_and(|value| value == "on") {
                members.notes.push(format!("{name} is protected, so updates skip it. Upgrade it manually"));
                continue;
            }
            let runs = node_release(host);
            if ReleaseVersion::parse(&runs) > ReleaseVersion::parse(release) {
                let message = format!("{name} runs {runs}, which is newer than {release}");
                let hint =
                    "Install that release on this machine. To undo the last update instead: postroad update restore";
                return Err(Refusal::new(code::RELEASE_OLDER, message, hint).into());
            }
            let is_outdated = runs != release;
            if is_outdated {
                fitness::check_runs(host, programs.for_machine(&host.facts.text("machine")))?;
            }
            members.all.push(Member { name, role: node.role, host, is_outdated });
        }
        if let Some(first) = missing.first() {
            let message = format!("the context has no reachable host for {}", some(&missing));
            let hint =
                format!("Add each host: postroad context add NAME TARGET. To skip a node instead, add --skip {first}");
            return Err(Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint(hint));
        }
        if members.all.iter().all(|member| member.role != Role::Control) {
            return Err(Failure::usage("an upgrade needs at least one control node's host")
                .hint("Do not skip all control nodes"));
        }
        Ok(members)
    }

    pub(super) fn outdated(&self) -> impl Iterator<Item = &Member<'a>> {
        self.all.iter().filter(|member| member.is_outdated)
    }

    /// Returns the nodes that must trust the key: those that install the release, and a control node to accept the
    /// upload.
    pub(super) fn nodes_needing_key(&self) -> Vec<&Member<'a>> {
        let mut trusting: Vec<&Member<'a>> = self.outdated().collect();
        if trusting.iter().all(|member| member.role != Role::Control) {
            trusting.extend(self.all.iter().find(|member| member.role == Role::Control));
        }
        trusting
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use serde_json::json;

    use super::*;
    use crate::cli::setup::{facts::Facts, inputs::EnrolledNode};

    fn host(name: &str, fingerprint: &str, more: &str) -> InspectedHost {
        let member = json!({
            "cluster": "harbour", "fingerprint": fingerprint, "id": 1, "name": name, "roles": [], "is_running": true,
        });
        let inspection = HEXLOWER.encode(json!({ "data": { "member": member } }).to_string().as_bytes());
        let facts = format!(";system Linux;systemd;machine x86_64;inspection {inspection};{more}");
        let facts = Facts::parse(&facts.replace(';', "\n@postroad "));
        InspectedHost {
            target: format!("root@{name}").parse().unwrap(),
            dialled: name.to_owned(),
            is_named: false,
            facts,
        }
    }

    #[test]
    fn every_node_needs_suitable_host_unless_skipped() {
        let node = |name: &str, role| EnrolledNode {
            id: None,
            name: name.to_owned(),
            role,
            address: None,
            site: None,
            machine: None,
            is_alive: true,
            is_promoted: true,
        };
        let roster =
            Roster { fingerprint: "ff".to_owned(), nodes: vec![node("a", Role::Control), node("b", Role::Node)] };
        let programs = Program { machine: Some("x86_64"), ..Program::default() };
        // Each case has the fingerprint and facts of b's host, and the skipped nodes. The expected result is the nodes
        // that trust the key, or the error code.
        for (fingerprint, facts, skip, expected) in [
            ("ff", "active;node-release 0.3.0", "", "b, a"),
            ("ff", "active;node-release 0.5.0", "", "RELEASE_OLDER"),
            ("ff", "active;node-release 0.3.0;machine aarch64", "", "HOST_UNFIT"),
            ("ff", "node-release 0.3.0", "", "HOST_UNFIT"),
            ("ee", "active;node-release 0.3.0", "", "HOST_NOT_IN_CONTEXT"),
            ("ee", "active;node-release 0.3.0", "b", "a"),
            ("ff", "active;node-release 0.3.0", "a", "USAGE"),
            ("ff", "active;node-release 0.3.0", "c", "USAGE"),
        ] {
            let inspected = [host("a", "ff", "active;node-release 0.4.0"), host("b", fingerprint, facts)];
            let skip: Vec<Name> = skip.split_whitespace().map(|name| name.parse().unwrap()).collect();
            let found = match Members::find(&roster, &inspected, &skip, &programs, "0.4.0") {
                Ok(members) => some(members.nodes_needing_key().iter().map(|member| member.name)),
                Err(failure) => failure.code.into_owned(),
            };
            assert_eq!(found, expected, "{fingerprint} {facts} {skip:?}");
        }
    }
}
