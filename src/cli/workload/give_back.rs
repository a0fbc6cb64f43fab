//! Gives an adopted original back to its owner, for `workload disable` and after a failed `adopt` (AV-65).

use postroad_api::{
    Failure, Output,
    status::workload::OriginalStatus,
    types::{Workload, WorkloadHistory},
};
use postroad_client::{
    options::workload::containers::pinned,
    plan::{self, outcome::Outcome, present},
};
use postroad_cluster::{printable::printable, refusal::Kind, workload::container::PinnedImage};
use postroad_host::output::progress::ProgressOutput;

use super::text;
use crate::cli::{Context, confirm_by, read};

pub(super) fn release_original(
    context: &Context,
    workload: &Workload,
    original: &OriginalStatus,
    yes: bool,
) -> Result<Output, Failure> {
    let name = &workload.name;
    let place = format!("{} on {}", original.name, original.node);
    let is_updated = workload.status.as_ref().and_then(|status| status.revision).is_some_and(|revision| revision > 1);
    let version = if is_updated { ", without the updates made since its adoption" } else { "" };
    let images = if is_updated { other_images(&present::history(&context.client()?, name)?.0) } else { None };
    let first = images.as_ref().map_or_else(String::new, |images| format!("{images}. "));
    let what = format!(
        "{first}workload {name} will be removed, and all other replicas will stop. {place} will be given back as it \
         was{version}"
    );
    confirm_by(name.as_str(), yes, &what)?;
    let (is_removed, last) = wait(context, workload)?;
    if is_removed {
        let human = format!("workload {name} was removed, and {place} has its own restart policy again{version}");
        return Ok(Outcome::Done.mark(Output { human, ..last }).warn(images));
    }
    let status = read::<Workload>(&last)?.status;
    let step = status.as_ref().and_then(text::recovery_options);
    let step =
        step.unwrap_or_else(|| format!("The cluster keeps trying. Check its progress: postroad workload show {name}"));
    let why = status.and_then(|status| status.reason).map_or_default(|why| format!(": {why}"));
    let human = format!("{place} has not been given back yet{why}\n{step}");
    Ok(Outcome::TimedOut.mark(Output { human, ..last }).warn(images))
}

/// Gives back the original after an adoption timed out, and returns the command's error.
pub(super) fn undo_adoption(context: &Context, workload: &Workload) -> Failure {
    let name = &workload.name;
    let why = workload.status.as_ref().and_then(|status| status.reason.as_deref()).unwrap_or("the adoption timed out");
    let failure = |end: &str| {
        let message = printable(&format!("{name} was not adopted: {why}. {end}")).into_owned();
        Failure::new(Kind::TimedOut, "ADOPTION_FAILED", message)
    };
    match wait(context, workload) {
        Ok((true, _)) => failure("The original's restart policy was restored, and the workload was removed").hint(
            format!("Fix the cause, and run the command again. To check for problems: postroad workload check {name}"),
        ),
        Ok((false, _)) => {
            failure("Once its node and engine are working, the original will be given back and the workload removed")
                .hint(format!("Check its progress: postroad workload show {name}"))
        }
        Err(error) => failure(&format!("The original may not have been given back: {}", error.message))
            .hint(format!("To give it back: postroad workload disable {name}")),
    }
}

fn wait(context: &Context, workload: &Workload) -> Result<(bool, Output), Failure> {
    let progress = ProgressOutput::new(context.style, context.global.json);
    let mut print = |reason: &str| progress.line(printable(&format!("waiting: {reason}")));
    plan::wait::give_back(&context.client()?, workload, &mut print)
}

/// Warns about images that changed since the adoption. An older version may corrupt data that a newer one has migrated.
fn other_images(history: &WorkloadHistory) -> Option<String> {
    const IMAGE_WARNING: &str = "The original images may not work with data that the current images wrote";
    let images = |number: u32| {
        let revision = history.revisions.iter().find(|revision| revision.number == number)?;
        Some(&revision.spec.containers.as_ref()?.images)
    };
    let now = images(history.current)?;
    let adopted = images(1);
    let line = |(service, image): (&String, &PinnedImage)| match adopted.and_then(|adopted| adopted.get(service)) {
        Some(old) if old.digest == image.digest => None,
        Some(old) => Some(format!("{} instead of {}", pinned(service, image), pinned("", old))),
        None => Some(pinned(service, image)),
    };
    let changed: Vec<String> = now.iter().filter_map(line).collect();
    // The history is bounded, so it may no longer contain the first revision.
    let have = if adopted.is_some() { "have changed" } else { "may have changed" };
    let sentence = format!("these images {have} since the adoption: {}. {IMAGE_WARNING}", changed.join(", "));
    (!changed.is_empty()).then(|| printable(&sentence).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_images_changed_since_adoption() {
        let image = |tag: u8| PinnedImage {
            reference: format!("pg:{tag}"),
            digest: format!("{tag}"),
            ..PinnedImage::default()
        };
        for (versions, expected) in [
            (&[(1, 15), (2, 16), (3, 15)][..], None),
            (&[(1, 15), (2, 16)], Some("have changed since the adoption: db: pg:16 (16) instead of pg:15 (15). ")),
            (&[(11, 16), (12, 16)], Some("may have changed since the adoption: db: pg:16 (16), web: pg:1 (1). ")),
        ] {
            let revision = |(number, tag): &(u32, u8)| {
                let images = json!({ "db": image(*tag), "web": image(1) });
                json!({ "number": number, "made": 0, "spec": { "containers": { "images": images } } })
            };
            let revisions = versions.iter().map(revision).collect::<Vec<_>>();
            let current = versions.last().unwrap().0;
            let history =
                json!({ "name": "shop", "now": 0, "current": current, "revisions": revisions, "rollouts": [] });
            let warning = other_images(&serde_json::from_value(history).unwrap());
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            assert!(warning.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()), "{warning:?}");
        }
    }
}
