//! Checks whether a host can become a node, and explains why not.

use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;

use super::{inputs::InspectedHost, program::Program};
use crate::cli::service::inspect::Membership;

pub(super) fn unsuitable_host(host: &InspectedHost, why: &str, hint: &str) -> Failure {
    Failure::refused("HOST_UNFIT", format!("{} {why}", host.target)).hint(hint)
}

/// Rejects targets that are the same machine under a different name, address or user. A machine has only one node.
pub(super) fn check_distinct(inspected: &[InspectedHost]) -> Result<(), Failure> {
    let named: Vec<&InspectedHost> = inspected.iter().filter(|host| host.is_named).collect();
    for (index, host) in named.iter().enumerate() {
        if let Some(earlier) = named[..index].iter().find(|earlier| earlier.facts.is_same_machine(&host.facts)) {
            let message = format!(
                "{} and {} are the same machine, and a machine can run only one node",
                earlier.target, host.target
            );
            return Err(Failure::refused("HOST_NAME_TAKEN", message).hint("List each host only once"));
        }
    }
    Ok(())
}

/// Rejects a target that has a copy of a node that is running on another of the cluster's hosts. A moved disk is
/// accepted, because its previous host no longer runs the node.
pub(super) fn check_not_cloned(cluster: &Name, inspected: &[InspectedHost]) -> Result<(), Failure> {
    for host in inspected.iter().filter(|host| host.is_named) {
        let Some(member) = host.membership_in(cluster) else { continue };
        // The roles are not compared, because they may have changed since the snapshot.
        let is_same_node =
            |other: Membership| other.is_running && other.id == member.id && other.fingerprint == member.fingerprint;
        let runs_node = |other: &&InspectedHost| {
            !other.is_named
                && other.membership_in(cluster).is_some_and(is_same_node)
                && !other.facts.is_same_machine(&host.facts)
        };
        if let Some(other) = inspected.iter().find(runs_node) {
            let message = format!(
                "{} has the identity of node {}, which is running on {}; one was probably created from a disk \
                 snapshot of the other",
                host.target, member.name, other.target
            );
            let hint = "To add the copy as a new node, run this on it: systemctl disable --now postroad && mv \
                        /var/lib/postroad /var/lib/postroad.old. Then reboot it to stop its workloads, and add it \
                        with --name HOST=NAME";
            return Err(Failure::refused("HOST_NAME_TAKEN", message).hint(hint));
        }
    }
    Ok(())
}

/// Checks that setup can run a node on this system at all.
pub(super) fn check_system(host: &InspectedHost) -> Result<(), Failure> {
    let facts = &host.facts;
    if facts.text("system") != "Linux" {
        return Err(unsuitable_host(host, &format!("runs {}", facts.text("system")), "Postroad requires Linux"));
    }
    if !facts.has("systemd") {
        let hint = "Join the host manually, and run the node with its service manager: postroad token create --role \
                    node";
        return Err(unsuitable_host(host, "does not use systemd", hint));
    }
    if host.has_custom_paths() {
        let unit = facts.text("unit");
        let hint = "Setup only supports the default paths. Join this host manually, or run this on it: \
                    postroad service remove";
        return Err(unsuitable_host(host, &format!("has a unit that runs {unit}"), hint));
    }
    Ok(())
}

/// Returns the first binary that suits the host. If none does, the error refers to the binary for its architecture.
pub(super) fn choose_program<'a>(host: &InspectedHost, programs: &'a Program) -> Result<&'a Program, Failure> {
    let fitting = programs.all().find(|program| check_program(host, program).is_ok());
    let program = fitting.unwrap_or_else(|| programs.for_machine(&host.facts.text("machine")));
    check_program(host, program)?;
    Ok(program)
}

/// Checks that the host can execute the binary.
pub(super) fn check_runs(host: &InspectedHost, program: &Program) -> Result<(), Failure> {
    let facts = &host.facts;
    let machine = facts.text("machine");
    if let Some(needed) = program.machine.filter(|needed| *needed != machine) {
        let hint = format!(
            "Add a build of the same release for {machine} with --package. To build for x86_64 and aarch64, run \
             .ci/package in a checkout and pass --package target/package"
        );
        return Err(unsuitable_host(
            host,
            &format!("is {machine}, but {} is built for {needed}", program.title),
            &hint,
        ));
    }
    let static_build = "Pass the tarball with --package, because its binary is statically linked";
    let version = |(major, minor)| format!("glibc {major}.{minor}");
    if let Some(needed) = program.glibc.filter(|needed| facts.version("glibc") < Some(*needed)) {
        let has = facts.version("glibc").map_or_else(|| "no glibc".to_owned(), version);
        return Err(unsuitable_host(
            host,
            &format!("has {has}, but {} needs {}", program.title, version(needed)),
            static_build,
        ));
    }
    if let Some(loader) = program.loader.as_ref()
        && facts.all("lacks-loader").any(|missing| missing == loader.as_str())
    {
        return Err(unsuitable_host(
            host,
            &format!("is missing {loader}, which {} needs", program.title),
            static_build,
        ));
    }
    Ok(())
}

/// Checks that the binary can be installed on the host.
pub(super) fn check_program(host: &InspectedHost, program: &Program) -> Result<(), Failure> {
    check_runs(host, program)?;
    let facts = &host.facts;
    if program.is_debian_package && !facts.has("apt") {
        return Err(unsuitable_host(host, "cannot install a Debian package", "Pass the tarball with --package"));
    }
    if program.is_debian_package && facts.has("program") && facts.text("program") != program.path() {
        let why = format!("has {}, which would shadow the package's binary", facts.text("program"));
        return Err(unsuitable_host(host, &why, "Pass the tarball with --package, or move that file away"));
    }
    Ok(())
}

/// Checks that a control node's port is free for both TCP and UDP.
pub(super) fn check_port(host: &InspectedHost, port: u16) -> Result<(), Failure> {
    let holder = |protocol: &str| Some((protocol.to_uppercase(), host.facts.listening_process(protocol, port)?));
    let Some((protocol, holder)) = holder("tcp").or_else(|| holder("udp")) else { return Ok(()) };
    let message = format!("the node needs {protocol} port {port} on {}, but {holder} is using it", host.target);
    let hint = format!("Stop that program, or choose another port: --advertise {}=ADDRESS:PORT", host.target.host());
    Err(Failure::refused("HOST_PORT_BUSY", message).hint(hint))
}
