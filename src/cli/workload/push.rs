//! `--push` and `--build`: uploads images from this machine's container engine.

use std::collections::BTreeSet;

use postroad_api::{
    Failure, endpoint,
    format::bytes,
    types::{CommandStart, Description, EngineHost, Workload, hosts::ImagePush},
};
use postroad_client::{
    Client,
    options::workload::Flags,
    plan::{
        draft::Draft,
        jobs::{self, Hosts},
    },
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    workload::container::PinnedImage,
};
use postroad_core::collect::Collect as _;
use postroad_host::output::progress::ProgressOutput;
use postroad_services::workload::docker::images::local::{self, Exported};
use serde_json::{Value, json};

use crate::cli::Context;

fn is_requested(flags: &Flags) -> bool {
    flags.has("push") || flags.has("build")
}

/// Rejects a push that cannot work, before anything is built.
pub(super) fn check(flags: &Flags) -> Result<(), Failure> {
    if !is_requested(flags) {
        return Ok(());
    }
    if !flags.has_source() {
        return Err(Failure::usage("--push and --build require an image or a Compose project")
            .hint("Add --compose with the project's file, or --image"));
    }
    local::require_engine()
}

/// Returns the platform to build for, or `None` if it is the local engine's platform.
pub(super) fn build_platform(
    client: &Client,
    draft: &Draft,
    flags: &Flags,
    before: Option<&Workload>,
) -> Result<Option<String>, Failure> {
    let hosts = Hosts::choose(&jobs::engines(client)?, flags.host(), &draft.spec.on)?;
    let platforms: Vec<&str> = hosts.usable.iter().map(|host| host.engine.platform.as_str()).collect();
    let containers = before.and_then(|before| before.spec.containers.as_ref());
    let pushed = containers.and_then(|containers| containers.images.values().find(|image| image.upstream.is_none()));
    let current = pushed.map(|image| image.platform.as_str());
    Ok(choose_platform(&platforms, current, local::platform().as_deref()).map(str::to_owned))
}

/// Picks the single platform of a pushed image. If the hosts differ, prefers `current`, which keeps the workload on its
/// node, and then `own`, which needs no emulator.
fn choose_platform<'a>(hosts: &[&'a str], current: Option<&str>, own: Option<&str>) -> Option<&'a str> {
    // An engine that has not responded yet has no platform.
    let known = || hosts.iter().copied().filter(|platform| !platform.is_empty());
    let find = |preferred: Option<&str>| known().find(|platform| Some(*platform) == preferred);
    let chosen = find(current).or_else(|| find(own)).or_else(|| known().next());
    chosen.filter(|platform| Some(*platform) != own)
}

/// Adds a hint to a missing-image error on how to upload the image. `built` lists the services that the project builds.
pub(super) fn advise(failure: Failure, flags: &Flags, built: &BTreeSet<String>) -> Failure {
    if failure.code != "IMAGE_NOT_PINNED" || is_requested(flags) {
        return failure;
    }
    let hint = if built.is_empty() {
        "Check the image name. If the image is on this machine, add --push. Otherwise, build or pull it on a host"
            .to_owned()
    } else {
        format!("The project builds {}. To build the images on this machine and upload them, add --build", some(built))
    };
    failure.hint(printable(&hint))
}

pub(super) struct Push<'a> {
    context: &'a Context,
    workload: Name,
    exported: Vec<Exported>,
    sent: Vec<Value>,
}

impl<'a> Push<'a> {
    /// Exports the workload's images from the local engine, if the flags request it. Missing images are left for the
    /// hosts to pull, unless they were supposed to be built here. Records in the draft which images were built here.
    pub(super) fn prepare(
        context: &'a Context,
        draft: &mut Draft,
        flags: &Flags,
        project: Option<&Description>,
        built: &BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let mut push = Self { context, workload: draft.name.clone(), exported: Vec::new(), sent: Vec::new() };
        if !is_requested(flags) {
            return Ok(push);
        }
        let hosts = Hosts::choose(&jobs::engines(&context.client()?)?, flags.host(), &draft.spec.on)?;
        let platforms: Vec<&str> = hosts.usable.iter().map(|host| host.engine.platform.as_str()).collect();
        let mut all = flags.image().into_iter().collect_set();
        let mut own = flags.image().into_iter().collect_set();
        for (service, image) in project.iter().flat_map(|project| &project.images) {
            let is_pulled = project.is_some_and(|project| project.pulls.get(service) == Some(&true));
            all.extend((!is_pulled).then_some(image.reference.as_str()));
            own.extend(built.contains(service).then_some(image.reference.as_str()));
        }
        // Skip images that are referenced by digest, because only a registry pull preserves the digest.
        for reference in all.iter().filter(|reference| !reference.contains('@')) {
            let is_foreign = |exported: &Exported| {
                exported.is_from_registry && !platforms.iter().any(|host| exported.image.fits(host))
            };
            let export = if own.contains(reference) { local::export } else { local::export_if_complete };
            match export(reference, &platforms)? {
                Some(exported) if own.contains(reference) || !is_foreign(&exported) => {
                    if own.contains(reference) || !exported.is_from_registry {
                        draft.built_images.insert((*reference).to_owned());
                    }
                    push.exported.push(exported);
                }
                None if own.contains(reference) => return Err(missing(reference)),
                _ => {
                    push.print_line(&format!(
                        "a host will pin {reference}, because this machine does not have it for the hosts' platform"
                    ));
                }
            }
        }
        if push.exported.is_empty() && flags.has("push") {
            return Err(Failure::failed(
                "PUSH_FAILED",
                "none of the images are available on this machine in a form that can be pushed",
            )
            .hint(
                "Build or load them on this machine and refer to them by tag, or remove --push so that a host pulls \
                 them",
            ));
        }
        Ok(push)
    }

    /// Prepares the upload of one image that did not come from the local engine.
    pub(super) fn of(context: &'a Context, workload: &Name, exported: Exported) -> Self {
        Self { context, workload: workload.clone(), exported: vec![exported], sent: Vec::new() }
    }

    pub(super) fn images(&self) -> Vec<PinnedImage> {
        self.exported.iter().map(|exported| exported.image.clone()).collect()
    }

    /// Uploads an image. Returns whether the host can pass the image on to other hosts.
    pub(super) fn send(&mut self, host: &EngineHost, image: &PinnedImage) -> Result<bool, Failure> {
        let exported =
            self.exported.iter().find(|exported| exported.image == *image).expect("only these images are offered");
        let node = &host.node;
        let reference = &image.reference;
        let client = self.context.client()?;
        self.print_line(&format!("pushing {reference} to {node}"));
        let request =
            endpoint::WORKLOAD_PUSH.with(&self.workload, &ImagePush { node: node.clone(), image: image.clone() });
        let progress = self.progress();
        let mut sent = 0;
        let mut count = |more: u64| {
            sent += more;
            if progress.is_terminal() {
                progress.progress((sent as f64 / image.size.max(1) as f64).min(1.0), &bytes(sent));
            }
        };
        let ended = self.context.block_on(async {
            exported.send(client.upgrade(&request, CommandStart::PROTOCOL).await?, &mut count).await
        });
        progress.end_progress();
        let is_complete = ended.map_err(|failure| Failure {
            message: printable(&format!("could not push {reference} to {node}: {}", failure.message)).into_owned(),
            hint: failure.hint.as_deref().map(|hint| printable(hint).into_owned()),
            ..failure
        })?;
        self.print_line(&format!("  sent {} (image size: {})", bytes(sent), bytes(image.size)));
        self.sent.push(json!({ "reference": reference, "node": node, "bytes": sent }));
        Ok(is_complete)
    }

    pub(super) fn report(self, draft: &mut Draft) {
        if !self.sent.is_empty() {
            draft.done.fields.insert("pushed".to_owned(), self.sent.into());
        }
    }

    fn progress(&self) -> ProgressOutput {
        ProgressOutput::new(self.context.style, self.context.global.json)
    }

    fn print_line(&self, line: &str) {
        self.progress().line(printable(line));
    }
}

fn missing(reference: &str) -> Failure {
    Failure::failed("PUSH_FAILED", printable(&format!("image {reference} was not found on this machine")))
        .hint("Check the name with docker images, or add --build to build it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_targets_host_platform_and_emulates_only_when_needed() {
        const OWN: &str = "linux/amd64";
        const OTHER: &str = "linux/arm64";
        for (hosts, current, expected) in [
            ([OWN, OWN], None, None),
            ([OTHER, OTHER], None, Some(OTHER)),
            ([OTHER, OTHER], Some(OWN), Some(OTHER)),
            (["", OTHER], None, Some(OTHER)),
            ([OTHER, OWN], None, None),
            ([OWN, OTHER], Some(OTHER), Some(OTHER)),
        ] {
            assert_eq!(choose_platform(&hosts, current, Some(OWN)), expected, "{hosts:?} {current:?}");
        }
    }
}
