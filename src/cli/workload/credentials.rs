//! Finds the credentials in a project's definition that a rollback would revert. Unlike the values from `secret set`, they
//! are part of the revision, and the previous ones may have been revoked.

use postroad_api::{
    Failure, endpoint,
    types::{
        WorkloadDefinition, WorkloadHistory,
        comparison::{Comparison, Difference, KeyChange},
    },
};
use postroad_client::{Client, answer::read};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::ContainerKind,
};

/// A variable counts as a credential if its name contains one of these words.
const CREDENTIAL_WORDS: [&str; 7] = ["credential", "database_url", "dsn", "key", "pass", "secret", "token"];

/// Describes the credentials that differ in the revision `target`, if there are any.
pub(super) fn reverted(client: &Client, history: &WorkloadHistory, target: u32) -> Result<Option<String>, Failure> {
    if history.revisions.iter().all(|revision| revision.spec.kind() != Some(ContainerKind::Compose)) {
        return Ok(None);
    }
    let body = WorkloadDefinition { definition_base64: String::new() };
    let request = endpoint::WORKLOAD_COMPARE.with(&history.name, &body).query("revision", &target.to_string());
    let compared: Comparison = read(&client.send(request)?)?;
    let names: Vec<String> = compared.differences.iter().filter_map(credential).collect();
    if names.is_empty() {
        return Ok(None);
    }
    let sentence = format!("revision {target} has previous values of {}, which may no longer be valid", some(&names));
    Ok(Some(printable(&sentence).into_owned()))
}

fn credential(Difference { service, key, change }: &Difference) -> Option<String> {
    if *change != KeyChange::Changed {
        return None;
    }
    if let Some(secret) = key.strip_prefix("file /run/secrets/") {
        return Some(format!("the secret {secret} of {service}"));
    }
    let variable = key.strip_prefix("environment.")?;
    let lowercase = variable.to_lowercase();
    CREDENTIAL_WORDS.iter().any(|word| lowercase.contains(word)).then(|| format!("{variable} of {service}"))
}
