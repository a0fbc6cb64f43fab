//! Adds the files of `config` mounts to a revision. Small ones are stored in the encrypted definition. Larger ones
//! become a file image, which is uploaded once the change has been confirmed.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use postroad_api::{
    Failure, endpoint,
    types::{
        Definition, Description, Obstacle, Workload,
        storage::{StorageTask, WantedMount},
    },
};
use postroad_client::{
    Client,
    plan::{
        draft::{ConfigFiles, Draft, LargeMount},
        jobs::{self, Hosts},
        mounts,
    },
};
use postroad_cluster::{
    printable::{printable, some},
    refusal::code,
    workload::container::mount::{Mount, MountKind},
};
use postroad_core::level::Level;
use postroad_host::output::progress::ProgressOutput;
use postroad_services::workload::docker::{definition::with_files, images::files::pack, mounts::selection::Selection};

use super::{
    containers,
    removals::{self, DeployedFiles},
    run_storage_task,
};
use crate::cli::{Context, workload::push::Push};

/// The format level that can record file images.
const FILE_IMAGE_LEVEL: Level = Level(6);

const TOO_LARGE: &str = "its files are too large for the definition";

/// Adds the files of `config` mounts to the description. For an adoption, `host` is the node to read them from.
/// Otherwise they are read locally.
pub(in crate::cli::workload) fn store_configs(
    context: &Context,
    description: &mut Description,
    draft: &mut Draft,
    before: Option<&Workload>,
    host: Option<&str>,
) -> Result<(), Failure> {
    let Some(spec) = &draft.spec.containers else { return Ok(()) };
    let Some(definition) = &mut description.definition else { return Ok(()) };
    let client = context.client()?;
    let all = description.mounted.mounts.clone();
    let earlier = containers(before).map_or(&[][..], |containers| &containers.mounts);
    let deployed = DeployedFiles::read(&client, before, definition)?;
    let mut packer = Packer {
        client: &client,
        all: &all,
        earlier,
        deployed,
        definition,
        warnings: &mut description.warnings,
        files: ConfigFiles::default(),
    };
    for requested in &mut description.mounted.mounts {
        let Some(is_required) = mounts::is_config(requested, &all, earlier, &spec.mount_kinds) else { continue };
        match host {
            Some(node) => packer.add_from_host(&mut requested.mount, node, is_required)?,
            None => packer.add_local(&mut requested.mount, is_required)?,
        }
    }
    draft.config_files = packer.files;
    Ok(())
}

struct Packer<'a> {
    client: &'a Client,
    /// The requested mounts, with their local paths.
    all: &'a [WantedMount],
    /// The workload's current mounts.
    earlier: &'a [Mount],
    deployed: DeployedFiles,
    definition: &'a mut Definition,
    warnings: &'a mut Vec<Obstacle>,
    files: ConfigFiles,
}

impl Packer<'_> {
    fn add_from_host(&mut self, mount: &mut Mount, node: &str, is_required: bool) -> Result<(), Failure> {
        let task = StorageTask::Read { path: mount.source.clone() };
        let reason = match run_storage_task::<String>(self.client, node, task) {
            Ok(archive) if self.add_to_definition(mount, &archive) => return Ok(()),
            Ok(_) => TOO_LARGE.to_owned(),
            Err(failure) => failure.message,
        };
        if !is_required {
            return Ok(());
        }
        let hint = format!("Fix the cause, or keep the files on the node with --mount {}=data", mount.name);
        Err(cannot_store(mount, &reason).hint(printable(&hint)))
    }

    fn add_local(&mut self, mount: &mut Mount, is_required: bool) -> Result<(), Failure> {
        let local = PathBuf::from(&mount.source);
        // A missing or empty directory is meant to be filled on the host, so it is not configuration.
        let has_files = local.is_file() || local.is_dir() && !super::afar::is_empty(&local);
        if !is_required && !has_files {
            return Ok(());
        }
        let mount_points = self.mount_points(mount);
        // Mount points, and the files that the mount already has, are deployed even if they look like secrets.
        let mut included = mount_points.clone();
        included.extend(self.deployed.names(mount).into_iter().flatten().map(PathBuf::from));
        let unreadable = |mount: &Mount, error: &io::Error| {
            let hint = if error.kind() == io::ErrorKind::FileTooLarge {
                "Build the files into the image, or copy them to the hosts and mount them by their absolute path"
            } else {
                "Make the files available on this machine, and run the command again"
            };
            cannot_store(mount, &error.to_string()).hint(hint)
        };
        let mut selection = Selection::read(&local, &included).map_err(|error| unreadable(mount, &error))?;
        selection.add_mount_points(&mount_points);
        let archive = selection.for_definition().map_err(|error| unreadable(mount, &error))?;
        if !archive.is_some_and(|archive| self.add_to_definition(mount, &archive)) {
            if !self.supports_file_images()? {
                return self.leave_as_data(mount, is_required);
            }
            let image = pack::pin(&selection).map_err(|error| unreadable(mount, &error))?;
            mount.kind = MountKind::Config;
            image.digest.trim_start_matches("sha256:").clone_into(&mut mount.source);
            mount.image = Some(image.clone());
            if self.files.large.iter().all(|other| other.image != image) {
                self.files.large.push(LargeMount { local: local.clone(), included, mount_points, image });
            }
        }
        if let Some(example) = selection.omitted.first().map(|path| path.display()) {
            let omitted = some(selection.omitted.iter().map(|path| path.display().to_string()));
            let [name, target] = [&mount.name, &mount.target].map(|path| path.trim_end_matches('/'));
            self.warn(
                format!("{} is deployed without its environment files: {omitted}", mount.name),
                format!("If a service reads one, also mount it by name: {name}/{example}:{target}/{example}:ro"),
            );
        }
        removals::record(&mut self.files, &self.deployed, mount, &local, &selection.names());
        Ok(())
    }

    /// Returns whether the archive fits in the definition.
    fn add_to_definition(&mut self, mount: &mut Mount, archive: &str) -> bool {
        let Some((larger, digest)) = with_files(self.definition, archive) else { return false };
        *self.definition = larger;
        mount.kind = MountKind::Config;
        mount.source = digest;
        true
    }

    /// Returns the paths inside a mount on which its service mounts something else.
    fn mount_points(&self, mount: &Mount) -> BTreeSet<PathBuf> {
        let own = self.all.iter().map(|other| &other.mount).filter(|other| other.service == mount.service);
        own.filter_map(|other| Path::new(&other.target).strip_prefix(&mount.target).ok()).map(Path::to_owned).collect()
    }

    fn supports_file_images(&self) -> Result<bool, Failure> {
        // Avoid the request if possible, because a deploy key is not allowed to send it.
        if self.earlier.iter().any(|mount| mount.image.is_some()) {
            return Ok(true);
        }
        Ok(self.client.call(endpoint::NODE_LIST.request())?.0.level >= FILE_IMAGE_LEVEL)
    }

    /// Handles a large mount on a cluster that cannot record file images yet.
    fn leave_as_data(&mut self, mount: &Mount, is_required: bool) -> Result<(), Failure> {
        let name = &mount.name;
        let upgrade = "Upgrade all nodes, and then run: postroad update confirm";
        if is_required {
            let message = format!("{name} is too large to be config below format level {FILE_IMAGE_LEVEL}");
            return Err(Failure::refused(code::LEVEL_TOO_LOW.as_str(), printable(&message)).hint(upgrade));
        }
        self.warn(
            format!("{name} is read-only, but is treated as data, because {TOO_LARGE}"),
            format!("Deploying edits to it requires format level {FILE_IMAGE_LEVEL}. {upgrade}"),
        );
        Ok(())
    }

    fn warn(&mut self, message: String, hint: String) {
        let warning = Obstacle { code: "COMPOSE_WARNING".to_owned(), message, hint };
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

fn cannot_store(mount: &Mount, reason: &str) -> Failure {
    Failure::refused("WORKLOAD_INVALID", printable(&format!("{} cannot be stored as config: {reason}", mount.name)))
}

/// Uploads the draft's file images. A host requests only the layers that it does not have.
pub(super) fn upload(context: &Context, draft: &Draft) -> Result<(), Failure> {
    if draft.config_files.large.is_empty() {
        return Ok(());
    }
    let mut hosts = Hosts::choose(&jobs::engines(&context.client()?)?, None, &draft.spec.on)?.usable;
    // The other hosts fetch the files from the host that pinned the images, unless that host may not run the workload.
    let pinned_on = draft.spec.containers.as_ref().and_then(|containers| containers.pinned_on);
    if hosts.iter().any(|host| Some(host.id) == pinned_on) {
        hosts.retain(|host| Some(host.id) == pinned_on);
    }
    let progress = ProgressOutput::new(context.style, context.global.json);
    for LargeMount { local, included, mount_points, image } in &draft.config_files.large {
        let failed = |reason: &str| {
            Failure::failed("PUSH_FAILED", printable(&format!("could not pack {}: {reason}", local.display())))
                .hint("No workload was changed. Fix the cause, and run the command again")
        };
        progress.line(printable(&format!("packing {}", local.display())));
        let packed = Selection::read(local, included).and_then(|mut selection| {
            selection.add_mount_points(mount_points);
            pack::export(&selection)
        });
        let exported = packed.map_err(|error| failed(&error.to_string()))?;
        if exported.image != *image {
            return Err(failed("its files changed while this command was running"));
        }
        let mut push = Push::of(context, &draft.name, exported);
        for host in &hosts {
            push.send(host, image)?;
        }
    }
    Ok(())
}
