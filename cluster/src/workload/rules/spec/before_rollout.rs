//! Validates the `--before-rollout` command.

use super::super::refusals::invalid;
use crate::{
    id::Name,
    refusal::Refusal,
    workload::{limits::BEFORE_ROLLOUT_BYTES_MAX, record::WorkloadSpec},
};

pub(super) fn check(name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let words = &spec.before_rollout;
    let Some(program) = words.first() else { return Ok(()) };
    let bytes: usize = words.iter().map(|word| word.len() + 1).sum();
    if bytes > BEFORE_ROLLOUT_BYTES_MAX || words.iter().any(|word| word.contains('\0')) {
        let found = format!(
            "the --before-rollout command of {name} contains a NUL byte or exceeds {BEFORE_ROLLOUT_BYTES_MAX} bytes"
        );
        return invalid(found, "Move the command into a script, and run that script instead");
    }
    match &spec.program.containers {
        None if !program.starts_with('/') => invalid(
            format!("the --before-rollout command of {name} must start with the absolute path of a program"),
            "For example: --before-rollout '/usr/bin/python3 /srv/manage.py migrate'",
        ),
        Some(project) if project.images.len() > 1 && project.service.is_empty() => {
            let first = project.images.keys().next().map_or("", String::as_str);
            let found = format!("{name} does not specify which service runs the --before-rollout command");
            invalid(found, format!("Specify one of its services: --service {first}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::container::{ContainerSpec, PinnedImage};

    #[test]
    fn rejects_invalid_before_rollout_commands() {
        let project = |service: &str| ContainerSpec {
            images: ["db", "web"].map(|name| (name.to_owned(), PinnedImage::default())).into(),
            service: service.to_owned(),
            ..ContainerSpec::default()
        };
        let long = format!("/{}", "x".repeat(BEFORE_ROLLOUT_BYTES_MAX));
        for (word, containers, expected) in [
            ("/srv/migrate", None, None),
            ("migrate", None, Some("absolute path")),
            ("/srv/\0", None, Some("NUL byte")),
            (long.as_str(), None, Some("1024 bytes")),
            ("migrate", Some(project("web")), None),
            ("migrate", Some(project("")), Some("which service")),
        ] {
            let mut spec = WorkloadSpec { before_rollout: vec![word.to_owned()], ..WorkloadSpec::default() };
            spec.program.containers = containers;
            match (check(&"shop".parse().unwrap(), &spec), expected) {
                (Ok(()), None) => {}
                (Err(refusal), Some(expected)) if refusal.message.contains(expected) => {}
                (found, _) => panic!("{word}: {found:?}"),
            }
        }
    }
}
