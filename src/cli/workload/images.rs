//! Completes the parts of a draft that need this machine or the hosts: the project's files, the images and the nodes.

use std::{collections::BTreeSet, path::Path};

use postroad_api::{
    Failure, endpoint,
    types::{Description, EngineHost, Workload, WorkloadSet},
};
use postroad_client::{
    Client,
    options::workload::{Flags, containers::pinned},
    plan::{
        draft::Draft,
        images::{Progress, Supply},
        jobs,
        losses::{self, settings::NextDefinition},
        update::{self, Update},
    },
};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::{ContainerKind, PinnedImage},
};
use postroad_host::output::{progress::ProgressOutput, shell::quoted_path};
use postroad_services::workload::docker::{
    definition::{service_with_port, without_start_first},
    images::local,
};
use serde_json::json;

use super::{
    check::forwarded,
    mounts, outdated,
    place::HostCandidates,
    push::{self, Push},
    secrets, urls, variables,
};
use crate::cli::{Context, confirm, passphrase};

/// The error code for an image that no host can pull.
pub(super) const NOT_PINNED: &str = "IMAGE_NOT_PINNED";

/// Fills in a draft's definition, pinned images and nodes from the flags, and returns the changes to its project.
/// `before` is the current workload, and `yes` confirms the `start-first` prompt.
///
/// For a preview, a missing image is only reported after the rest of the draft is complete.
pub(super) fn resolve(
    context: &Context,
    draft: &mut Draft,
    flags: &Flags,
    before: Option<&Workload>,
    yes: bool,
) -> Result<Update, Failure> {
    push::check(flags)?;
    urls::assign(context, draft, flags, before)?;
    let client = context.client()?;
    let files = flags.compose();
    let choice = HostCandidates::prepare(&client, draft, flags, before)?;
    let mut project = None;
    let mut origin = None;
    let mut built = BTreeSet::new();
    if flags.image().is_none() && !files.is_empty() {
        origin = before.map(|before| update::origin(&client, before)).transpose()?;
        let kept = origin.clone().unwrap_or_default();
        // The client only knows which host it is connected to after a request.
        jobs::engines(&client)?;
        let read = variables::read_project(context, &client, draft, flags, before, &kept)?;
        let mut description = read.description;
        built = read.built;
        if before.is_some() && !kept.follows_start_first {
            confirm_start_first(draft, &mut description, flags, yes)?;
        }
        mounts::store_configs(context, &mut description, draft, before, None)?;
        mounts::allow_missing(&mut draft.config_files, &flags.items("allow-missing"));
        draft.define(&description, flags, service_with_port)?;
        if flags.has("build") && !built.is_empty() {
            let platform = push::build_platform(&client, draft, flags, before)?;
            read.tool.build(&files, &built, platform.as_deref())?;
        }
        if draft.is_preview && !built.is_empty() {
            let unchecked = remove_built_images(&mut description, &built);
            let unchecked = printable(&some(&unchecked)).into_owned();
            draft.warnings.push(format!(
                "{unchecked}: the image's volumes were not checked, because the image has to be built. Add the \
                 project with --build"
            ));
        }
        project = Some(description);
    } else if let Some(image) = flags.image()
        && flags.has("build")
    {
        let platform = push::build_platform(&client, draft, flags, before)?;
        local::build(image, Path::new(""), platform.as_deref())?;
    }
    let containers = before.and_then(|before| before.spec.containers.as_ref());
    let mut push = Push::prepare(context, draft, flags, project.as_ref(), &built)?;
    let pushed = push.images();
    let mut send = |host: &EngineHost, image: &PinnedImage| push.send(host, image);
    let mut supply = Supply { pushed: None, preferred: choice.as_ref().and_then(HostCandidates::most_capacity) };
    if !pushed.is_empty() {
        supply.pushed = Some((pushed, &mut send));
    }
    let is_preview = draft.is_preview;
    let waiting = ProgressOutput::new(context.style, context.global.json);
    let mut report = |progress: Progress<'_>| {
        if !is_preview {
            print(context, progress);
        } else if let Progress::Pinning { reference, node } = progress {
            waiting.progress(0.0, &printable(&format!("inspecting {reference} on {node}")));
        }
    };
    let pinned = draft.resolve_images(&client, flags, project, containers, supply, &mut report);
    waiting.end_progress();
    let missing = match pinned {
        Ok(()) => None,
        Err(failure) if is_preview && failure.code == NOT_PINNED => Some(failure),
        Err(failure) => return Err(push::advise(failure, flags, &built)),
    };
    push.report(draft);
    if let Some(choice) = &choice {
        choice.make_for_process(context, draft)?;
    }
    if before.is_none() {
        check_new_user(&client, draft)?;
    }
    // Resolving the mounts consumes the description.
    let volume_options = draft.described.as_ref().map(outdated::volume_options);
    let written = draft.definition.clone();
    mounts::resolve(context, draft, before, choice.as_ref())?;
    mounts::ports::access::settle(&client, draft, written.as_ref(), flags, before, yes)?;
    if let Some(before) = before {
        record_losses(&client, draft, before)?;
    }
    report_kept_images(context, draft);
    if let Some((before, volume_options)) = before.zip(volume_options) {
        outdated::check_networks(&client, draft, before)?;
        outdated::warn_of_volumes(&client, draft, before, &volume_options);
    }
    super::data::journals::check(&client, draft, before)?;
    draft.settle_failover(flags, before);
    resolve_loopback(&client, draft, before)?;
    draft.warnings.extend(secrets::newly_shared_warning(&draft.name, &draft.spec, before));
    if !draft.is_preview {
        forwarded::warn(&client, draft, before)?;
    }
    if let Some(failure) = missing {
        return Err(push::advise(failure, flags, &BTreeSet::new()));
    }
    let Some(containers) = containers else { return Ok(Update::default()) };
    let updates_project_image = flags.image().is_some() && draft.spec.kind() == Some(ContainerKind::Compose);
    if origin.is_none() && !updates_project_image {
        return Ok(Update::default());
    }
    let update = Update::of(&client, draft, containers, &origin.unwrap_or_default(), &files)?;
    draft.warnings.extend(update.warning.clone());
    draft.warnings.extend(update.removed_files.clone());
    let added = update.added_services();
    if !added.is_empty() && !draft.spec.before_rollout.is_empty() {
        draft.warnings.push(format!(
            "the --before-rollout command cannot reach {}, because it runs before any service changes. If it needs to, \
             add the new services in a separate update first",
            printable(&some(added))
        ));
    }
    Ok(update)
}

fn record_losses(client: &Client, draft: &mut Draft, before: &Workload) -> Result<(), Failure> {
    let next = draft.definition_base64.as_deref().map_or(NextDefinition::Unchanged, NextDefinition::New);
    let settings = losses::settings::compare(client, &draft.name, &before.spec, &draft.spec, next)?;
    draft.mounts.changed.extend(losses::between(&before.spec, &draft.spec));
    draft.mounts.changed.extend(losses::through_images(client, &before.spec, &draft.spec)?);
    draft.mounts.changed.extend(settings.losses);
    draft.warnings.extend(settings.warnings);
    Ok(())
}

/// Adds the kept images to the command's JSON. They are also warnings there, because the JSON has no plan.
fn report_kept_images(context: &Context, draft: &mut Draft) {
    let kept = update::kept_images(draft);
    if kept.is_empty() {
        return;
    }
    draft.done.fields.insert("kept_images".to_owned(), json!(kept));
    if context.global.json {
        draft.warnings.extend(kept.into_iter().map(|kept| kept.message));
    }
}

/// Fails if the cluster would reject a new process because it has no user. The command must not create anything else
/// first. Other errors are left to the addition, because they may be about things that the command has yet to create.
fn check_new_user(client: &Client, draft: &Draft) -> Result<(), Failure> {
    if !draft.spec.template().program.inherits_user() {
        return Ok(());
    }
    let body = WorkloadSet { spec: draft.spec.clone(), changed: 0, definition_base64: None };
    match client.send(endpoint::WORKLOAD_REHEARSE.with(&draft.name, &body)) {
        Err(failure) if failure.code == "WORKLOAD_INVALID" => Err(failure),
        _ => Ok(()),
    }
}

/// Asks before honoring `start-first` in a workload that has ignored it so far, because that workload was guaranteed
/// that no service runs twice. Without consent, it removes the key from the description and adds a warning.
///
/// Only `workload set` can give the consent. Scripts apply files with `--yes` routinely, and an unchanged file must not
/// change a workload.
pub(super) fn confirm_start_first(
    draft: &mut Draft,
    description: &mut Description,
    flags: &Flags,
    yes: bool,
) -> Result<(), Failure> {
    let Some((without, services)) = description.definition.as_ref().and_then(without_start_first) else {
        return Ok(());
    };
    let what = format!(
        "the workload has ignored deploy.update_config.order: start-first so far. Once it applies, each update runs \
         the old and new containers of {} side by side",
        printable(&some(&services))
    );
    if !draft.is_declared && (yes || passphrase::is_interactive()) {
        return confirm(yes, &what);
    }
    description.definition = Some(without);
    let files: Vec<String> = flags.compose().iter().map(|file| format!("--compose {}", quoted_path(file))).collect();
    let command = format!("postroad workload set {} {} --yes", draft.name, files.join(" "));
    let warning = format!("{what}. It is ignored until you confirm it once: {}", printable(&command));
    draft.warnings.push(warning.clone());
    draft.start_first_warning = Some(warning);
    Ok(())
}

/// Removes the images that the services in `built` would build, and returns all services that use those images. A
/// worker often has no `build` key, and only names the image that another service builds.
fn remove_built_images(description: &mut Description, built: &BTreeSet<String>) -> BTreeSet<String> {
    let images = built.iter().filter_map(|service| description.images.get(service));
    let references: BTreeSet<String> = images.map(|image| image.reference.clone()).collect();
    let removed = description.images.extract_if(.., |_, image| references.contains(&image.reference));
    removed.map(|(service, _)| service).chain(built.iter().cloned()).collect()
}

/// Drops `loopback = true` from a file's draft if that is the workload's default. `export` writes the key for such a
/// workload, because a newer cluster has the other default.
fn resolve_loopback(client: &Client, draft: &mut Draft, before: Option<&Workload>) -> Result<(), Failure> {
    if !draft.is_declared || draft.spec.loopback != Some(true) {
        return Ok(());
    }
    let is_default = match before {
        Some(before) => uses_loopback_by_default(before),
        None => !forwarded::avoids_loopback_by_default(client)?,
    };
    if is_default {
        draft.spec.loopback = None;
    }
    Ok(())
}

/// Whether connections come from 127.0.0.1 only because the workload was added below format level 4.
pub(super) fn uses_loopback_by_default(workload: &Workload) -> bool {
    workload.spec.loopback.is_none() && workload.status.as_ref().is_some_and(|status| status.loopback == Some(true))
}

pub(super) fn print(context: &Context, progress: Progress<'_>) {
    let line = match progress {
        Progress::Pinning { reference, node } => format!("pinning {reference} on {node}"),
        Progress::Pinned { service, image } => format!("  pinned {}", pinned(service, image)),
    };
    ProgressOutput::new(context.style, context.global.json).line(printable(&line));
}

#[cfg(test)]
mod tests {
    use postroad_api::types::UsedImage;

    use super::*;

    #[test]
    fn preview_skips_every_service_that_uses_a_built_image() {
        let mut description = Description::default();
        for (service, reference) in [("web", "shop/app"), ("worker", "shop/app"), ("db", "postgres:18")] {
            description.images.insert(service.to_owned(), UsedImage { reference: reference.to_owned(), id: None });
        }
        let unchecked = remove_built_images(&mut description, &["web".to_owned()].into());
        assert_eq!(Vec::from_iter(unchecked), ["web", "worker"]);
        assert_eq!(Vec::from_iter(description.images.into_keys()), ["db"]);
    }
}
