//! The state machine rules that apply workload log entries. This file adds, changes and removes workloads.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    collect::{Collect, StableSort},
    level::Level,
};

use self::refusals::{check_idle, name_of, unknown};
use super::{
    data::Ownership,
    lease::{LeasePolicy, VoterId, Wanted},
    limits::{CANDIDATES_MAX, VOTERS_MAX, VOTERS_MIN, WORKLOADS_MAX},
    record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
    revision::{History, Template},
    routing::links,
    spare::Spares,
    spec::mode::{Mode, Scheduling},
    voters,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry, holds},
    id::{Name, NodeId, Role, Version},
    refusal::{Refusal, code},
};

pub(super) mod adoption;
pub(super) mod backup;
pub(super) mod container;
pub(super) mod data;
pub(super) mod definition;
pub(super) mod deploy;
mod deploy_command;
pub(super) mod drain;
mod history;
pub(super) mod order;
pub(super) mod plan;
mod refusals;
pub(super) mod restore;
pub(super) mod rollback;
pub(super) mod secret;
mod spares;
mod spec;
pub(super) mod timeline;

pub(super) fn add(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: Name,
    mut spec: WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    pin(records, &name, &mut spec, cluster)?;
    if let Some(known) = records.workloads.get(&name) {
        // Be idempotent, because a client resends the command if the response is lost.
        if known.spec == spec {
            return Ok(Applied::Unchanged);
        }
        return Err(Refusal::new(
            code::NAME_TAKEN,
            format!("workload {name} already exists"),
            format!("Choose another name, or change the existing one: postroad workload set {name}"),
        ));
    }
    if records.workloads.len() >= WORKLOADS_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!("the cluster has reached the limit of {WORKLOADS_MAX} workloads"),
            "Remove unused workloads: postroad workload list, postroad workload remove",
        ));
    }
    spec::check_with_others(records, &name, &spec, cluster)?;
    let audit = format!("workload {name} added: {}", describe(&spec, cluster));
    let lease = first_lease(entry, &spec, None, cluster)?;
    let last_owner = data::successor::last_owner(records, &name, &spec, cluster)?;
    let predecessor = last_owner.map(|last| last.added);
    let owner = data::first_owner(None, &spec).map(|first| last_owner.map_or(first, |last| last.node));
    let mut record = WorkloadRecord {
        spec,
        made: entry.at,
        added: entry.version,
        changed: entry.version,
        replica_version: entry.version,
        links_version: entry.version,
        former_voters: lease.voters.clone(),
        lease,
        stopped: None,
        placements: BTreeMap::new(),
        history: History::default(),
        standbys: Vec::new(),
        moves_to: None,
        adoption: None,
        spares: Spares::default(),
        unleased: None,
        ownership: None,
        backups: Box::default(),
        restores: Box::default(),
        predecessor,
        avoids_loopback_by_default: cluster.check_level(Level(4)).is_ok(),
        has_container_stop_timeout: cluster.check_level(Level(6)).is_ok(),
        drained_hosts: Vec::new(),
        reloaded: Version(0),
    };
    if has_revisions(cluster) {
        history::check_capacity(records, &name, &record.spec)?;
        let first = Template::of(&record.spec);
        deploy::begin(&mut record, entry, first, None, cluster);
        record.choose_check_origin();
    }
    if let Some(owner) = owner {
        data::begin(&mut record, entry, owner, cluster);
    }
    records.workloads.insert(name, record);
    history::prune(records);
    Ok(Applied::audited(audit))
}

/// Fills in the values that a command may omit, and rejects a spec that refers to something that does not exist.
fn pin(
    records: &WorkloadRecords,
    name: &Name,
    spec: &mut WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    spec.program.has_default_task_limit = match records.workloads.get(name) {
        Some(known) => known.spec.program.has_default_task_limit,
        None => spec.program.containers.is_none() && cluster.check_level(Level(6)).is_ok(),
    };
    records.secrets.pin(&mut spec.program.secrets)?;
    links::rules::pin(records, name, spec, cluster)?;
    container::check_definition(records, name, &spec.program)
}

/// Below format level 2, a workload has no history, and an update replaces its replicas without a trial.
fn has_revisions(cluster: &dyn ClusterInfo) -> bool {
    cluster.check_level(Level(2)).is_ok()
}

/// The node on which a strict workload runs without a lease.
fn only_node(spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Option<NodeId> {
    spec.only_node().filter(|_| cluster.check_level(Level(3)).is_ok())
}

/// Returns how a spec must be scheduled: with a lease, or with placements that the leader chooses.
fn scheduling(spec: &WorkloadSpec, ownership: Option<&Ownership>, cluster: &dyn ClusterInfo) -> Scheduling {
    let is_unleased = match ownership {
        Some(ownership) => only_node(spec, cluster).is_some_and(|only| ownership.is_settled_on(only)),
        None => only_node(spec, cluster).is_some() || awaits_relays(spec, cluster),
    };
    if is_unleased { Scheduling::Placements } else { spec.policy.mode().scheduling() }
}

/// Whether a strict workload that may run on any node stays on one node until the cluster has enough relays for a
/// lease.
fn awaits_relays(spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> bool {
    spec.is_strict_anywhere() && cluster.check_level(Level(3)).is_ok() && first_voters(cluster).is_err()
}

/// Removes the old placements of a stopped workload that must start on a single node. If it lists only one node, the
/// placement on that node is kept. If it is waiting for relays and has several placements, all of them are removed.
fn forget_other_nodes(known: &mut WorkloadRecord, cluster: &dyn ClusterInfo) {
    if let Some(only) = only_node(&known.spec, cluster)
        && known.stopped.is_some()
    {
        known.placements.retain(|node, _| *node == only);
    } else if known.stopped.is_some() && known.placements.len() > 1 && awaits_relays(&known.spec, cluster) {
        known.placements.clear();
    }
}

/// Creates the lease of a workload that has not run yet. A workload with several replicas gets no voters.
fn first_lease(
    entry: Entry,
    spec: &WorkloadSpec,
    ownership: Option<&Ownership>,
    cluster: &dyn ClusterInfo,
) -> Result<LeasePolicy, Refusal> {
    let (voters, candidates) = match scheduling(spec, ownership, cluster) {
        Scheduling::Lease => (first_voters(cluster)?, spec.order().to_vec()),
        Scheduling::Placements => (BTreeSet::new(), Vec::new()),
    };
    Ok(LeasePolicy {
        revision: entry.version.0,
        terms: spec.failover.terms(),
        voters,
        voters_version: voters_version(entry.version),
        // Only the first candidate may start the replica. Otherwise, another node might get its snapshot earlier and
        // win the lease.
        wanted: candidates.first().map_or(Wanted::Running, |first| Wanted::OnlyOn(*first)),
        candidates,
    })
}

/// Tells all replicas to stop, and aborts any restart or move in progress.
fn order_stop(known: &mut WorkloadRecord) {
    known.lease.wanted = Wanted::Stopped;
    known.moves_to = None;
    known.history.is_restart_queued = false;
    known.history.restart = None;
    // While containers run, a new node list takes effect only after a listed node has the images. A workload that is
    // stopping need not wait, so apply the list now.
    if known.needs_preparation() && known.has_lease() && !known.is_switching_scheduling() && !known.spec.on.is_empty() {
        known.lease.candidates = listed_candidates(&known.spec, &known.lease.candidates);
    }
}

/// The candidates for a node list. For an unordered list, existing candidates keep their ranks, and the leader adds the
/// others.
fn listed_candidates(spec: &WorkloadSpec, present: &[NodeId]) -> Vec<NodeId> {
    let nodes = if spec.is_unordered { present } else { &spec.on };
    nodes.iter().copied().filter(|node| spec.on.contains(node)).collect()
}

/// Returns the high bits of the lease's epochs. They come from the version of the cluster state, so epochs increase
/// even when a workload is removed and added again under the same name.
fn voters_version(version: Version) -> u32 {
    version.0.try_into().unwrap_or(u32::MAX)
}

/// Chooses the voters of a new lease. No promise exists yet, so they need not overlap with any earlier voters.
fn first_voters(cluster: &dyn ClusterInfo) -> Result<BTreeSet<VoterId>, Refusal> {
    let mut relays = all_relays(cluster);
    if relays.len() < VOTERS_MIN {
        return Err(Refusal::new(
            code::AVAILABILITY_FEW_RELAYS,
            format!(
                "a single replica in strict mode needs {VOTERS_MIN} relays to vote on its lease, but the cluster has \
                 {}",
                relays.len()
            ),
            if cluster.check_level(Level(3)).is_ok() {
                "Add hosts: postroad node add TARGET. You can also invite a relay manually (postroad token create \
                 --role relay), or list only one node in --on, which needs no lease"
            } else {
                "Add hosts: postroad node add root@HOST"
            },
        ));
    }
    let chosen = if cluster.check_level(Level(4)).is_ok() {
        // A lease without a live majority could neither start nor change its voters. Relays that are offline,
        // unreachable, pending or draining are therefore used only to reach the minimum number of voters.
        let is_away = |id| cluster.is_offline(id) || cluster.is_unreachable(id);
        let is_doubtful = |id| is_away(id) || cluster.is_pending(id) || cluster.is_draining(id);
        let sound = relays.iter().filter(|relay| !is_doubtful(relay.id)).count();
        relays.stable_sort_by_key(|relay| (is_away(relay.id), is_doubtful(relay.id)));
        relays.truncate(sound.max(VOTERS_MIN));
        voters::choose(&relays)
    } else {
        voters::choose_below_level_4(&relays)
    };
    Ok(chosen.iter().map(|relay| VoterId::of(relay.id)).collect_set())
}

fn all_relays(cluster: &dyn ClusterInfo) -> Vec<voters::Relay<'_>> {
    let nodes = cluster.domains();
    let controls: Vec<_> = nodes.iter().filter(|(node, _)| cluster.check_role(*node, Role::Control).is_ok()).collect();
    let mut relays = Vec::new();
    for &(id, domain) in &nodes {
        if cluster.check_role(id, Role::Relay).is_ok() && !cluster.is_vacant(id) {
            let is_on_control =
                controls.iter().any(|(control, other)| *control == id || voters::share_a_host(domain, other));
            relays.push(voters::Relay { id, domain, is_on_control });
        }
    }
    relays
}

pub(super) fn set(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    mut spec: WorkloadSpec,
    changed: Version,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    pin(records, name, &mut spec, cluster)?;
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    if known.spec == spec {
        return Ok(Applied::Unchanged);
    }
    if known.changed != changed {
        return Err(Refusal::new(
            code::WORKLOAD_CHANGED,
            format!(
                "workload {name} was changed concurrently: it is at version {}, but this command expected {changed}",
                known.changed
            ),
            format!("Check its current state, then run the command again: postroad workload show {name}"),
        ));
    }
    let audit = format!("workload {name} changed: {}", describe(&spec, cluster));
    revise(records, entry, name, spec, cluster)?;
    Ok(Applied::audited(audit))
}

/// Replaces a workload's spec, and starts a rollout if its replicas must run something different. On error, nothing
/// changes.
fn revise(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    spec: WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    let template = Template::of(&spec);
    check_idle(name, known)?;
    container::check_same_kind(name, &known.spec.program, &spec.program)?;
    spec::check_with_others(records, name, &spec, cluster)?;
    let is_rollout = has_revisions(cluster) && Template::of(&known.spec).needs_rollout_to(&template);
    if is_rollout {
        history::check_capacity(records, name, &spec)?;
    }
    let fallback = deploy::rollback_target(records, known, cluster);
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    let owner = data::first_owner(Some(known), &spec);
    if known.scheduling() != scheduling(&spec, known.ownership.as_deref(), cluster) {
        switch_scheduling(entry, known, &spec, cluster)?;
    }
    deploy_command::set_command(known, entry, &spec.before_rollout, is_rollout);
    if is_rollout {
        history::adopt(known);
        deploy::begin(known, entry, template, fallback, cluster);
    } else if !known.spec.program.runs_like(&spec.program) || known.spec.health_check() != spec.health_check() {
        // A replica keeps the health check that it started with, so that a bad check does not stop all replicas at the
        // same time. A new check therefore needs new replicas, like a new program.
        known.replica_version = entry.version;
    } else {
        history::amend(known, template);
    }
    let keeps = |consumer| spec.consumers.contains_key(consumer);
    // In a rollout each replica keeps its port, and its connections, until it is replaced.
    if known.spec.port != spec.port && !is_rollout || !known.spec.consumers.keys().all(keeps) {
        known.links_version = entry.version;
    }
    if known.has_lease() && spec.policy.mode().needs_lease() && known.spec.on != spec.on && !spec.on.is_empty() {
        // For running containers, leave the candidates to the leader, which updates them once another node has the
        // images.
        if !known.needs_preparation() || !known.is_wanted() {
            known.lease.candidates = listed_candidates(&spec, &known.lease.candidates);
        }
        if matches!(known.lease.wanted, Wanted::OnlyOn(only) if !spec.on.contains(&only)) {
            known.lease.wanted = Wanted::Running;
        }
    }
    if !known.has_lease() && !spec.policy.mode().needs_lease() {
        known.unleased = None;
    }
    known.lease.terms = spec.failover.terms();
    known.lease.revision = entry.version.0;
    known.spec = spec;
    known.changed = entry.version;
    if let Some(owner) = owner {
        data::begin(known, entry, owner, cluster);
    }
    forget_other_nodes(known, cluster);
    known.choose_check_origin();
    history::prune(records);
    Ok(())
}

/// Switches a workload between running with and without a lease. For a running workload, the leader performs the
/// switch: either the only replica becomes one of several in place, or several replicas stop one by one before a single
/// one runs.
fn switch_scheduling(
    entry: Entry,
    known: &mut WorkloadRecord,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    // If the workload gave up its lease because its relays are gone, accept the change even though there are still too
    // few relays for a new lease.
    let has_lost_lease = known.spec.policy.mode().needs_lease() && known.spec.on.len() > 1 && !known.has_lease();
    if has_lost_lease && cluster.check_level(Level(4)).is_ok() && first_voters(cluster).is_err() {
        return Ok(());
    }
    match (scheduling(spec, known.ownership.as_deref(), cluster), known.stopped) {
        (Scheduling::Lease, Some(_)) => begin_lease(entry, known, spec, None, cluster),
        // If there are too few relays, reject the command now instead of stalling later.
        (Scheduling::Lease, None) => first_voters(cluster).map(|_| ()),
        (Scheduling::Placements, Some(_)) => {
            end_lease(known);
            Ok(())
        }
        (Scheduling::Placements, None) => Ok(()),
    }
}

/// Gives a workload a lease. `last` is the node that last ran it.
fn begin_lease(
    entry: Entry,
    known: &mut WorkloadRecord,
    spec: &WorkloadSpec,
    last: Option<NodeId>,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    first_voters(cluster)?;
    let mut lease = first_lease(entry, spec, known.ownership.as_deref(), cluster)?;
    if let Some(last) = last.filter(|last| spec.on.is_empty() || spec.on.contains(last)) {
        lease.wanted = Wanted::OnlyOn(last);
        if lease.candidates.is_empty() {
            lease.candidates.push(last);
        }
    }
    if !known.is_wanted() {
        lease.wanted = Wanted::Stopped;
    }
    known.former_voters.clone_from(&lease.voters);
    known.lease = lease;
    known.unleased = None;
    known.placements.clear();
    known.history.restart = None;
    known.standbys.clear();
    Ok(())
}

/// Ends the lease. From now on, replicas run where the leader places them.
fn end_lease(known: &mut WorkloadRecord) {
    known.lease.voters.clear();
    known.former_voters.clear();
    if known.needs_preparation() {
        known.standbys.extend(&known.lease.candidates);
    }
    known.lease.candidates.clear();
    if known.is_wanted() {
        known.lease.wanted = Wanted::Running;
    }
}

pub(super) fn remove(
    records: &mut WorkloadRecords,
    name: &Name,
    is_vouched: bool,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    links::rules::check_unused(records, name, "cannot be removed")?;
    if known.stopped.is_none() && !is_vouched {
        let (found, hint) = if known.is_wanted() {
            (format!("the workload {name} is not stopped"), format!("Stop it first: postroad workload stop {name}"))
        } else {
            (
                format!("workload {name} is still stopping, and a replica may still be running"),
                format!("See what it is waiting for: postroad workload show {name}"),
            )
        };
        return Err(Refusal::new(code::AVAILABILITY_NOT_STOPPED, found, hint));
    }
    let vouched = if known.stopped.is_none() { ", by the word of who did it that nothing of it runs" } else { "" };
    let kept =
        known.ownership.as_ref().map(|ownership| format!("; its data stays on {}", name_of(ownership.owner, cluster)));
    if known.restores.current.is_some() && !is_vouched {
        return Err(restore::in_progress(name));
    }
    if let Some(removed) = records.workloads.remove(name) {
        data::successor::remember(records, name, &removed, cluster);
    }
    Ok(Applied::audited(format!("workload {name} removed{vouched}{}", kept.unwrap_or_default())))
}

fn describe(spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> String {
    let command = || spec.program.command.first().cloned().unwrap_or_default();
    let program = spec.program.containers.as_ref().map_or_else(command, container::describe);
    let on: Vec<String> = spec.on.iter().map(|node| name_of(*node, cluster)).collect();
    let on = if on.is_empty() { "any node".to_owned() } else { on.join(", ") };
    let replicas = match spec.policy.mode() {
        Mode::Available => "one replica, which may overlap with the next, of ".to_owned(),
        Mode::Strict => String::new(),
        Mode::Replicated => format!("{} replicas of ", spec.policy.replicas),
    };
    format!("{replicas}{program} on {on}")
}

/// Checks that the records are consistent with each other and with the cluster state.
pub(super) fn check(records: &WorkloadRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
    holds(records.workloads.len() <= WORKLOADS_MAX, || "there are too many workloads".to_owned())?;
    for (name, record) in &records.workloads {
        spec::check(name, &record.spec, cluster).map_err(|refusal| refusal.to_string())?;
        let lease = &record.lease;
        let voters = lease.voters.len();
        let may_vote = (VOTERS_MIN..=VOTERS_MAX + 1).contains(&voters) || voters == 0;
        holds(may_vote, || format!("{name} has {voters} voters"))?;
        holds(record.placements.is_empty() || voters == 0, || format!("{name} has replicas without a lease"))?;
        holds(lease.candidates.len() <= CANDIDATES_MAX, || format!("{name} has too many candidates"))?;
        let differ = lease.voters.symmetric_difference(&record.former_voters).count();
        holds(differ <= 1, || format!("{differ} voters of {name} changed at the same time"))?;
        let newest = Version(lease.revision).max(record.changed).max(record.replica_version).max(record.links_version);
        holds(newest <= cluster.version(), || format!("workload {name} is newer than the state"))?;
        holds(record.stopped.is_none() || !record.is_wanted(), || format!("{name} is both stopped and set to run"))?;
        holds(record.standbys.is_empty() || voters == 0, || format!("{name} has both standbys and candidates"))?;
        let is_apart =
            record.spares.nodes.iter().all(|spare| voters == 0 && !record.placements.contains_key(&spare.node));
        holds(is_apart, || format!("{name} has a spare that conflicts with a lease or a placement"))?;
        history::check(name, record)?;
        data::check(name, record, cluster)?;
    }
    secret::check(records)
}
