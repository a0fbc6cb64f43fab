//! Applies a workload file that is part of a fleet.
//!
//! Unlike with `workload apply`, the pinned images are kept until the file refers to different ones. Changing a link,
//! for example, must not deploy whatever a tag points to by now.

use postroad_api::{
    Failure, Output, endpoint,
    types::{Description, Workload, WorkloadDefinition, WorkloadOrder, WorkloadSpec, comparison::Origin},
};
use postroad_client::{
    Client,
    options::{
        Argument,
        workload::{Flags, data::has_data, export},
    },
    plan::{
        Present, Step, Wanted,
        draft::Draft,
        goal::Goal,
        images::is_meant,
        jobs, plan, present,
        rollout::Subject,
        update::{self, Update},
    },
};
use postroad_cluster::{
    id::Name,
    workload::{
        container::{ContainerSpec, mount::MountKind},
        limits::STOP_TIMEOUT_SECONDS,
    },
};
use postroad_services::workload::docker::definition::service_with_port;

use super::super::{
    Following,
    change::{self, Undo},
    images, mounts, order,
    place::HostCandidates,
    urls, variables,
    wait::wait,
};
use crate::cli::{Context, options::file::Source, passphrase};

/// A workload that differs from its file and is ready to be submitted.
#[derive(Clone)]
pub(in crate::cli) struct Prepared {
    pub(in crate::cli) draft: Draft,
    pub(in crate::cli) before: Option<Workload>,
    /// The changes to its Compose project.
    pub(in crate::cli) update: Update,
    flags: Flags,
}

/// Reads a workload with its exact stored values. Fails if it has an option that this release would drop.
pub(in crate::cli) fn stored(client: &Client, name: &Name) -> Result<Workload, Failure> {
    Ok(present::workload_to_change(client, name)?.0)
}

/// Returns the arguments that give a workload the same behavior on any cluster.
pub(in crate::cli) fn portable_arguments(workload: &Workload) -> Vec<Argument> {
    let mut spec = workload.spec.clone();
    if images::uses_loopback_by_default(workload) {
        spec.loopback = Some(true);
    }
    if workload.status.as_ref().is_some_and(|status| status.is_root_by_default) {
        spec.process.user = Some("root".to_owned());
    }
    // A new container without data would get a shorter timeout.
    let is_plain_image = spec.containers.as_ref().is_some_and(|containers| containers.definition.is_none());
    if is_plain_image && !has_data(&spec) && workload.default_stop_timeout_seconds.is_none() {
        spec.stop_timeout_seconds.get_or_insert(STOP_TIMEOUT_SECONDS);
    }
    export(&spec)
}

/// Prepares the workload that a file describes, or returns `None` if the workload already matches it. Hosts may pull
/// images, but nothing else changes. If `sends` is set, an image that no host can pull is built on or pushed from this
/// machine. `notes` receives the warnings that apply to a workload although it matches its file.
pub(in crate::cli) fn prepare(
    context: &Context,
    name: &Name,
    source: &Source,
    before: Option<&Workload>,
    sends: bool,
    notes: &mut Vec<String>,
) -> Result<Option<Prepared>, Failure> {
    let flags = Flags::from(source.given());
    let kept = before.map(|before| draft_with_pinned_images(context, before, source)).transpose()?.flatten();
    let resolve = |flags: &Flags| {
        let mut draft = Draft::declared(name, flags)?;
        images::resolve(context, &mut draft, flags, before, true).map(|update| (draft, update))
    };
    let (mut draft, mut update) = match kept.map_or_else(|| resolve(&flags), Ok) {
        Err(failure) if failure.code == "IMAGE_NOT_PINNED" && sends => {
            resolve(&flags.with(if flags.has("compose") { "build" } else { "push" }, ""))?
        }
        Err(failure) if failure.code == "IMAGE_NOT_PINNED" => {
            return Err(
                failure.hint("Check the image name. If the image is on this machine or is built here, add --build")
            );
        }
        resolved => resolved?,
    };
    inherit(&mut draft, before)?;
    let Some(before) = before else {
        draft.warn_of_default_mode(&flags);
        return Ok(Some(Prepared { draft, before: None, update, flags }));
    };
    update.add_gaps(&context.client()?, &draft, before)?;
    // Ignore which host pinned the images.
    let mut compared = draft.spec.clone();
    if let Some((new, old)) = compared.containers.as_mut().zip(before.spec.containers.as_ref()) {
        new.pinned_on = old.pinned_on;
    }
    let differs = compared != before.spec || draft.definition_base64.is_some();
    if !differs {
        notes.extend(draft.start_first_warning.take());
    }
    Ok(differs.then(|| Prepared { draft, before: Some(before.clone()), update, flags }))
}

/// Copies values into the draft that the cluster chose for the workload and that the file does not set.
fn inherit(draft: &mut Draft, before: Option<&Workload>) -> Result<(), Failure> {
    let steps = plan(Wanted::DeclaredWorkload(draft), &before.cloned().map_or_default(Present::from))?;
    if let Some(spec) =
        steps.iter().find_map(Step::workload).map(|(spec, _)| spec).or(before.map(|before| &before.spec))
    {
        draft.spec = spec.clone();
    }
    Ok(())
}

/// Sets the draft's definition from its Compose files. Returns it, and the origin of the current definition.
fn define(
    context: &Context,
    draft: &mut Draft,
    flags: &Flags,
    before: &Workload,
) -> Result<(Description, Origin), Failure> {
    let client = context.client()?;
    let origin = update::origin(&client, before)?;
    let mut description = variables::read_project(context, &client, draft, flags, Some(before), &origin)?.description;
    if !origin.follows_start_first {
        images::confirm_start_first(draft, &mut description, flags, false)?;
    }
    mounts::store_configs(context, &mut description, draft, Some(before), None)?;
    draft.define(&description, flags, service_with_port)?;
    Ok((description, origin))
}

/// Builds a draft that keeps the pinned images, if the file refers to the same images as the workload.
fn draft_with_pinned_images(
    context: &Context,
    before: &Workload,
    source: &Source,
) -> Result<Option<(Draft, Update)>, Failure> {
    let flags = Flags::from(source.given());
    let client = context.client()?;
    let Some(old) = &before.spec.containers else { return Ok(None) };
    let mut draft = Draft::declared(&before.name, &flags)?;
    let mut origin = None;
    if let Some(image) = flags.image() {
        if !old.images.values().map(|image| &image.reference).eq([image]) {
            return Ok(None);
        }
    } else {
        // The host that pinned the images is needed to report which volumes they declare.
        let hosts = jobs::engines(&client)?.hosts;
        let has_host = hosts.iter().any(|host| Some(host.id) == old.pinned_on && host.engine.problem.is_none());
        if !has_host || !flags.has("compose") {
            return Ok(None);
        }
        let (description, made_from) = define(context, &mut draft, &flags, before)?;
        let mut pairs = old.images.values().zip(description.images.values());
        if !old.images.keys().eq(description.images.keys()) || !pairs.all(|(old, new)| is_meant(old, &new.reference)) {
            return Ok(None);
        }
        let definition_base64 = draft.definition_base64.clone().unwrap_or_default();
        let request = endpoint::WORKLOAD_COMPARE.with(&before.name, &WorkloadDefinition { definition_base64 });
        if !draft.has_new_variable_sources && client.send(request)?.data["is_same"] == true {
            draft.definition_base64 = None;
        }
        origin = Some(made_from);
    }
    let new = draft.spec.containers.take().unwrap_or_default();
    draft.spec.containers = Some(ContainerSpec {
        images: old.images.clone(),
        definition: old.definition,
        pinned_on: old.pinned_on,
        uses_host_network: if origin.is_some() { new.uses_host_network } else { old.uses_host_network },
        ..new
    });
    let data = old.mounts.iter().filter(|mount| mount.kind == MountKind::Data && origin.is_some());
    draft.kept_images.extend(data.map(|mount| mount.service.clone()));
    let mut rest = source.clone();
    rest.values.retain(|flag_value| !["image", "compose", "variables", "host"].contains(&flag_value.flag));
    images::resolve(context, &mut draft, &rest.given().into(), Some(before), true)?;
    let update = origin.map(|origin| Update::of(&client, &draft, old, &origin, &flags.compose())).transpose()?;
    Ok(Some((draft, update.unwrap_or_default())))
}

/// Returns the arguments that the workload would export after applying its file, without asking hosts for images.
pub(in crate::cli) fn arguments(
    context: &Context,
    source: &Source,
    before: &Workload,
) -> Result<Vec<Argument>, Failure> {
    let flags = Flags::from(source.given());
    let mut draft = Draft::declared(&before.name, &flags)?;
    // The project's files may be missing here. In that case, the keys that they imply are written explicitly.
    let mut defined = draft.clone();
    if flags.has("compose") && define(context, &mut defined, &flags, before).is_ok() {
        draft = defined;
    }
    HostCandidates::prepare(&context.client()?, &mut draft, &flags, Some(before))?;
    // Keep the URLs as long as they produce each node's current addresses.
    let mut spread = draft.clone();
    let has_urls =
        urls::assign(context, &mut spread, &flags, Some(before)).is_ok() && spread.spec.from == before.spec.from;
    if has_urls {
        draft = spread;
    }
    // The default failover setting depends on the mounts, which a file does not list.
    if let Some((new, old)) = draft.spec.containers.as_mut().zip(before.spec.containers.as_ref()) {
        new.mounts.clone_from(&old.mounts);
    }
    draft.settle_failover(&flags, Some(before));
    // An export writes the user and the stop timeout into a file that only inherits them.
    let user = draft.spec.process.user.clone();
    let stop_timeout_seconds = draft.spec.stop_timeout_seconds;
    inherit(&mut draft, Some(before))?;
    draft.spec.process.user = user;
    draft.spec.stop_timeout_seconds = stop_timeout_seconds;
    let mut arguments = export(&draft.spec);
    arguments.extend(flags.values("url").into_iter().filter(|_| !has_urls).map(|url| Argument::new("url", url)));
    arguments.extend(flags.image().map(|image| Argument::new("image", image)));
    Ok(arguments)
}

impl Prepared {
    /// Lists what the change takes away, for the confirmation of the plan. Fails if this command cannot get it.
    pub(in crate::cli) fn losses_to_confirm(&self, yes: bool) -> Result<Vec<String>, Failure> {
        mounts::losses_to_confirm(&self.draft, yes)
    }

    /// Creates the workload's prerequisites once the plan is confirmed, prompting if needed. Returns its draft and its
    /// current state.
    pub(super) fn create_prerequisites(
        self,
        context: &Context,
        yes: bool,
    ) -> Result<(Draft, Option<Workload>), Failure> {
        let Self { mut draft, before, flags, .. } = self;
        draft.are_losses_confirmed = true;
        mounts::create_sources(context, &mut draft, yes)?;
        // Confirming a plan does not accept an ACME CA's terms, so those need a separate prompt. With `--yes`, the user
        // expects no prompt, so none is shown.
        let asks = !(yes && passphrase::is_interactive());
        urls::publish(context, &mut draft, &flags, before.as_ref(), asks.then_some(false))?;
        Ok((draft, before))
    }

    /// Submits the workload. If `waits` is set, waits until it is running or its rollout has finished.
    pub(in crate::cli) fn submit(
        self,
        context: &Context,
        yes: bool,
        following: &Following,
        waits: bool,
    ) -> Result<Output, Failure> {
        let following = &Following { detach: following.detach || !waits, ..following.clone() };
        let (draft, before) = self.create_prerequisites(context, yes)?;
        match before {
            Some(before) => change::set_draft(context, &before, draft, following, Subject::deploy, Undo::LeftOut),
            None => change::add_draft(context, draft, following),
        }
    }
}

/// Adds the links of `desired`, which were deferred until their targets existed.
pub(in crate::cli) fn link(
    context: &Context,
    name: &Name,
    desired: &WorkloadSpec,
    following: &Following,
) -> Result<Output, Failure> {
    let before = stored(&context.client()?, name)?;
    let spec = WorkloadSpec { links: desired.links.clone(), aliases: desired.aliases.clone(), ..before.spec.clone() };
    let output =
        change::set_draft(context, &before, Draft::new(name, spec), following, Subject::change, Undo::LeftOut)?;
    if following.detach || !before.status.is_some_and(|status| status.is_wanted()) {
        return Ok(output);
    }
    // As for any new workload, wait until it is running, not until it is proven.
    if before.rollouts.len() > 1 {
        change::await_rollout(context, name, following.timeout)
    } else {
        wait(context, name, None, Goal::Added, following.timeout).map(change::with_wait_outcome)
    }
}

/// Stops and removes a workload. Its data stays on its node.
pub(in crate::cli) fn remove(context: &Context, name: &Name) -> Result<Output, Failure> {
    let stopped = order::order(context, name, &WorkloadOrder::Stop)?;
    if stopped.exit.is_some() { Ok(stopped) } else { order::remove(context, name, true, false) }
}
