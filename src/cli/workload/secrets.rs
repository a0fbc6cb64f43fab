//! Warns about a workload that uses a previous value of a secret, and about secrets that restart a whole project.

use std::collections::BTreeMap;

use postroad_api::{
    Failure, endpoint,
    types::{Workload, WorkloadHistory, WorkloadSpec},
};
use postroad_client::{
    options::workload::{export, written},
    plan::present,
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    workload::{
        WorkloadKind,
        secret::{SecretTarget, SecretUse},
    },
};
use postroad_core::collect::Collect as _;

use crate::cli::Context;

/// The newest known version of each secret.
type Versions = BTreeMap<Name, u64>;

/// Warns if a workload uses a previous value of a secret, as it may after a rollback.
pub(super) fn outdated_warning(context: &Context, workload: &Workload) -> Option<String> {
    if workload.spec.secrets.is_empty() {
        return None;
    }
    let name = &workload.name;
    match newest_versions(context, name) {
        Ok(newest) => describe_outdated(name, &outdated(&workload.spec, &newest)),
        Err(failure) => Some(format!("could not check whether the secrets of {name} are current: {}", failure.message)),
    }
}

fn newest_versions(context: &Context, workload: &Name) -> Result<Versions, Failure> {
    if let Ok((list, _)) = context.call(endpoint::SECRET_LIST.request()) {
        return Ok(list.secrets.into_iter().map(|secret| (secret.name, secret.version)).collect_map());
    }
    // A deploy key may not list secrets. Each new value created a revision, so the history has the versions too.
    let (history, _) = present::history(&context.client()?, workload)?;
    Ok(versions_in(history.revisions.iter().map(|revision| &revision.spec)))
}

fn versions_in<'a>(specs: impl Iterator<Item = &'a WorkloadSpec>) -> Versions {
    let mut newest = Versions::new();
    for used in specs.flat_map(|spec| &spec.secrets) {
        if let Some(version) = used.version {
            let known = newest.entry(used.name.clone()).or_default();
            *known = version.0.max(*known);
        }
    }
    newest
}

fn outdated(spec: &WorkloadSpec, newest: &Versions) -> Vec<SecretUse> {
    let is_outdated =
        |used: &&SecretUse| used.version.zip(newest.get(&used.name)).is_some_and(|(own, newest)| own.0 < *newest);
    spec.secrets.iter().filter(is_outdated).cloned().collect()
}

fn describe_outdated(workload: &Name, uses: &[SecretUse]) -> Option<String> {
    if uses.is_empty() {
        return None;
    }
    let warning = format!(
        "workload {workload} uses a previous value of secret {}, and later deploys keep that value. To roll out the \
         current value: postroad workload set {workload}{}",
        names(uses),
        flags(uses.to_vec())
    );
    Some(printable(&warning).into_owned())
}

fn keeps_current_values(history: &WorkloadHistory, target: u32) -> bool {
    history.revisions.iter().any(|revision| revision.number == target && revision.keeps_current_secrets)
}

/// Explains why a rollback to `target` ends at a revision with another number, if it does.
pub(super) fn rollback_note(history: &WorkloadHistory, target: u32) -> Option<String> {
    keeps_current_values(history, target).then(|| {
        format!(
            "{} keeps its current secrets from secret set instead of the previous values of revision {target}, so the \
             result has another revision number",
            history.name
        )
    })
}

/// Returns the question to confirm if a rollback to `target` restores a previous value of a secret.
pub(super) fn rollback_question(history: &WorkloadHistory, target: u32) -> Option<String> {
    let spec = |number: u32| {
        history.revisions.iter().find(|revision| revision.number == number).map(|revision| &revision.spec)
    };
    if keeps_current_values(history, target) {
        return None;
    }
    let restored = outdated(spec(target)?, &versions_in(spec(history.current).into_iter()));
    if restored.is_empty() {
        return None;
    }
    Some(format!(
        "revision {target} uses a previous value of secret {}, which may no longer be valid",
        names(&restored)
    ))
}

/// Warns if a change passes another secret to every service of a project that has several services.
pub(super) fn newly_shared_warning(name: &Name, spec: &WorkloadSpec, before: Option<&Workload>) -> Option<String> {
    if spec.containers.as_ref()?.images.len() < 2 {
        return None;
    }
    let earlier = before.map_or_default(|before| before.spec.secrets.as_slice());
    let is_new = |used: &SecretUse| earlier.iter().all(|known| known.name != used.name || known.target != used.target);
    shared_warning(name, spec, is_new)
}

/// Warns if a project passes one of the selected secrets to all services. Such a secret belongs to the replica's
/// keeper, so a new value replaces the entire replica.
pub(in crate::cli) fn shared_warning(
    name: &Name,
    spec: &WorkloadSpec,
    is_selected: impl Fn(&SecretUse) -> bool,
) -> Option<String> {
    let is_shared = |used: &&SecretUse| used.target.service().is_none() && is_selected(used);
    let mut shared: Vec<SecretUse> = spec.secrets.iter().filter(is_shared).cloned().collect();
    if shared.is_empty() || !WorkloadKind::new(spec.kind()).has_services() {
        return None;
    }
    for used in &mut shared {
        let (SecretTarget::File(target) | SecretTarget::Variable(target)) = &mut used.target;
        target.insert_str(0, "SERVICE:");
    }
    let secrets = names(&shared);
    let warning = format!(
        "every service of {name} receives secret {secrets}, so a new value restarts the whole project ({}), even \
         services with start-first. To avoid this in the future, repeat this flag for each service that needs the \
         secret, which restarts the project once more: postroad workload set {name}{}",
        some(spec.containers.as_ref()?.images.keys()),
        flags(shared)
    );
    Some(printable(&warning).into_owned())
}

fn names(uses: &[SecretUse]) -> String {
    some(uses.iter().map(|used| used.name.as_str()).collect_set())
}

/// Returns the flags that pass these secrets, each with a leading space.
fn flags(secrets: Vec<SecretUse>) -> String {
    let mut arguments = export(&WorkloadSpec { secrets, ..WorkloadSpec::default() });
    arguments.retain(|argument| argument.flag.starts_with("secret-"));
    written(&arguments)
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        id::Version,
        workload::container::{ContainerKind, ContainerSpec, PinnedImage},
    };
    use serde_json::json;

    use super::*;

    /// A process that receives this version of the secret `db` in a variable.
    fn process(variable: &str, version: u64) -> WorkloadSpec {
        let target = SecretTarget::Variable(variable.to_owned());
        let used = SecretUse { name: "db".parse().unwrap(), target, version: Some(Version(version)) };
        WorkloadSpec { secrets: vec![used], ..WorkloadSpec::default() }
    }

    fn project(variable: &str, services: &str) -> WorkloadSpec {
        let images = services.split(' ').map(|service| (service.to_owned(), PinnedImage::default())).collect();
        let containers = ContainerSpec { kind: ContainerKind::Compose, images, ..ContainerSpec::default() };
        WorkloadSpec { containers: Some(containers), ..process(variable, 1) }
    }

    #[test]
    fn rollback_asks_only_if_it_restores_a_previous_value() {
        let revision = |number: u32, version| json!({ "number": number, "made": 0, "spec": process("KEY", version) });
        let revisions = [revision(1, 5), revision(2, 7), revision(3, 7), revision(4, 9)];
        let history = json!({ "name": "api", "now": 0, "current": 3, "revisions": revisions, "rollouts": [] });
        let mut history: WorkloadHistory = serde_json::from_value(history).unwrap();
        assert!(rollback_question(&history, 1).unwrap().contains("previous value of secret db"));
        for target in 2..=5 {
            assert_eq!(rollback_question(&history, target), None, "{target}");
        }
        history.revisions[0].keeps_current_secrets = true;
        assert_eq!(rollback_question(&history, 1), None);
    }

    #[test]
    fn warns_only_about_a_secret_that_all_services_of_a_project_receive() {
        let name: Name = "shop".parse().unwrap();
        let shared = project("KEY", "db web");
        let warning = newly_shared_warning(&name, &shared, None).unwrap();
        assert!(warning.contains("whole project (db, web)") && warning.contains("SERVICE:KEY=db"), "{warning}");
        for spec in [project("web:KEY", "db web"), project("KEY", "web"), process("KEY", 1)] {
            assert_eq!(newly_shared_warning(&name, &spec, None), None);
        }
        assert_eq!(shared_warning(&name, &shared, |_| false), None);
        assert_eq!(shared_warning(&name, &process("KEY", 1), |_| true), None);
    }
}
