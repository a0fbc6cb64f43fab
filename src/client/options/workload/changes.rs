//! Formats the differences between two versions of a workload for display.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::printable::printable;

use super::{TABLE, containers::pinned, export, mounts::describe, table::EXPORT_ORDER, values::name_of};
use crate::options::{Argument, Difference, arranged, difference};

/// One line per change. `is_redefined` means that the change also includes a new container definition.
pub fn changes(before: Option<&WorkloadSpec>, after: &WorkloadSpec, is_redefined: bool) -> String {
    let Difference { gone, new } = match before {
        Some(before) => difference(&arranged(&TABLE, EXPORT_ORDER), before, after),
        None => Difference { gone: Vec::new(), new: export(after) },
    };
    let mut lines = Vec::new();
    for (sign, arguments) in [('-', gone), ('+', new)] {
        lines.extend(arguments.iter().map(|argument| format!("  {sign} {} {}", argument.flag, argument.text())));
    }
    lines.extend(container_changes(before, after).iter().map(|change| format!("  + {change}")));
    lines.extend(is_redefined.then(|| "  + the definition in its Compose files".to_owned()));
    if lines.is_empty() {
        return "  the order of its nodes".to_owned();
    }
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}

/// A one-line summary of the differences between two revisions.
pub fn summary(before: &WorkloadSpec, after: &WorkloadSpec) -> String {
    let old = export(before);
    let new = export(after);
    let key = |argument: &Argument| match argument.flag {
        "env" => format!("env {}", name_of(argument.text())),
        flag @ ("secret-file" | "secret-env") => format!("{flag} {}", argument.text()),
        flag => flag.to_owned(),
    };
    // Skip `image`, because the entry for the new pin already shows it.
    let set = new.iter().filter(|argument| !old.contains(argument) && argument.flag != "image");
    let set = set.map(|argument| format!("{} {}", argument.flag, argument.text()).trim_end().to_owned());
    let gone = old.iter().map(key).filter(|gone| new.iter().all(|argument| key(argument) != *gone));
    let renewed = after.secrets.iter().filter(|new| {
        before
            .secrets
            .iter()
            .any(|old| (&old.name, &old.target) == (&new.name, &new.target) && old.version != new.version)
    });
    let renewed = renewed.map(|used| format!("new value of secret {}", used.name));
    let pins = container_changes(Some(before), after);
    let all: Vec<String> = set.chain(gone.map(|gone| format!("no {gone}"))).chain(renewed).chain(pins).collect();
    if all.is_empty() { "rolled out again".to_owned() } else { all.join(", ") }
}

/// Changes to the containers that do not correspond to a flag.
fn container_changes(before: Option<&WorkloadSpec>, after: &WorkloadSpec) -> Vec<String> {
    let Some(after) = &after.containers else { return Vec::new() };
    let before = before.and_then(|before| before.containers.as_ref());
    let old = |service: &String| before?.images.get(service).map(|image| &image.digest);
    let images = after.images.iter().filter(|(service, image)| old(service) != Some(&image.digest));
    let is_redefined = before.is_some_and(|before| before.definition != after.definition);
    let definition = is_redefined.then(|| "new container definition".to_owned());
    let earlier = before.map_or(&[][..], |before| &before.mounts);
    let mounts =
        after.mounts.iter().filter(|mount| !earlier.contains(mount)).map(|mount| format!("mount {}", describe(mount)));
    let gone = earlier.iter().filter(|old| after.mounts.iter().all(|new| new.place() != old.place()));
    let mounts = mounts.chain(gone.map(|old| format!("no mount at {}", old.place())));
    images
        .map(|(service, image)| format!("pinned {}", pinned(service, image)))
        .chain(definition)
        .chain(mounts)
        .collect()
}
