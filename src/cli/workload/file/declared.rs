//! A workload among the files of a fleet. Unlike `workload apply`, such a file keeps the pinned images until it names
//! others: a change of a link must not deploy whatever a tag has come to mean.

use postroad_api::{
    Failure, Output, endpoint,
    types::{Description, Workload, WorkloadDefinition, WorkloadOrder, WorkloadSpec, comparison::Origin},
};
use postroad_client::{
    Client,
    options::{
        Argument,
        workload::{Flags, export},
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
use postroad_cluster::{id::Name, workload::container::ContainerSpec};
use postroad_services::workload::docker::{compose::Tool, definition::service_with_port};

use super::super::{
    Following,
    change::{self, Undo},
    images, mounts, order,
    place::{Choice, is_afar},
    urls,
    wait::wait,
};
use crate::cli::{Context, options::file::Source, passphrase};

/// A workload that differs from its file, and is ready to be sent.
#[derive(Clone)]
pub(in crate::cli) struct Prepared {
    pub(in crate::cli) draft: Draft,
    pub(in crate::cli) before: Option<Workload>,
    /// What changes in its Compose project.
    pub(in crate::cli) update: Update,
    flags: Flags,
}

/// A workload with its texts as they are stored. It refuses one with an option that this release would drop.
pub(in crate::cli) fn stored(client: &Client, name: &Name) -> Result<Workload, Failure> {
    Ok(present::workload_to_change(client, name)?.0)
}

/// Prepares the workload that a file describes, or returns `None` if the workload matches the file already. Hosts may
/// pull images for it, but nothing else changes. With `sends`, an image that no host can get is built on this machine,
/// or taken from it.
pub(in crate::cli) fn prepare(
    context: &Context,
    name: &Name,
    source: &Source,
    before: Option<&Workload>,
    sends: bool,
) -> Result<Option<Prepared>, Failure> {
    let flags = Flags::from(source.given());
    let kept = before.map(|before| with_pins_of(context, before, source)).transpose()?.flatten();
    let resolve = |flags: &Flags| {
        let mut draft = Draft::declared(name, flags)?;
        // The plan of a fleet shows a `start-first` that begins to count, and its confirmation is the consent.
        images::resolve(context, &mut draft, flags, before, true).map(|update| (draft, update))
    };
    let (mut draft, mut update) = match kept.map_or_else(|| resolve(&flags), Ok) {
        Err(failure) if failure.code == "IMAGE_NOT_PINNED" && sends => {
            resolve(&flags.with(if flags.has("compose") { "build" } else { "push" }, ""))?
        }
        Err(failure) if failure.code == "IMAGE_NOT_PINNED" => {
            return Err(failure.hint("Check the image's name. If it is on this machine, or built here, add --build"));
        }
        resolved => resolved?,
    };
    inherit(&mut draft, before)?;
    let Some(before) = before else {
        draft.warn_of_default_mode(&flags);
        return Ok(Some(Prepared { draft, before: None, update, flags }));
    };
    update.add_gaps(&context.client()?, &draft, before)?;
    // Which host has pinned the same images is no difference.
    let mut compared = draft.spec.clone();
    if let Some((new, old)) = compared.containers.as_mut().zip(before.spec.containers.as_ref()) {
        new.pinned_on = old.pinned_on;
    }
    let differs = compared != before.spec || draft.definition_base64.is_some();
    Ok(differs.then(|| Prepared { draft, before: Some(before.clone()), update, flags }))
}

/// Gives a draft what the cluster has chosen for the workload, and a file does not say.
fn inherit(draft: &mut Draft, before: Option<&Workload>) -> Result<(), Failure> {
    let steps = plan(Wanted::DeclaredWorkload(draft), &before.cloned().map(Present::from).unwrap_or_default())?;
    if let Some(spec) =
        steps.iter().find_map(Step::workload).map(|(spec, _)| spec).or(before.map(|before| &before.spec))
    {
        draft.spec = spec.clone();
    }
    Ok(())
}

/// Gives a draft the definition in its Compose files, and returns that with what the present one was made from.
fn define(
    context: &Context,
    draft: &mut Draft,
    flags: &Flags,
    before: &Workload,
) -> Result<(Description, Origin), Failure> {
    let client = context.client()?;
    let origin = update::origin(&client, before)?;
    let tool = Tool::new(context.load_config()?.config.workload.compose).afar(is_afar(&client));
    let (mut description, _) = context.block_on(async { Ok(tool.read_project(&flags.compose(), &origin).await) })?;
    mounts::store_configs(context, &mut description, draft, Some(before), None)?;
    draft.define(&description, flags, service_with_port)?;
    Ok((description, origin))
}

/// The draft of a file that names the images which the workload has.
fn with_pins_of(context: &Context, before: &Workload, source: &Source) -> Result<Option<(Draft, Update)>, Failure> {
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
        // The host of the images says which volumes they declare.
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
        if client.send(request)?.data["is_same"] == true {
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
    let mut rest = source.clone();
    rest.said.retain(|said| !["image", "compose", "host"].contains(&said.flag));
    images::resolve(context, &mut draft, &rest.given().into(), Some(before), true)?;
    let update = origin.map(|origin| Update::of(&client, &draft, old, &origin, &flags.compose())).transpose()?;
    Ok(Some((draft, update.unwrap_or_default())))
}

/// The arguments that a workload would be exported with if its file were applied. No host is asked for an image.
pub(in crate::cli) fn arguments(
    context: &Context,
    source: &Source,
    before: &Workload,
) -> Result<Vec<Argument>, Failure> {
    let flags = Flags::from(source.given());
    let mut draft = Draft::declared(&before.name, &flags)?;
    // The project's files may be elsewhere for now. Without them, the keys that they imply are written out.
    let mut defined = draft.clone();
    if flags.has("compose") && define(context, &mut defined, &flags, before).is_ok() {
        draft = defined;
    }
    Choice::prepare(&context.client()?, &mut draft, &flags, Some(before))?;
    // The URLs stay as long as they give each node the addresses that it has.
    let mut spread = draft.clone();
    let has_urls =
        urls::spread(context, &mut spread, &flags, Some(before)).is_ok() && spread.spec.from == before.spec.from;
    if has_urls {
        draft = spread;
    }
    // The default of its failover depends on its mounts, which a file does not list.
    if let Some((new, old)) = draft.spec.containers.as_mut().zip(before.spec.containers.as_ref()) {
        new.mounts.clone_from(&old.mounts);
    }
    draft.settle_failover(&flags, Some(before));
    inherit(&mut draft, Some(before))?;
    let mut arguments = export(&draft.spec);
    arguments.extend(flags.values("url").into_iter().filter(|_| !has_urls).map(|url| Argument::new("url", url)));
    arguments.extend(flags.image().map(|image| Argument::new("image", image)));
    Ok(arguments)
}

impl Prepared {
    /// Makes what the workload needs before it is sent, and may ask for that. Returns its draft, and what it is now.
    pub(super) fn provide(self, context: &Context, yes: bool) -> Result<(Draft, Option<Workload>), Failure> {
        let Self { mut draft, before, flags, .. } = self;
        mounts::provide(context, &mut draft, yes)?;
        // Confirming a plan does not accept the terms of an ACME authority, so those need their own question. After
        // `--yes` nobody expects a question, so none is asked.
        let asks = !(yes && passphrase::is_interactive());
        urls::publish(context, &mut draft, &flags, before.as_ref(), asks.then_some(false))?;
        Ok((draft, before))
    }

    /// Sends the workload. If it `waits`, it does so until it runs or its rollout has ended.
    pub(in crate::cli) fn carry_out(
        self,
        context: &Context,
        yes: bool,
        following: &Following,
        waits: bool,
    ) -> Result<Output, Failure> {
        let following = &Following { detach: following.detach || !waits, ..following.clone() };
        let (draft, before) = self.provide(context, yes)?;
        match before {
            Some(before) => change::set_draft(context, &before, draft, following, Subject::deploy, Undo::LeftOut),
            None => change::add_draft(context, draft, following),
        }
    }
}

/// Gives a workload the links of `wanted`, which it had to do without until their targets were there.
pub(in crate::cli) fn link(
    context: &Context,
    name: &Name,
    wanted: &WorkloadSpec,
    following: &Following,
) -> Result<Output, Failure> {
    let before = stored(&context.client()?, name)?;
    let spec = WorkloadSpec { links: wanted.links.clone(), aliases: wanted.aliases.clone(), ..before.spec.clone() };
    let output =
        change::set_draft(context, &before, Draft::new(name, spec), following, Subject::change, Undo::LeftOut)?;
    if following.detach || !before.status.is_some_and(|status| status.is_wanted()) {
        return Ok(output);
    }
    // A new workload is awaited as any other is: until it runs, and not until it is proven.
    if before.rollouts.len() > 1 {
        change::await_rollout(context, name, following.timeout)
    } else {
        wait(context, name, None, Goal::Added, following.timeout).map(change::waited)
    }
}

/// Stops a workload and removes it. Its data stays on its node.
pub(in crate::cli) fn remove(context: &Context, name: &Name) -> Result<Output, Failure> {
    let stopped = order::order(context, name, &WorkloadOrder::Stop)?;
    if stopped.exit.is_some() { Ok(stopped) } else { order::remove(context, name, true, false) }
}
