//! Validates the specs of workloads with data, and rejects changes that would separate a workload from its data.

use super::{
    super::refusals::{invalid, name_of},
    first_owner, in_progress,
};
use crate::{
    capability::ClusterInfo,
    id::Name,
    limits::REPORT_INTERVAL,
    printable::{cleaned, printable},
    refusal::{Refusal, code},
    workload::{
        data::{DataRoot, DataSpec, Ownership},
        limits::{
            COPY_EVERY_SECONDS_MAX, COPY_EVERY_SECONDS_MIN, DIRECTORIES_MAX, EARLIER_AGES_MAX, MAX_PAUSE_MS_MAX,
            MAX_PAUSE_MS_MIN, PROMOTE_AFTER_SECONDS_MIN, SETTING_PATH_BYTES_MAX,
        },
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
        revision::Template,
        spec::FailoverSpeed,
    },
};

/// No data root may contain one of these paths, because a copy would replace another host's own files.
const SYSTEM: &str = "/bin /etc /home /lib /lib64 /opt /root /sbin /srv /tmp /usr/bin /usr/lib /usr/local /usr/sbin \
                      /usr/share /var/cache /var/lib/docker/volumes /var/lib/postroad /var/log /var/tmp";

/// No data root may contain or be inside one of these paths.
const SYSTEM_TREES: &str = "/boot /dev /proc /run /sys /var/run";

/// Rejects data settings that are invalid regardless of other workloads.
pub(crate) fn check(name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let DataSpec {
        directories,
        copy_every_seconds,
        max_pause_ms,
        promote_after_seconds,
        max_loss_seconds,
        earlier_seconds,
    } = &spec.data;
    if !directories.is_empty() && spec.program.containers.is_some() {
        let found = format!("{name} runs in containers, which store their data in mounts");
        return invalid(found, "Remove --data-in, and mount a volume or directory instead");
    }
    if directories.len() > DIRECTORIES_MAX {
        let found = format!("{name} has {} data directories, but the limit is {DIRECTORIES_MAX}", directories.len());
        return invalid(found, "Specify a parent directory that contains several of them");
    }
    let is_path = |text: &str| {
        text.starts_with('/')
            && text.len() <= SETTING_PATH_BYTES_MAX
            && printable(text) == text
            && text.split('/').all(|part| part != "..")
    };
    if let Some(path) = directories.iter().find(|path| !is_path(path)) {
        let found = format!("{:?} is not a valid data directory for {name}", cleaned(path, 100));
        return invalid(found, "Use an absolute path without `..`: --data-in /srv/shop");
    }
    if let Some(seconds) =
        copy_every_seconds.filter(|seconds| !(COPY_EVERY_SECONDS_MIN..=COPY_EVERY_SECONDS_MAX).contains(seconds))
    {
        let hint =
            format!("Use a value from {COPY_EVERY_SECONDS_MIN} to {COPY_EVERY_SECONDS_MAX} seconds: --copy-every 300");
        return invalid(format!("{seconds} s is not a valid copy interval for {name}"), hint);
    }
    if let Some(ms) = max_pause_ms.filter(|ms| !(MAX_PAUSE_MS_MIN..=MAX_PAUSE_MS_MAX).contains(ms)) {
        let hint = format!("Use a value from {MAX_PAUSE_MS_MIN} ms to {} s: --max-pause 1", MAX_PAUSE_MS_MAX / 1_000);
        return invalid(format!("{ms} ms is not a valid maximum pause for {name}"), hint);
    }
    let ages = earlier_seconds.as_deref().unwrap_or_default();
    if ages.len() > EARLIER_AGES_MAX || ages.iter().any(|seconds| *seconds < COPY_EVERY_SECONDS_MIN) {
        let hint = format!(
            "Specify up to {EARLIER_AGES_MAX} ages of at least {COPY_EVERY_SECONDS_MIN} seconds each: --keep-earlier \
             3600,86400"
        );
        return invalid(format!("the --keep-earlier ages of {name} are not valid"), hint);
    }
    let every = spec.data.copy_every().as_secs();
    match (*promote_after_seconds, *max_loss_seconds) {
        (Some(_), None) | (None, Some(_)) => invalid(
            format!(
                "automatic promotion of {name} requires two limits: how long to wait for the owner, and how much data \
                 may be lost"
            ),
            "Set both: --promote-after 600 --max-loss 900",
        ),
        (Some(after), _) if after < PROMOTE_AFTER_SECONDS_MIN => invalid(
            format!("{after} s is too short for automatic promotion: a reboot could make {name} lose its latest data"),
            format!("Use at least {PROMOTE_AFTER_SECONDS_MIN} seconds: --promote-after 600"),
        ),
        // After a running owner is lost, the loss is counted up to the end of its lease, so a limit below the lease
        // duration can never be met. Such a limit is still accepted, as in earlier releases, and the survival verdict
        // reports that the workload needs an operator.
        (_, Some(loss)) if u64::from(loss) < every => invalid(
            format!(
                "a promotion could rarely meet a loss limit of {loss} s, because {name} is only copied every {every} s"
            ),
            format!("Copy more often, or raise the limit: --max-loss {}", advised_loss_seconds(every, spec.failover)),
        ),
        _ => Ok(()),
    }
}

/// Returns the `--max-loss` value to recommend, which allows for one late copy. The leader assumes that a lost owner
/// kept writing until its lease expired, so the value also covers the lease duration. That matters if copies are
/// frequent.
fn advised_loss_seconds(every: u64, failover: FailoverSpeed) -> u64 {
    let after_last_copy = failover.terms().duration + REPORT_INTERVAL;
    2 * every + every.max(after_last_copy.as_secs())
}

/// Rejects a spec that would let a workload run without its data, or let a copy damage other files.
pub(crate) fn check_with_others(
    records: &WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let known = records.workloads.get(name);
    if let Some(known) = known {
        match &known.ownership {
            Some(ownership) => check_owned(name, known, ownership, spec, cluster)?,
            None if spec.on.len() > 1 && spec.has_data() && !known.has_data() && known.spec.on.len() != 1 => {
                return Err(Refusal::new(
                    code::AVAILABILITY_HAS_MOUNTS,
                    format!(
                        "cannot tell which node has the data of {name}, because it had no data until now and may run \
                         on several nodes"
                    ),
                    format!(
                        "Remove the other nodes so that only the node with the data is listed, then retry: postroad \
                         workload set {name} --off NODE"
                    ),
                ));
            }
            None => {}
        }
    }
    if known.is_some_and(|known| known.ownership.is_some()) || first_owner(known, spec).is_some() {
        check_policy(name, spec)?;
    }
    let mut roots = spec.data_roots();
    roots.extend(known.into_iter().flat_map(WorkloadRecord::data_roots));
    check_roots(records, name, spec, &roots)
}

fn check_owned(
    name: &Name,
    known: &WorkloadRecord,
    ownership: &Ownership,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    if spec.on.is_empty() && !known.spec.on.is_empty() {
        let found =
            format!("{name} needs an explicit list of nodes, because it must run on the node that owns its data");
        return Err(Refusal::new(code::AVAILABILITY_HAS_MOUNTS, found, "List its nodes: --on NODE --on NODE"));
    }
    if known.spec.on.contains(&ownership.owner) && !spec.on.contains(&ownership.owner) {
        let owner = name_of(ownership.owner, cluster);
        return Err(Refusal::new(
            code::DATA_IN_THE_WAY,
            format!("{owner} must stay in the node list of {name}, because it owns the data"),
            format!(
                "Move the data first: postroad workload move {name} NODE. If {owner} is lost, give up all writes \
                 since the last copy: postroad workload promote {name}"
            ),
        ));
    }
    let Some(change) = &ownership.change else { return Ok(()) };
    let roots = known.data_roots();
    // The copy in progress would be missing a new root.
    let has_more = spec.data_roots().iter().any(|new| !roots.iter().any(|root| root.contains(new)));
    let is_other = Template::of(spec) != Template::of(&known.spec) || spec.data_roots() != known.spec.data_roots();
    if has_more || is_other && ownership.is_closed() { Err(in_progress(name, change, cluster)) } else { Ok(()) }
}

fn check_policy(name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let (limit, hint) = if spec.policy.replicas > 1 {
        ("cannot have multiple replicas", "Run one replica: --replicas 1")
    } else if !spec.policy.mode().needs_lease() {
        ("cannot run in available mode", "Use strict mode, which runs only one replica at a time: --mode strict")
    } else if spec.program.workload_kind().updates_in_second_slot() {
        ("cannot be a deployment", "Run it as a plain container: --kind container")
    } else if spec.policy.failback_delay_seconds.is_some() {
        ("cannot fail back automatically", "Turn failback off, and move the workload manually: --failback=")
    } else {
        return Ok(());
    };
    Err(Refusal::new(
        code::AVAILABILITY_HAS_MOUNTS,
        format!("the data of {name} has a single owner, so the workload {limit}"),
        hint,
    ))
}

/// Rejects data roots that a copy could damage: system directories, and roots that overlap with another workload's
/// data. A single-node workload may mount anything, unless another workload's copies are written there.
fn check_roots(records: &WorkloadRecords, name: &Name, spec: &WorkloadSpec, roots: &[DataRoot]) -> Result<(), Refusal> {
    let is_copied = spec.on.len() > 1;
    let is_system = |root: &&DataRoot| {
        SYSTEM.split(' ').any(|path| root.contains(&DataRoot::of_path(path)))
            || SYSTEM_TREES.split(' ').any(|path| overlap(root, &DataRoot::of_path(path)))
    };
    if let Some(root) = roots.iter().find(is_system)
        && is_copied
    {
        return Err(Refusal::new(
            code::AVAILABILITY_HAS_MOUNTS,
            format!(
                "{root} cannot be replicated as data of {name}, because it is part of each host's operating system"
            ),
            format!(
                "Keep the data in a dedicated directory. For a mount that exists on every host, use: --mount \
                 {root}=host"
            ),
        ));
    }
    let meets = |other: &WorkloadRecord| {
        let uses_node = |node| other.spec.on.contains(node) || other.data_nodes().contains(node);
        (is_copied || other.spec.on.len() > 1) && spec.on.iter().any(uses_node)
    };
    for (other, known) in
        records.workloads.iter().filter(|(other, record)| !roots.is_empty() && *other != name && meets(record))
    {
        if let Some(shared) =
            known.data_roots().iter().find(|other_root| roots.iter().any(|root| overlap(root, other_root)))
        {
            return Err(Refusal::new(
                code::DATA_IN_THE_WAY,
                format!("{name} would share {shared} with workload {other}, which stores data there on the same node"),
                "Use a separate location for each workload, or run them on different nodes",
            ));
        }
    }
    Ok(())
}

fn overlap(one: &DataRoot, other: &DataRoot) -> bool {
    one.contains(other) || other.contains(one)
}

/// Whether a revision would find all of its data on the node where the workload runs now.
pub(crate) fn has_data_of(known: &WorkloadRecord, number: u32) -> bool {
    match &known.ownership {
        Some(ownership) => !ownership.stale_revisions.contains(&number),
        None => {
            known.spec.on.len() == 1
                || known
                    .history
                    .revision(number)
                    .is_none_or(|revision| revision.template.program.data_roots().is_empty())
        }
    }
}

/// Rejects a rollback to a revision whose data was left on a former owner.
pub(crate) fn check_rollback(name: &Name, known: &WorkloadRecord, number: u32) -> Result<(), Refusal> {
    if known.ownership.is_none() || has_data_of(known, number) {
        return Ok(());
    }
    Err(Refusal::new(
        code::DATA_IN_THE_WAY,
        format!(
            "revision {number} of {name} needs data that was left on a former owner because it was no longer in use"
        ),
        format!(
            "Choose a later revision: postroad workload history {name}. To restore a backup of revision {number}, stop \
             the workload, deploy that version again with postroad workload set {name}, restore the backup, and only \
             then start the workload"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recommended_max_loss_exceeds_the_copy_interval_plus_the_lease() {
        assert_eq!(advised_loss_seconds(300, FailoverSpeed::Normal), 900);
        for failover in [FailoverSpeed::Fast, FailoverSpeed::Normal, FailoverSpeed::Slow] {
            let lease = failover.terms().duration + REPORT_INTERVAL;
            assert!(advised_loss_seconds(10, failover) > 10 + lease.as_secs(), "{failover:?}");
        }
    }
}
