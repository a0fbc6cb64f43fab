//! Places a workload whose flags list no nodes. It can run anywhere, unless it has to stay on a single node.

use postroad_api::{
    Failure,
    types::{
        EngineHost, Task, Workload,
        hosts::{Host, HostPage, LastOwner},
        storage::{Measure, Measured, StorageTask, Writer},
    },
};
use postroad_client::{
    Client,
    options::workload::Flags,
    plan::{
        data,
        draft::Draft,
        hosts,
        jobs::{self, Hosts},
        mounts::NewSource,
    },
};
use postroad_cluster::{
    id::{Name, NodeId},
    printable::printable,
    workload::{
        container::{
            ContainerSpec,
            mount::{HostUse, Mount, MountKind, MountOrigin},
        },
        data::DataRoot,
    },
};
use postroad_host::output::progress::ProgressOutput;

use crate::cli::Context;

/// Returns whether this machine appears not to be one of the hosts. The client must already have sent a request.
pub(super) fn is_remote(client: &Client) -> bool {
    client.target().is_some_and(|target| !target.is_this_host())
}

/// The text that identifies the `SELinux` warning that 0.3.0 hosts return during an adoption.
pub(super) const SELINUX: &str = "for SELinux";

/// Returns whether any of these nodes has `SELinux` or cannot be asked. An empty `on` means all nodes.
pub(super) fn may_have_selinux(client: &Client, on: &[String]) -> bool {
    let Ok(mut hosts) = jobs::engines(client).and_then(|page| Hosts::choose(&page, None, on)) else { return true };
    let Ok(responses) = hosts.ask::<bool>(client, &Task::Storage(StorageTask::HasSelinux)) else { return true };
    !hosts.warnings.is_empty() || responses.iter().any(|(_, has_selinux)| *has_selinux)
}

/// Returns the node that will own a new workload's data, if it inherits the data of a removed workload with the same
/// name. The cluster picks that node regardless of the order of `--on`, so the mount sources are needed there.
pub(super) fn inherited_owner(client: &Client, draft: &Draft, mounts: &[Mount]) -> Result<Option<String>, Failure> {
    let roots: Vec<DataRoot> = mounts.iter().filter_map(data::root).collect();
    if roots.is_empty() || draft.spec.on.len() < 2 || draft.original.is_some() {
        return Ok(None);
    }
    let last = hosts::last_owner(client, &draft.name)?;
    Ok(last.filter(|last| starts_on_last_owner(last, &draft.spec.on, &roots)).map(|last| last.node))
}

/// Returns whether a workload with these nodes and data roots starts on the last owner.
fn starts_on_last_owner(last: &LastOwner, on: &[String], roots: &[DataRoot]) -> bool {
    let is_shared = |old: &DataRoot| roots.iter().any(|new| old.contains(new) || new.contains(old));
    on.contains(&last.node) && last.roots.iter().any(is_shared)
}

/// The candidate hosts for a new workload.
pub(super) struct HostCandidates(HostPage);

impl HostCandidates {
    /// Fetches the candidate hosts, or returns `None` if there is no choice to make. If a file lists no nodes, an
    /// existing workload keeps the nodes that it needs.
    pub(super) fn prepare(
        client: &Client,
        draft: &mut Draft,
        flags: &Flags,
        before: Option<&Workload>,
    ) -> Result<Option<Self>, Failure> {
        if flags.has("on") || !draft.spec.on.is_empty() {
            return Ok(None);
        }
        let Some(Workload { spec, .. }) = before else { return hosts::list(client).map(Self).map(Some) };
        let is_anchored = spec.containers.as_ref().is_some_and(|containers| containers.anchor().is_some());
        if is_anchored || data::has_data(spec) {
            draft.spec.on.clone_from(&spec.on);
        }
        Ok(None)
    }

    pub(super) fn most_capacity(&self) -> Option<NodeId> {
        hosts::by_room(&self.0).first().map(|host| host.id)
    }

    /// Pins the draft to one node if its containers require that, and prints the node and the reason. `sources` are the
    /// sources that their mounts need.
    pub(super) fn make(
        &self,
        context: &Context,
        draft: &mut Draft,
        containers: &ContainerSpec,
        sources: &[NewSource],
    ) -> Result<(), Failure> {
        let Some(need) = containers.anchor().map(|anchor| anchor.reason) else { return Ok(()) };
        let mut candidates: Vec<&Host> = hosts::by_room(&self.0);
        let mut holders = Vec::new();
        let client = context.client()?;
        let engines = Hosts::choose(&jobs::engines(&client)?, None, &[])?;
        let fits = |host: &EngineHost| containers.images.values().all(|image| image.fits(&host.engine.platform));
        candidates.retain(|host| engines.usable.iter().any(|engine| engine.id == host.id && fits(engine)));
        // Only the operator knows which host has a device.
        if containers.host_uses.contains(&HostUse::Devices) && candidates.len() > 1 {
            return Ok(());
        }
        for host in &engines.usable {
            if has_data(&client, &host.node, &draft.name, sources)? {
                holders.push(host.node.clone());
            }
        }
        place(context, draft, &need, &candidates, &holders)
    }

    /// Like [`Self::make`], for a process that has data directories.
    pub(super) fn make_for_process(&self, context: &Context, draft: &mut Draft) -> Result<(), Failure> {
        if draft.spec.data.directories.is_empty() {
            return Ok(());
        }
        let client = context.client()?;
        let candidates = hosts::by_room(&self.0);
        let mut holders = Vec::new();
        let roots = draft.spec.data.directories.iter().cloned().map(DataRoot::Path).collect();
        let measure = Measure { workload: draft.name.clone(), roots, original: Vec::new() };
        for host in &candidates {
            let task = Task::Storage(StorageTask::Measure(measure.clone()));
            let measured: Measured = jobs::run(&client, &host.node, task)
                .map_err(|failure| failure.hint("Specify the node that has the data with --on NODE"))?;
            holders.extend(measured.roots.iter().any(|root| root.is_there).then(|| host.node.clone()));
        }
        place(context, draft, "keeps data on its node", &candidates, &holders)
    }
}

fn place(context: &Context, draft: &mut Draft, need: &str, hosts: &[&Host], holders: &[String]) -> Result<(), Failure> {
    if let Some((node, why)) = hosts::only_node(hosts, holders)? {
        if !draft.is_preview {
            let line =
                format!("{} {need}, so it stays on {node}, {why}. To choose another node, use --on NODE", draft.name);
            ProgressOutput::new(context.style, context.global.json).line(printable(&line));
        }
        draft.spec.on = vec![node];
    }
    Ok(())
}

/// Returns whether a node has data from an earlier workload with this name, or from the project under Compose.
fn has_data(client: &Client, node: &str, workload: &Name, sources: &[NewSource]) -> Result<bool, Failure> {
    let has = |task: StorageTask| jobs::run::<bool>(client, node, Task::Storage(task));
    for NewSource { wanted, local } in sources.iter().filter(|new| new.wanted.mount.kind == MountKind::Data) {
        let mount = &wanted.mount;
        let workload = workload.clone();
        let task = StorageTask::Writers { target: mount.target.clone() };
        let writers: Vec<Writer> = jobs::run(client, node, Task::Storage(task))?;
        let exists = if writers.iter().any(|writer| writer.project == workload.as_str()) {
            true
        } else if mount.is_relative() {
            let task = StorageTask::Directory { workload: workload.clone() };
            has(StorageTask::Find { workload, path: jobs::run(client, node, Task::Storage(task))? })?
        } else if mount.origin == MountOrigin::Bind {
            // Without an image, the node can only check the path directly, and fails if the path is not visible to it.
            has(StorageTask::Path { path: mount.source.clone(), is_made: false, workload, images: Vec::new() })
                .or_else(|failure| if failure.code == "STORAGE_FAILED" { Ok(false) } else { Err(failure) })?
        } else {
            let has_volume = |name: &String| has(StorageTask::Volume { name: name.clone(), creation: None });
            has_volume(&mount.source)? || !local.is_empty() && *local != mount.source && has_volume(local)?
        };
        if exists {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_owner_applies_only_if_listed_and_data_paths_overlap() {
        let last = LastOwner { node: "b".to_owned(), roots: vec![DataRoot::of_path("/srv/shop")] };
        for (on, path, expected) in [
            (["a", "b"], "/srv/shop", true),
            (["a", "b"], "/srv/shop/db", true),
            (["a", "b"], "/srv/shop2", false),
            (["a", "c"], "/srv/shop", false),
        ] {
            assert_eq!(
                starts_on_last_owner(&last, &on.map(str::to_owned), &[DataRoot::of_path(path)]),
                expected,
                "{on:?} {path}"
            );
        }
    }
}
