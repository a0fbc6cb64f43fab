//! Validates a workload spec: its program, nodes, ports and policy.

use core::net::SocketAddr;
use std::collections::BTreeSet;

use postroad_core::{collect::Collect, level::Level};

use super::{container, data, refusals::name_of};
use crate::{
    address::check_address_unused,
    capability::ClusterInfo,
    id::{Name, NodeId, Role},
    printable::shell_word,
    refusal::{Refusal, code},
    workload::{
        health::http_probe,
        limits::{
            ADDRESS_BYTES_OF_ALL_MAX, CANDIDATES_MAX, CONSUMERS_MAX, HEALTH_PATH_BYTES_MAX, LEASED_MAX,
            MEMORY_BYTES_MIN, NODES_MAX, PROVE_AFTER_SECONDS_MAX, REPLICAS_OF_ALL_MAX, REPLICAS_REACHED_MAX,
            REQUEST_BUFFER_BYTES_MAX, SPEC_BYTES_MAX, SPEC_BYTES_OF_ALL_MAX, STOP_TIMEOUT_SECONDS_MAX, VARIABLES_MAX,
            WORDS_MAX, level_1,
        },
        record::{ProgramSpec, WorkloadRecords, WorkloadSpec},
        routing::ingress::{self, Ingress},
        secret::check_uses,
        spec::{mode::Scheduling, policy::Policy},
    },
};

mod before_rollout;
mod named_services;

/// Where each consumer accepts the traffic of the workload.
type Ingresses = Vec<(NodeId, Ingress)>;

/// Rejects a workload that cannot run, or that conflicts with other workloads or with links.
pub(super) fn check_with_others(
    records: &WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    // An error message may quote a directory, so validate the directories first.
    data::spec::check(name, spec)?;
    container::check_anchor(records, name, spec)?;
    let ingresses = check(name, spec, cluster)?;
    named_services::check_addresses(name, records.workloads.get(name).map(|known| &known.spec), spec)?;
    data::spec::check_with_others(records, name, spec, cluster)?;
    check_conflicts(records, name, spec, &ingresses, cluster)
}

/// Rejects a workload that cannot run, regardless of other workloads. Returns the parsed addresses of its consumers.
pub(super) fn check(name: &Name, spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<Ingresses, Refusal> {
    for node in &spec.on {
        cluster.check_role(*node, Role::Node)?;
    }
    let distinct: BTreeSet<NodeId> = spec.on.iter().copied().collect_set();
    let nodes_max = match spec.policy.mode().scheduling() {
        Scheduling::Lease => CANDIDATES_MAX,
        Scheduling::Placements => NODES_MAX,
    };
    if spec.on.len() > nodes_max || distinct.len() < spec.on.len() {
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("{name} lists {} nodes, but may list at most {nodes_max}, without duplicates", spec.on.len()),
            "List fewer nodes, or allow every node that runs workloads: --on any",
        ));
    }
    spec.policy.check(spec.on.len(), || {
        cluster.domains().iter().filter(|(node, _)| cluster.check_role(*node, Role::Node).is_ok()).count()
    })?;
    if spec.is_unordered && spec.policy.failback_delay_seconds.is_some() {
        let found = format!("failback needs a preferred node, but the nodes of {name} are unordered");
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            found,
            "Turn off one of the two: --unordered off, or --failback=",
        ));
    }
    check_traffic(spec, cluster)?;
    let ingresses = parse_consumers(name, spec, cluster)?;
    check_health(name, spec, cluster)?;
    check_program(name, &spec.program)?;
    container::check(name, spec, cluster)?;
    before_rollout::check(name, spec)?;
    spec.program.settings.check()?;
    check_uses(name, &spec.program.secrets, &spec.program.environment)?;
    named_services::check(name, spec, cluster)?;
    spec.restart.check(name)?;
    if let Some(check) = &spec.check {
        if spec.program.workload_kind().needs_engine() {
            check.check_for_containers(name, spec.port, spec.health.as_deref())?;
        } else {
            check.check(name, spec.port, spec.health.as_deref())?;
        }
    }
    if let Some(seconds) = spec.prove_after_seconds.filter(|seconds| *seconds > PROVE_AFTER_SECONDS_MAX) {
        let hint = format!("Use at most {PROVE_AFTER_SECONDS_MAX} seconds: --prove-after 120");
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("a trial period of {seconds} s is too long for {name}"),
            hint,
        ));
    }
    if let Some(seconds) = spec.stop_timeout_seconds.filter(|seconds| !(1..=STOP_TIMEOUT_SECONDS_MAX).contains(seconds))
    {
        let hint = format!("Use a value from 1 to {STOP_TIMEOUT_SECONDS_MAX} seconds: --stop-timeout 60");
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("{seconds} s is not a valid stop timeout for {name}"),
            hint,
        ));
    }
    for (found, limit, what) in [
        (spec.policy.replicas as usize, level_1::REPLICAS_MAX as usize, "replicas"),
        (spec.on.len(), level_1::NODES_MAX, "nodes"),
        (spec.program.bytes(), level_1::SPEC_BYTES_MAX, "bytes of command and variables"),
        (spec.program.texts().count(), level_1::SPEC_TEXTS_MAX, "words, names and values"),
    ] {
        check_level_1(found, limit, what, cluster)?;
    }
    Ok(ingresses)
}

fn check_traffic(spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    if spec.request_buffer_bytes.is_some_and(|bytes| bytes > REQUEST_BUFFER_BYTES_MAX) {
        let hint = format!("Use at most: --request-buffer {}G", REQUEST_BUFFER_BYTES_MAX >> 30);
        return Err(Refusal::new(code::WORKLOAD_INVALID, "the request buffer is too large", hint));
    }
    if spec.policy.mode().needs_lease() && spec.policy.drain_seconds != Policy::STRICT.drain_seconds {
        // Use `WORKLOAD_INVALID`, because older control nodes reject this entry with that code.
        cluster.check_level(Level(3)).map_err(|refusal| {
            let found =
                format!("--drain is not yet available for a single replica in strict mode; {}", refusal.message);
            Refusal::new(code::WORKLOAD_INVALID, found, refusal.hint)
        })?;
    }
    Ok(())
}

/// Enforces a format level 1 limit while the cluster is at that level.
fn check_level_1(found: usize, limit: usize, what: &str, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    if found <= limit {
        return Ok(());
    }
    cluster.check_level(Level(2)).map_err(|mut refusal| {
        refusal.message = format!("{found} {what} exceed the current limit of {limit}; {}", refusal.message);
        refusal
    })
}

fn check_health(name: &Name, spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    let Some(text) = &spec.health else { return Ok(()) };
    if spec.port.is_none() {
        let hint = "Specify the port that the program listens on: --port PORT";
        return Err(Refusal::new(code::WORKLOAD_INVALID, format!("{name} has a health check but no port"), hint));
    }
    let (origin, path) = http_probe::split(text);
    if !path.starts_with('/') || text.len() > HEALTH_PATH_BYTES_MAX || !path.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let hint = format!(
            "Use a path or URL of at most {HEALTH_PATH_BYTES_MAX} characters, without spaces: --health /healthz"
        );
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("the health check of {name} is not a valid HTTP path"),
            hint,
        ));
    }
    origin.map_or(Ok(()), |_| cluster.check_level(Level(3)))
}

fn parse_consumers(name: &Name, spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<Ingresses, Refusal> {
    let invalid = |what: String, hint: String| Err(Refusal::new(code::WORKLOAD_INVALID, what, hint));
    if spec.consumers.len() > CONSUMERS_MAX {
        return invalid(
            format!("{name} has listeners on {} nodes, but the limit is {CONSUMERS_MAX}", spec.consumers.len()),
            "Have programs on other hosts connect through one of these nodes".to_owned(),
        );
    }
    let mut ingresses = Vec::new();
    for (node, listen) in &spec.consumers {
        cluster.check_role(*node, Role::Node)?;
        let ingress = Ingress::parse(listen)?;
        let consumer = name_of(*node, cluster);
        let Some(port) = spec.port else {
            return invalid(
                format!("{consumer} cannot forward connections to {name}, because the workload has no port"),
                "Specify the port that the program listens on: --port PORT".to_owned(),
            );
        };
        // Any node may run the workload later, and the program could then not listen on its port.
        if let Some(address) = ingress.port().filter(|address| Some(address.port()) == spec.host_port()) {
            let other = SocketAddr::new(address.ip(), port.checked_add(1).unwrap_or(1_024));
            return invalid(
                format!("{consumer} cannot listen on port {port}, because {name} needs that port if it runs there"),
                format!("Use a different port: --from {}", shell_word(format!("{consumer}={other}"))),
            );
        }
        ingresses.push((*node, ingress));
    }
    Ok(ingresses)
}

/// Rejects port conflicts with other workloads and links, and enforces the limits on all workloads together.
fn check_conflicts(
    records: &WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    ingresses: &[(NodeId, Ingress)],
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let others =
        || records.workloads.iter().filter(|(other, _)| *other != name).map(|(name, record)| (name, &record.spec));
    for (other, known) in others() {
        check_port(spec, other, known)?;
        check_port(known, other, spec)?;
    }
    // Replicas of an earlier revision still listen on its port, and a rollback returns to it.
    for (other, record) in records.workloads.iter().filter(|(other, _)| *other != name) {
        let templates = record.revisions_in_use().filter_map(|number| Some(&record.history.revision(number)?.template));
        let on_host = templates.filter(|template| template.program.uses_host_network());
        let ports: BTreeSet<u16> = on_host.filter_map(|template| template.port).collect_set();
        for port in ports.into_iter().filter(|port| Some(*port) != record.spec.host_port()) {
            let earlier = WorkloadSpec { port: Some(port), on: record.spec.on.clone(), ..WorkloadSpec::default() };
            check_port(&earlier, other, spec)?;
        }
    }
    for (consumer, ingress) in ingresses {
        let taken = others().filter_map(|(other, known)| Some(("workload", other, known.consumers.get(consumer)?)));
        let node = name_of(*consumer, cluster);
        match ingress {
            Ingress::Port(address) => {
                cluster.check_listener(*consumer, *address)?;
                check_address_unused(&node, *address, taken)?;
            }
            Ingress::Http(addresses) => ingress::http_free(&node, addresses, taken)?,
        }
    }
    let count = others().count() + 1;
    check_level_1(count, level_1::WORKLOADS_MAX, "workloads", cluster)?;
    let has_many_addresses = spec.http_consumers().any(|(_, addresses)| addresses.are_too_many_for_level_1());
    let is_past_level_1 = count > level_1::WORKLOADS_MAX || has_many_addresses;
    let sum =
        |measure: fn(&WorkloadSpec) -> usize| measure(spec) + others().map(|(_, known)| measure(known)).sum::<usize>();
    // Below format level 5, a strict workload on one node also counts as a lease, because old log entries must replay
    // with the same result.
    let leases = if cluster.check_level(Level(5)).is_ok() {
        sum(|spec| (spec.policy.has_lease() && spec.only_node().is_none()).into())
    } else {
        sum(|spec| spec.policy.has_lease().into())
    };
    for (found, limit, what) in [
        (sum(placed_count), REPLICAS_OF_ALL_MAX as usize, "replicas without a lease"),
        (sum(routed_count), REPLICAS_REACHED_MAX as usize, "replicas without a lease that are reached through --from"),
        (sum(program_bytes), SPEC_BYTES_OF_ALL_MAX, "bytes of commands and variables"),
        (leases, LEASED_MAX, "leases (one per strict workload that may run on several nodes)"),
        // Format level 1 did not have this limit. Apply it only to states that level 1 did not allow, so that old log
        // entries replay with the same result.
        (if is_past_level_1 { sum(address_bytes) } else { 0 }, ADDRESS_BYTES_OF_ALL_MAX, "bytes of addresses"),
    ] {
        if found > limit {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("the cluster's workloads would have {found} {what} in total, but the limit is {limit}"),
                "Request fewer, or remove unused workloads: postroad workload list",
            ));
        }
    }
    check_level_1(sum(placed_count), level_1::REPLICAS_OF_ALL_MAX as usize, "replicas across all workloads", cluster)
}

/// How many replicas the leader places for a workload; 0 if its mode needs a lease.
fn placed_count(spec: &WorkloadSpec) -> usize {
    spec.policy.placed_replicas().unwrap_or(0)
}

/// Like [`placed_count`], but 0 if the workload has no consumers.
fn routed_count(spec: &WorkloadSpec) -> usize {
    if spec.consumers.is_empty() { 0 } else { placed_count(spec) }
}

/// Rejects a workload's port if another workload uses it on the same node, for its replica or its consumers. Otherwise,
/// a client of one workload would reach the other workload.
fn check_port(one: &WorkloadSpec, name: &Name, other: &WorkloadSpec) -> Result<(), Refusal> {
    let Some(port) = one.host_port() else { return Ok(()) };
    let may_run = |node: &NodeId| one.on.is_empty() || one.on.contains(node);
    let meets = other.on.is_empty() || one.on.is_empty() || other.on.iter().any(may_run);
    let is_listener = |(node, listen): (&NodeId, &String)| may_run(node) && ingress::listen_port(listen) == Some(port);
    if meets && other.host_port() == Some(port) || other.consumers.iter().any(is_listener) {
        return Err(Refusal::new(
            code::LISTEN_TAKEN,
            format!("workload {name} also uses port {port}, and may run or have a listener on the same node"),
            "Use a different port, or nodes that the other workload does not use",
        ));
    }
    Ok(())
}

fn check_program(name: &Name, program: &ProgramSpec) -> Result<(), Refusal> {
    let invalid = |what: String, hint: &str| Err(Refusal::new(code::WORKLOAD_INVALID, what, hint));
    let has_absolute_path = program.command.first().is_some_and(|path| path.starts_with('/'));
    if !program.workload_kind().needs_engine() && !has_absolute_path {
        return invalid(
            format!("the command of {name} must start with the absolute path of a program"),
            "For example: --run '/usr/bin/python3 /srv/api.py'. For shell syntax: --run \"/bin/sh -c '…'\"",
        );
    }
    for (found, limit, what) in [
        (program.command.len(), WORDS_MAX, "words in its command"),
        (program.environment.len(), VARIABLES_MAX, "variables"),
        (program.bytes(), SPEC_BYTES_MAX, "bytes of command and variables"),
    ] {
        if found > limit {
            let found = format!("{name} has {found} {what}, but the limit is {limit}");
            return invalid(found, "Move the rest into a file on the nodes");
        }
    }
    if program.texts().any(|text| text.contains('\0')) {
        return invalid(
            format!("the command or environment of {name} contains a NUL byte"),
            "Remove the NUL byte, which cannot be passed to a program",
        );
    }
    if let Some(key) = program.environment.keys().find(|key| key.is_empty() || key.contains('=')) {
        return invalid(format!("{key:?} is not a valid variable name"), "Write variables as --env NAME=VALUE");
    }
    let limits = &program.limits;
    if let Some(bytes) = limits.memory_bytes.filter(|bytes| *bytes < MEMORY_BYTES_MIN) {
        return invalid(
            format!("a memory limit of {bytes} bytes is too low for {name} to run"),
            "A size without a unit is in bytes. Add a unit, for example: --memory 512M",
        );
    }
    if limits.cpu_percent == Some(0) || limits.tasks == Some(0) {
        return invalid(
            format!("the resource limits of {name} are too low for it to run"),
            "Use limits above 0, for example: --cpu 50",
        );
    }
    Ok(())
}

/// The approximate size of a workload's nodes and addresses in the cluster state, in bytes.
fn address_bytes(spec: &WorkloadSpec) -> usize {
    let nodes = spec.on.len() + spec.consumers.len();
    nodes * size_of::<u32>() + spec.consumers.values().map(String::len).sum::<usize>()
}

/// The size of a workload's program and directories, in bytes.
fn program_bytes(spec: &WorkloadSpec) -> usize {
    spec.program.bytes() + spec.data.directories.iter().map(String::len).sum::<usize>()
}
