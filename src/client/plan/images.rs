//! Resolves `--image` and `--compose` into images pinned by digest and a container definition (AV-5).

mod definition;
mod kept;
mod obstacles;
mod pinning;
mod pushed;
mod registry;
mod source;

use std::collections::BTreeMap;

use postroad_api::{
    Failure,
    types::{Description, EngineHost, UsedImage},
};
use postroad_cluster::{
    id::NodeId,
    printable::{printable, some},
    workload::container::{ContainerKind, ContainerSpec, ONLY_SERVICE, PinnedImage},
};
use postroad_core::collect::{self, Collect as _};

use self::{
    definition::check_service,
    pinning::{pin_on, verify_digest},
    pushed::{Push, check_not_replaced, exclude_unsuitable, push},
    source::source,
};
pub use self::{
    kept::is_meant,
    obstacles::{refusal, sentence},
};
use super::{
    draft::Draft,
    jobs::{self, Hosts},
    update,
};
use crate::{Client, options::workload::Flags};

/// Progress events for pinning, which can take as long as an image pull.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    Pinning {
        reference: &'a str,
        node: &'a str,
    },
    /// The service is empty for a single container.
    Pinned {
        service: &'a str,
        image: &'a PinnedImage,
    },
}

/// Information about images that comes from the command rather than from the hosts.
#[doc(hidden)]
#[derive(Default)]
pub struct Supply<'a> {
    /// The images that the command pushes, and the function that sends them to a host.
    pub pushed: Option<(Vec<PinnedImage>, Push<'a>)>,
    /// The host that will most likely run a new workload.
    pub preferred: Option<NodeId>,
}

impl Draft {
    /// Pins the image from the flags, or the images of a `project` that was passed to [`Draft::define`]. `before` holds
    /// the workload's current containers. Pushed images in `supply` take precedence over images on hosts and in
    /// registries. A service with data may keep its current image; see `kept`.
    pub fn resolve_images(
        &mut self,
        client: &Client,
        flags: &Flags,
        project: Option<Description>,
        before: Option<&ContainerSpec>,
        supply: Supply<'_>,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<(), Failure> {
        // Files can change for reasons other than a new image, whereas --image always asks for a new image.
        let earlier = if project.is_some() || self.is_declared { before } else { None };
        let mut pulls = project.as_ref().map_or_default(|project| project.pulls.clone());
        let mut pinned = BTreeMap::new();
        let has_files = flags.image().is_none() && project.is_some();
        let mut images = if let Some(reference) = flags.image()
            && self.spec.kind() == Some(ContainerKind::Compose)
        {
            pinned = before.map_or_default(|before| before.images.clone());
            let images = services_to_update(reference, &pinned)?;
            for (service, image) in &pinned {
                if image.has_repository_of(reference) && !images.contains_key(service) {
                    self.kept_images.insert(service.clone());
                }
            }
            let always_pulled = update::compare(client, &self.name, String::new())?.origin.always_pulled;
            pulls.extend(always_pulled.into_iter().flatten().map(|service| (service, true)));
            images
        } else if let Some(reference) = flags.image() {
            collect::map([(ONLY_SERVICE.to_owned(), UsedImage { reference: reference.to_owned(), id: None })])
        } else if let Some(project) = project {
            self.warnings.extend(project.warnings.iter().map(sentence));
            self.findings = project.warnings;
            project.images
        } else if flags.host().is_some() {
            return Err(Failure::usage("--host specifies where an image is, but no image was given")
                .hint("Add --image or --compose. To choose the nodes that run the workload, use --on"));
        } else {
            if let (Some(service), Some(before)) = (flags.service(), before) {
                check_service(service, &before.images)?;
            }
            return Ok(());
        };
        if let Some(before) = before {
            self.keep_definition(client, before)?;
            if has_files {
                pinned = kept::find(client, self, before, &images, &pulls)?;
                images.retain(|service, _| !pinned.contains_key(service));
                self.kept_images = pinned.keys().cloned().collect_set();
            }
        }
        let mut hosts = Hosts::choose(&jobs::engines(client)?, flags.host(), &self.spec.on)?;
        let (mut pushed, send) = supply.pushed.map_or_default(|(images, send)| (images, Some(send)));
        pushed.retain(|pushed| images.values().any(|image| image.reference == pushed.reference));
        let mut known = pushed.iter().map(|image| (image.reference.clone(), image.clone())).collect_map();
        exclude_unsuitable(&mut hosts, &pushed)?;
        // If an image is pulled or pushed anyway, it does not matter what the hosts have under its name.
        let mut held = images.clone();
        held.retain(|service, image| pulls.get(service) != Some(&true) && !known.contains_key(&image.reference));
        let host = source(client, &mut hosts, &held, before.and_then(|before| before.pinned_on).or(supply.preferred))?;
        // Handle images that are never pulled first, so that a missing image fails the command before any pull.
        let (unpulled, others): (Vec<_>, Vec<_>) = images.iter().partition(|pair| pulls.get(pair.0) == Some(&false));
        for (service, image) in unpulled.into_iter().chain(others) {
            // Services that share an image get the same version of it.
            if !known.contains_key(&image.reference) {
                let sharing = images.iter().filter(|(_, other)| other.reference == image.reference);
                let policies = sharing.filter_map(|(service, _)| pulls.get(service).copied()).collect_set();
                report(Progress::Pinning { reference: &image.reference, node: &host.node });
                let running = before.and_then(|before| before.images.get(service));
                let current = earlier.and_then(|earlier| earlier.images.get(service));
                let current = current.filter(|current| is_meant(current, &image.reference));
                let pin = check_not_replaced(client, &host, &image.reference, current, &policies)
                    .and_then(|()| self.pin_by_policy(client, &host, image, &policies, running))
                    .or_else(|failure| self.keep_pushed(client, &host, current, failure))?;
                known.insert(image.reference.clone(), pin);
            }
            report(Progress::Pinned { service, image: &known[&image.reference] });
            pinned.insert(service.clone(), known[&image.reference].clone());
        }
        // The containerd store leaves a pulled image incomplete if one of its layers was pushed first, so push last.
        if let Some(send) = send {
            for image in &pushed {
                self.warnings.extend(push(image, &host, &hosts.usable, send)?);
            }
        }
        let containers = self.spec.containers.get_or_insert_default();
        containers.images = pinned;
        containers.pinned_on = Some(host.id);
        for image in known.values() {
            verify_digest(image, &host, &hosts.usable, &mut |other| {
                report(Progress::Pinning { reference: &image.reference, node: &other.node });
                pin_on(client, other, &UsedImage { reference: image.reference.clone(), id: None })
            })?;
        }
        self.warnings.extend(hosts.warnings);
        Ok(())
    }

    /// Asks a host to pin the image of each service.
    pub fn pin(
        &mut self,
        client: &Client,
        host: &EngineHost,
        images: &BTreeMap<String, UsedImage>,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<(), Failure> {
        let mut pinned: BTreeMap<String, PinnedImage> = BTreeMap::new();
        for (service, image) in images {
            // Services that share an image get the same version of it.
            let same = images.iter().filter(|(_, other)| *other == image).find_map(|(other, _)| pinned.get(other));
            let pin = if let Some(pin) = same {
                pin.clone()
            } else {
                report(Progress::Pinning { reference: &image.reference, node: &host.node });
                pin_on(client, host, image)?
            };
            report(Progress::Pinned { service, image: &pin });
            pinned.insert(service.clone(), pin);
        }
        let containers = self.spec.containers.get_or_insert_default();
        containers.images = pinned;
        containers.pinned_on = Some(host.id);
        Ok(())
    }
}

/// Selects the services that `--image` updates: those that already use this reference, or else those that run another
/// version of the image. Services that run different versions, such as `postgres:13` and `postgres:16`, are never moved
/// to a single version, because a rollback cannot undo an upgrade of their data.
fn services_to_update(
    reference: &str,
    current: &BTreeMap<String, PinnedImage>,
) -> Result<BTreeMap<String, UsedImage>, Failure> {
    let mut matching: Vec<_> = current.iter().filter(|(_, image)| image.has_repository_of(reference)).collect();
    if matching.is_empty() {
        let running = some(current.values().map(|image| &image.reference).collect_set());
        let message =
            format!("no service in the project runs a version of {reference}; the project's images are {running}");
        return Err(Failure::usage(printable(&message))
            .hint("Use one of those images with a different tag, or change the project with --compose"));
    }
    let has_reference = |image: &PinnedImage| without_default_tag(&image.reference) == without_default_tag(reference);
    if matching.iter().any(|(_, image)| has_reference(image)) {
        matching.retain(|(_, image)| has_reference(image));
    }
    let references = matching.iter().map(|(_, image)| without_default_tag(&image.reference)).collect_set();
    let digests = matching.iter().map(|(_, image)| &image.digest).collect_set();
    if references.len() > 1 && digests.len() > 1 {
        let services: Vec<String> =
            matching.iter().map(|(service, image)| format!("{service} runs {}", image.reference)).collect();
        let message = format!("cannot tell which service to update to {reference}: {}", services.join(", "));
        return Err(Failure::usage(printable(&message))
            .hint("Change that service's image in the Compose file, and deploy it with --compose"));
    }
    let image = UsedImage { reference: reference.to_owned(), id: None };
    Ok(matching.into_iter().map(|(service, _)| (service.clone(), image.clone())).collect_map())
}

fn without_default_tag(reference: &str) -> &str {
    reference.strip_suffix(":latest").unwrap_or(reference)
}

#[cfg(test)]
mod tests;
