//! Finds the deploy keys that existing hosts have in common, and installs them on a new host.

use std::collections::BTreeSet;

use postroad_client::ssh::Target;
use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;

use super::{
    files::{self, RunAs},
    lines,
};

/// A line that allows a key to deploy and nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct SharedKey {
    /// The key type and the base64 data.
    pub(super) key: String,
    pub(super) name: Name,
    pub(super) workloads: Vec<Name>,
    pub(super) line: String,
}

impl SharedKey {
    pub(in crate::cli) fn describe(&self) -> String {
        let workloads: Vec<&str> = self.workloads.iter().map(Name::as_str).collect();
        format!("{} for {}", self.name, workloads.join(", "))
    }
}

/// The deploy keys of several logins.
#[derive(Default)]
pub(in crate::cli) struct FoundKeys {
    pub(in crate::cli) on_all: Vec<SharedKey>,
    /// The names of the keys that are missing or different for some logins.
    pub(in crate::cli) on_some: BTreeSet<Name>,
}

pub(in crate::cli) fn find(logins: &[&Target]) -> Result<FoundKeys, Failure> {
    let mut keys_by_login: Vec<Vec<SharedKey>> = Vec::new();
    for login in logins {
        let key_files = files::read(login, RunAs::Login)?;
        keys_by_login.push(key_files.iter().flat_map(|file| lines::deploy_keys(&file.content)).collect());
    }
    let mut found = FoundKeys::default();
    for key in keys_by_login.iter().flatten() {
        if !keys_by_login.iter().all(|keys| keys.contains(key)) {
            found.on_some.insert(key.name.clone());
        } else if !found.on_all.contains(key) {
            found.on_all.push(key.clone());
        }
    }
    Ok(found)
}

/// Adds each key that the login does not have in any form.
pub(in crate::cli) fn install(login: &Target, keys: &[SharedKey]) -> Result<(), Failure> {
    if keys.is_empty() {
        return Ok(());
    }
    let key_files = files::read(login, RunAs::Login)?;
    let Some(first) = key_files.first() else { return Ok(()) };
    let mut content = first.content.clone();
    for shared in keys {
        let mut findings = key_files.iter().map(|file| lines::find(&file.content, &shared.key));
        if !findings.any(|found| found.is_deploy_key || found.is_ordinary_key) {
            content = lines::append(&content, &shared.line);
        }
    }
    if content == first.content { Ok(()) } else { files::write(login, RunAs::Login, first, &content) }
}
