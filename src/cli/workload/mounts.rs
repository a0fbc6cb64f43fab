//! The mount handling that needs local files or the workload's node: adding files to the revision, reading the
//! volumes that images declare, and creating mount sources before the workload refers to them.

mod afar;
mod config;
mod image_volumes;
mod labels;
pub(super) mod ports;
mod removals;
mod seeds;

use std::{
    io::{self, BufWriter, Write},
    path::Path,
};

use data_encoding::BASE64;
use postroad_api::{
    Failure,
    types::{
        Task, Workload,
        storage::{SourceState, StorageTask, Writer},
    },
};
use postroad_client::{
    Client,
    options::workload::mounts::describe,
    plan::{
        data,
        draft::Draft,
        images::sentence,
        jobs, losses,
        mounts::{self, Known, NewSource},
    },
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    refusal::code,
    workload::{
        WorkloadKind,
        container::{
            ContainerSpec, PinnedImage,
            mount::{HostUse, Mount, MountKind, MountOrigin},
        },
    },
};
use postroad_host::output::progress::ProgressOutput;
use postroad_services::workload::docker::{
    definition::{host_uses, published},
    mounts::archive,
};
use serde::de::DeserializeOwned;

pub(super) use self::{config::store_configs, removals::allow_missing};
use super::place::{HostCandidates, inherited_owner, is_remote};
use crate::cli::{Context, confirm};

/// The chunk size for uploading an archive. Encoded as Base64, a chunk stays below the API's request limit.
const PART_BYTES: usize = 84 << 10;

/// Warnings about other hosts and lost leases, which do not apply to a workload that stays on one node.
pub(super) const MULTI_HOST_WARNINGS: [&str; 2] =
    ["AVAILABILITY_HOST_PORTS_NOT_REPLICATED", "AVAILABILITY_STOP_TIMEOUT"];

fn run_storage_task<T: DeserializeOwned>(client: &Client, node: &str, task: StorageTask) -> Result<T, Failure> {
    jobs::run(client, node, Task::Storage(task))
}

fn containers(workload: Option<&Workload>) -> Option<&ContainerSpec> {
    workload?.spec.containers.as_ref()
}

/// Resolves a draft's mounts, after its definition and images are set. With a `choice`, it also picks the node that the
/// mounts need. Nothing is created yet.
pub(super) fn resolve(
    context: &Context,
    draft: &mut Draft,
    before: Option<&Workload>,
    choice: Option<&HostCandidates>,
) -> Result<(), Failure> {
    let Some(mut spec) = draft.spec.containers.clone() else { return Ok(()) };
    let earlier = containers(before).cloned().unwrap_or_default();
    let client = context.client()?;
    let name = draft.name.clone();
    let described = draft.described.take();
    let mut mounted =
        described.as_ref().map_or_else(|| mounts::recorded(&earlier.mounts), |description| description.mounted.clone());
    let described_as = described.as_ref().and_then(|description| description.definition.as_ref());
    let mut definition = described_as.cloned();
    spec.host_uses = described_as.map_or_else(|| earlier.host_uses.clone(), host_uses);

    // Only a preview can have no images.
    let has_new_images = !spec.images.is_empty() && (described.is_some() || spec.images != earlier.images);
    let (image_volumes, mut too_old) = if has_new_images {
        image_volumes::find(&client, &spec, &earlier, described.is_none(), &mut mounted)?
    } else {
        Default::default()
    };
    let kinds = &spec.mount_kinds.clone();
    let image_volumes = &image_volumes;
    let known = Known { workload: &name, kinds, before: &earlier.mounts, image_volumes, directory: "" };
    let trial = mounts::settle(&mounted, known)?;
    let has_data = trial.mounts.iter().any(|mount| mount.kind == MountKind::Data);
    if let Some(choice) = choice {
        choice.make(context, draft, &ContainerSpec { mounts: trial.mounts, ..spec.clone() }, &trial.new)?;
    }
    let node = source_node(draft, before, has_data);
    let original = before.and_then(|before| before.status.as_ref()?.original.as_ref());
    // Adopted containers already publish their ports on their node, but a workload with data may later move elsewhere.
    let is_adopted = draft.original.is_some() || original.is_some_and(|original| Some(&original.node) == node.as_ref());
    if node.is_none() || is_adopted && !has_data || too_old.is_some() {
        spec.host_uses.remove(&HostUse::Ports);
    }
    let mut port_warning = None;
    let mut requested_ports = Vec::new();
    if let (Some(node), Some(definition)) = (&node, &mut definition)
        && spec.host_uses.contains(&HostUse::Ports)
    {
        port_warning = ports::leave_out_ingress(&client, node, definition, &mut spec, containers(before))?;
        if spec.host_uses.contains(&HostUse::Ports) {
            requested_ports = published(definition);
        }
    }
    if let Some(warning) = &port_warning {
        draft.warnings.insert(0, warning.clone());
    }
    labels::prune(&client, draft, &mut mounted, &earlier.mounts)?;
    if let Some(failure) = too_old.take_if(|_| !mounted.mounts.is_empty() || !spec.host_uses.is_empty()) {
        return Err(failure);
    }
    if node.is_some() && too_old.is_none() {
        let notes = described.iter().flat_map(|description| &description.warnings);
        let obsolete_warnings: Vec<String> =
            notes.filter(|note| MULTI_HOST_WARNINGS.contains(&&*note.code)).map(sentence).collect();
        draft.warnings.retain(|warning| !obsolete_warnings.contains(warning));
    }

    let is_open =
        mounted.mounts.iter().any(|requested| requested.mount.is_relative() && requested.state == SourceState::Open);
    let directory: String = match node.as_ref() {
        Some(node) if is_open => run_storage_task(&client, node, StorageTask::Directory { workload: name.clone() })?,
        _ => String::new(),
    };
    let mut settled = mounts::settle(&mounted, Known { directory: &directory, ..known })?;
    let inherited = if before.is_none() { inherited_owner(&client, draft, &settled.mounts)? } else { None };
    let node = inherited.or(node);
    settled.node.clone_from(&node);
    settled.port_warning = port_warning;
    // An adopted container already holds its ports, and a stopped workload does not need them yet.
    let is_stopped = before.and_then(|before| before.status.as_ref()).is_some_and(|status| !status.is_wanted());
    if !is_adopted && !is_stopped {
        settled.ports = requested_ports;
    }
    let named: Vec<&Mount> =
        settled.mounts.iter().chain(mounted.mounts.iter().map(|requested| &requested.mount)).collect();
    let is_unknown = |word: &&String| {
        !earlier.mount_kinds.contains_key(*word) && !named.iter().any(|mount| mounts::is_named(mount, word))
    };
    if let Some(word) = kinds.keys().find(is_unknown) {
        let words = some(settled.mounts.iter().map(Mount::word));
        let hint = if words.is_empty() { "Remove --mount".to_owned() } else { format!("Use one of {words}") };
        return Err(Failure::usage(printable(&format!("{name} has no mount {word}"))).hint(printable(&hint)));
    }
    spec.mounts.clone_from(&settled.mounts);
    if earlier.anchor().is_none() {
        check_anchor(draft, &spec)?;
    }
    if is_remote(&client) && draft.original.is_none() {
        settled.warnings.extend(afar::check(&client, &name, node.as_deref(), &spec, &settled.new)?);
    }
    let is_moved = before.and_then(data::owner).is_some_and(|owner| !draft.spec.on.contains(owner));
    if let Some(anchor) = earlier.anchor()
        && is_moved
        && !settled.new.is_empty()
    {
        return Err(anchor.holds(&name).into());
    }
    if let (Some(node), Some(definition)) = (&node, &mut definition) {
        seeds::check(&client, node, draft, &settled, definition)?;
    }
    if let Some(definition) = definition.filter(|definition| Some(definition) != described_as) {
        draft.redefine(&client, &definition, containers(before))?;
    }
    // An adoption has already listed the mounts before its prompt.
    if draft.original.is_none() && !draft.is_preview {
        let progress = ProgressOutput::new(context.style, context.global.json);
        for mount in spec.mounts.iter().filter(|mount| !earlier.mounts.contains(mount)) {
            progress.line(printable(&format!("  mount {}", describe(mount))));
        }
    }
    draft.warnings.extend(settled.warnings.iter().map(|warning| printable(warning).into_owned()));
    draft.spec.containers = Some(spec);
    draft.mounts = settled;
    Ok(())
}

/// Returns the node that holds a draft's mount sources: its only node, or the owner of its data. An adoption lists the
/// original's node first.
fn source_node(draft: &Draft, before: Option<&Workload>, has_data: bool) -> Option<String> {
    let on = &draft.spec.on;
    let owner = before.and_then(data::owner).filter(|owner| on.contains(owner));
    owner.or(on.first()).filter(|_| has_data || on.len() == 1).cloned()
}

/// Rejects containers that cannot run on the draft's nodes. The cluster would too, but only after the mount sources had
/// been created.
pub(super) fn check_anchor(draft: &Draft, containers: &ContainerSpec) -> Result<(), Failure> {
    let Some(anchor) = containers.anchor() else { return Ok(()) };
    let spec = &draft.spec;
    let has_slots = WorkloadKind::new(spec.kind()).updates_in_second_slot() && spec.policy.mode().allows_overlap();
    Ok(anchor.check(&draft.name, spec.on.len(), spec.policy.replicas, has_slots)?)
}

/// Lists the data and the files that a draft takes away, for a confirmation. Fails if this command cannot get it.
pub(super) fn losses_to_confirm(draft: &Draft, yes: bool) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    if !draft.mounts.changed.is_empty() {
        lines.push(losses::question(&draft.mounts.changed));
    }
    if !draft.is_preview {
        lines.extend(removals::to_confirm(&draft.config_files, yes)?);
    }
    Ok(lines)
}

/// Asks for confirmation of any losses that are not confirmed yet, then uploads file images and has the node create the
/// new sources. Existing sources are never touched. For a preview, this only checks for obstacles.
pub(super) fn create_sources(context: &Context, draft: &mut Draft, yes: bool) -> Result<(), Failure> {
    let unconfirmed = if draft.are_losses_confirmed { Vec::new() } else { losses_to_confirm(draft, yes)? };
    if !unconfirmed.is_empty() {
        confirm(yes, &unconfirmed.join("\n"))?;
    }
    let settled = std::mem::take(&mut draft.mounts);
    draft.warnings.extend(settled.changed.iter().map(|loss| format!("{loss}; the old data remains on the node")));
    if !draft.is_preview {
        config::upload(context, draft)?;
    }
    // Without a node, all sources are `host` mounts, which each node checks during its preparation.
    let Some(node) = &settled.node else { return Ok(()) };
    let Some(spec) = &draft.spec.containers else { return Ok(()) };
    let client = context.client()?;
    let images = spec.images.values().cloned().collect();
    let progress = ProgressOutput::new(context.style, context.global.json);
    let mut provider = Provider { client: &client, node, workload: &draft.name, images, made: Vec::new(), progress };
    let unused =
        || settled.new.iter().map(|new| &new.wanted).filter(|requested| requested.state != SourceState::Present);
    let mut left_behind = Vec::new();
    for mount in spec.mounts.iter().filter(|mount| unused().any(|requested| requested.mount.source == mount.source)) {
        left_behind.extend(provider.check_writers(mount)?.map(|note| printable(&note).into_owned()));
    }
    if !left_behind.is_empty() && draft.original.is_none() && settled.changed.is_empty() {
        let hint = format!(
            "To keep that data, start the project with Compose and run: postroad workload adopt {}. To continue \
             without it, add --yes",
            draft.name
        );
        confirm(yes, &left_behind.join("; ")).map_err(|failure| failure.hint(hint))?;
    }
    draft.warnings.extend(left_behind);
    if !draft.is_preview {
        ports::require_free(&client, &draft.name, &settled)?;
    }
    // Check the sources that must already exist before creating any.
    let is_required = |new: &&NewSource| new.wanted.creation.is_none() && !is_kept_by_node(new);
    let (required, mut others): (Vec<&NewSource>, Vec<&NewSource>) = settled.new.iter().partition(is_required);
    if draft.is_preview {
        others.clear();
    }
    for new in required.into_iter().chain(others) {
        draft.warnings.extend(provider.create_source(new)?.map(|note| printable(&note).into_owned()));
    }
    Ok(())
}

/// Returns whether the source is in the directory that the node manages for the workload.
fn is_kept_by_node(NewSource { wanted: requested, .. }: &NewSource) -> bool {
    requested.mount.is_relative() && requested.state == SourceState::Open && requested.mount.kind == MountKind::Data
}

struct Provider<'a> {
    client: &'a Client,
    node: &'a str,
    workload: &'a Name,
    images: Vec<PinnedImage>,
    /// The paths that this command has created.
    made: Vec<String>,
    progress: ProgressOutput,
}

impl Provider<'_> {
    /// Rejects data that another container mounts at the same path, because that is most likely the same program.
    /// Returns a warning if the project used different data at that path under Compose.
    fn check_writers(&self, mount: &Mount) -> Result<Option<String>, Failure> {
        let node = self.node;
        if mount.kind != MountKind::Data || mount.is_read_only {
            return Ok(None);
        }
        let writers: Vec<Writer> = self.run_task(StorageTask::Writers { target: mount.target.clone() })?;
        if let Some(Writer { container, project, .. }) =
            writers.iter().find(|writer| writer.is_live && writer.source == mount.source)
        {
            let message = format!(
                "container {container} on {node} is using {}, and a second program could corrupt that data",
                mount.storage()
            );
            let hint = format!(
                "To adopt it: postroad workload adopt {}. Otherwise, remove that container after saving any files \
                 inside it, or allow both to write there with --mount {}=host",
                if project.is_empty() { container } else { project },
                mount.word()
            );
            return Err(
                Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(&message)).hint(printable(&hint))
            );
        }
        let earlier =
            writers.iter().find(|writer| writer.project == self.workload.as_str() && writer.source != mount.source);
        Ok(earlier.map(|Writer { container, source, .. }| {
            format!(
                "{} will use {} instead of {source}, where {container} stores its data",
                mount.place(),
                mount.storage()
            )
        }))
    }

    /// Creates or checks one source. Returns a warning for the operator, if any.
    fn create_source(&mut self, new: &NewSource) -> Result<Option<String>, Failure> {
        let mount = &new.wanted.mount;
        let creation = &new.wanted.creation;
        let node = self.node;
        let path = mount.source.clone();
        let workload = self.workload.clone();
        let is_in_directory = is_kept_by_node(new)
            && Path::new(&path)
                .starts_with(self.run_task::<String>(StorageTask::Directory { workload: workload.clone() })?);
        let existed: bool = if mount.origin != MountOrigin::Bind {
            self.run_task(StorageTask::Volume { name: path, creation: creation.clone() })?
        } else if is_in_directory {
            self.run_task(StorageTask::Find { workload, path })?
        } else {
            self.run_task(StorageTask::Path {
                path,
                is_made: creation.is_some(),
                workload,
                images: self.images.clone(),
            })?
        };
        if existed {
            let is_own = self.made.iter().any(|created| Path::new(&mount.source).starts_with(created));
            let should_report = new.wanted.state == SourceState::Open && mount.kind == MountKind::Data && !is_own;
            let mut note =
                format!("{} already exists on {node}, so {} uses the existing data", mount.storage(), mount.place());
            if is_in_directory && !afar::is_empty(Path::new(&new.local)) {
                note = format!("{note}; {} was not copied", new.local);
            }
            return Ok(should_report.then_some(note));
        }
        let is_filled = is_in_directory && Path::new(&new.local).exists();
        if creation.is_none() && !is_filled {
            let what = if is_in_directory {
                format!("{} does not exist on this machine", new.local)
            } else {
                format!("{} does not exist on {node}", mount.storage())
            };
            let message = format!("{what}, but {} requires it", mount.place());
            return Err(Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(&message))
                .hint("Create it, and run this command again"));
        }
        if is_in_directory {
            if is_filled {
                self.progress.line(printable(&format!("copying {} to {node}", new.local)));
                self.upload(Path::new(&new.local))?;
            }
            let workload = self.workload.clone();
            let path = mount.source.clone();
            self.run_task::<()>(StorageTask::Place { workload, path, is_filled })?;
            self.made.push(mount.source.clone());
            if is_filled && !afar::is_empty(Path::new(&new.local)) && is_remote(self.client) {
                return Ok(Some(format!(
                    "{} was copied from this machine to {} on {node}. That copy is data, so updates do not change it",
                    mount.name, mount.source
                )));
            }
        }
        // Compose names volumes after the project, whose name may have differed from the workload's.
        let is_renamed = mount.origin == MountOrigin::Volume && !new.local.is_empty() && new.local != mount.source;
        if is_renamed && self.run_task(StorageTask::Volume { name: new.local.clone(), creation: None })? {
            return Ok(Some(format!(
                "{} gets {}, which is new. To use the existing volume {2} on {node}, set `name: {2}` and `external: \
                 true` under volumes.{3}",
                mount.place(),
                mount.storage(),
                new.local,
                mount.name
            )));
        }
        Ok(None)
    }

    fn run_task<T: DeserializeOwned>(&self, task: StorageTask) -> Result<T, Failure> {
        run_storage_task(self.client, self.node, task)
    }

    fn upload(&self, local: &Path) -> Result<(), Failure> {
        let parts = BufWriter::with_capacity(PART_BYTES, Parts { provider: self, offset: 0 });
        archive::for_node(local, parts).and_then(|mut parts| parts.flush()).map_err(|error| {
            let message = format!("could not copy {} to {}: {error}", local.display(), self.node);
            Failure::failed("STORAGE_FAILED", printable(&message))
                .hint("Fix the cause, or copy it to the node manually and mount it by its absolute path on the node")
        })
    }
}

/// A writer that uploads its data to the node.
struct Parts<'a> {
    provider: &'a Provider<'a>,
    offset: u64,
}

impl Write for Parts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES)];
        let workload = self.provider.workload.clone();
        let task = StorageTask::Upload { workload, offset: self.offset, base64: BASE64.encode(part) };
        self.provider.run_task::<()>(task).map_err(|failure| io::Error::other(failure.message))?;
        self.offset += part.len() as u64;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
