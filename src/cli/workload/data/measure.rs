//! The data checks of `workload check`: the data's size, the pause that a copy causes, and any obstacles to copying.

use postroad_admin::model::survival;
use postroad_api::{
    Failure, endpoint,
    format::{bytes, plural},
    status::workload::StrayLinkStatus,
    types::{
        Task, Workload, WorkloadSpec,
        storage::{Measure, Measured, StorageTask},
    },
};
use postroad_client::{
    Client,
    options::workload::{data::seconds, mounts::describe},
    plan::{data, jobs},
};
use postroad_cluster::{
    id::Name,
    workload::{data::DataRoot, limits::STRAY_LINKS_MAX},
};
use postroad_core::collect::Collect as _;

use super::super::check::{Report, finding};

/// The data to check.
pub(in crate::cli::workload) struct Subject<'a> {
    pub(in crate::cli::workload) name: &'a Name,
    pub(in crate::cli::workload) spec: &'a WorkloadSpec,
    pub(in crate::cli::workload) owner: &'a str,
    /// The containers that have not been adopted yet.
    pub(in crate::cli::workload) original: Vec<String>,
}

impl Subject<'_> {
    /// Adds a line for each mount and directory. A problem with copying counts as an obstacle only if copies are
    /// wanted.
    pub(in crate::cli::workload) fn check(&self, client: &Client, report: &mut Report) {
        self.check_change(client, &[], report);
    }

    /// Like [`Self::check`], for a change that creates the `new` roots if they do not exist.
    pub(in crate::cli::workload) fn check_change(&self, client: &Client, new: &[DataRoot], report: &mut Report) {
        let name = self.name;
        let spec = self.spec;
        let owner = self.owner;
        let mounts = spec.containers.iter().flat_map(|containers| &containers.mounts);
        let directories = spec.data.directories.iter();
        let parts: Vec<(String, Option<DataRoot>)> = mounts
            .map(|mount| (format!("mount {}", describe(mount)), data::root(mount)))
            .chain(directories.map(|path| (format!("data in {path}"), Some(DataRoot::Path(path.clone())))))
            .collect();
        let roots: Vec<DataRoot> =
            parts.iter().filter_map(|(_, root)| root.clone()).collect_set().into_iter().collect();
        let measured = (!roots.is_empty()).then(|| self.measure(client, &roots));
        let known = measured.as_ref().and_then(|measured| measured.as_ref().ok());
        for (line, root) in parts {
            let found =
                known.and_then(|known| known.roots.get(roots.iter().position(|other| Some(other) == root.as_ref())?));
            let promise = match found {
                Some(found) if !found.is_there && root.as_ref().is_some_and(|root| new.contains(root)) => {
                    report.to_create.extend(root);
                    format!("{line}: will be created on {owner}")
                }
                Some(found) if found.refusal.is_some() || known.is_some_and(|known| known.refusal.is_some()) => line,
                Some(found) if found.is_there => {
                    format!("{line}: {} in {}", bytes(found.bytes), plural(found.files, "file"))
                }
                Some(_) if spec.containers.is_some() && self.original.is_empty() => {
                    let message = format!("{owner} cannot start it, because the source of its {line} is missing");
                    let hint =
                        "Put the data back, from a backup if necessary. Postroad does not recreate a missing source";
                    report.found.push(finding("AVAILABILITY_NODE_UNFIT", message, hint));
                    format!("{line}: missing on {owner}")
                }
                Some(_) => format!("{line}: missing on {owner}"),
                None => line,
            };
            report.promises.push(promise);
        }
        let measured = match measured {
            None => return,
            Some(Ok(measured)) => measured,
            Some(Err(failure)) => {
                let message = format!("could not measure its data: {}", failure.message);
                return report.notes.push(finding(&failure.code, message, failure.hint.unwrap_or_default()));
            }
        };
        let mut found = Vec::new();
        for reason in measured.roots.iter().filter_map(|root| root.refusal.as_ref()).chain(&measured.refusal) {
            let hint = format!("Until this is fixed, {name} can run only on {owner}");
            found.push(finding("AVAILABILITY_NOT_COPYABLE", format!("its data cannot be copied: {reason}"), hint));
        }
        let pause = measured.pause_ms.max(1);
        let limit = spec.data.max_pause().as_millis() as u64;
        if found.is_empty() {
            let busy = bytes(measured.busy_bytes);
            let pause = if pause < 1_000 { format!("{pause} ms") } else { format!("{} s", seconds(pause / 100 * 100)) };
            report.promises.push(format!(
                "a copy would pause it for about {pause} ({busy} of files are being written); the limit is {} s",
                seconds(limit)
            ));
        }
        if found.is_empty() && pause > limit {
            let message =
                "copies may never succeed, because the pause exceeds the limit. A move still works".to_owned();
            let hint = format!(
                "For a large, busy database, use its own replication behind a database balancer: postroad balancer \
                 add. If requests can wait that long, set --max-pause {} instead",
                pause.div_ceil(1_000) + 1
            );
            found.push(finding("AVAILABILITY_LONG_PAUSE", message, hint));
        }
        let program = spec.template().program;
        let stray = measured.outward_links.iter().filter(|link| link.leaves_data(&program, &roots));
        let (volatile, stray): (Vec<_>, Vec<_>) =
            stray.map(StrayLinkStatus::from).partition(StrayLinkStatus::is_volatile);
        let to_finding = |link: &StrayLinkStatus| {
            finding("AVAILABILITY_NOT_COPYABLE", link.summary(), link.remedy(name.as_str(), spec.containers.is_some()))
        };
        found.extend(stray.iter().take(STRAY_LINKS_MAX).map(to_finding));
        report.notes.extend(volatile.iter().map(to_finding));
        if data::has_standby(spec) { &mut report.found } else { &mut report.notes }.append(&mut found);
        // If there is a standby, the workload's status already reports this.
        if !data::has_standby(spec) && loses_quorum(client, owner) {
            let message = format!(
                "a promotion would be impossible if the host of {owner} failed, because the control plane would lose \
                 quorum"
            );
            let hint = "Run three control nodes on separate hosts. For the next steps, run: postroad status";
            report.notes.push(finding("AVAILABILITY_SINGLE_POINT", message, hint));
        }
    }

    fn measure(&self, client: &Client, roots: &[DataRoot]) -> Result<Measured, Failure> {
        let measure = Measure { workload: self.name.clone(), roots: roots.to_vec(), original: self.original.clone() };
        jobs::run(client, self.owner, Task::Storage(StorageTask::Measure(measure)))
    }
}

/// Whether losing a node's host would cost the control plane its quorum.
fn loses_quorum(client: &Client, node: &str) -> bool {
    let Ok((overview, _)) = client.call(endpoint::OVERVIEW_PAGE.request()) else { return false };
    let Some(control) = &overview.control else { return false };
    survival::takes_control_majority(control, &overview.relays, node)
}

/// Adds what is known about a workload's data to the report. `new` are the roots that a previewed change would create.
pub(in crate::cli::workload) fn check(client: &Client, workload: &Workload, new: &[DataRoot], report: &mut Report) {
    let name = &workload.name;
    let owner = data::owner(workload).map_or("", String::as_str);
    Subject { name, spec: &workload.spec, owner, original: Vec::new() }.check_change(client, new, report);
    let Some(data) = data::status(workload) else { return };
    if !data::has_standby(&workload.spec) {
        return;
    }
    let details_hint = || format!("For details: postroad workload data {name}");
    for problem in &data.troubles {
        report.found.push(finding(
            "AVAILABILITY_NOT_COPYABLE",
            format!("{}: {}", problem.node, problem.reason),
            details_hint(),
        ));
    }
    // If the standby is a candidate with an obstacle, that is already listed with the other nodes' obstacles.
    if let Some(status) = &workload.status
        && let Some(standby) = data.promotable()
        && status.candidates.iter().any(|host| host.node == standby && host.obstacle.is_none())
        && let Some((message, hint)) = status.unfit_standby()
    {
        report.found.push(finding("AVAILABILITY_NODE_UNFIT", message, hint));
    }
    if data.promotable().is_none() || data.is_stale {
        let message = format!("there is no recent copy to promote: {}", data.copy_summary());
        report.found.push(finding("AVAILABILITY_NO_SPARE", message, details_hint()));
    } else {
        report.promises.push(data.copy_summary());
    }
}
