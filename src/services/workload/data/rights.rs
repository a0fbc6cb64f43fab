//! Selects the user that the copier acts as on a host that sets `workload.users`. `None` means the node's own user.

use nix::unistd::{Gid, Uid};
use postroad_cluster::workload::settings::ProcessSettings;
use postroad_copier::Error;
use postroad_host::system::files::FileUser;

use crate::workload::account::{Account, Identity};

fn find_user(settings: &ProcessSettings, allowed: &[String]) -> Result<Option<FileUser>, Error> {
    let account = Account::find(settings, Some(allowed), (Uid::effective(), Gid::effective()))
        .map_err(|error| Error::Unsound(format!("{error}. {}", error.hint())))?;
    Ok(account.identity.map(|Identity { user, group, groups }| FileUser { user, group, groups }))
}

/// The user ID and the group ID that a process runs with on this host.
pub(super) fn process_ids(settings: &ProcessSettings) -> Result<(u32, u32), Error> {
    let own = (Uid::effective(), Gid::effective());
    let account =
        Account::find(settings, None, own).map_err(|error| Error::Unsound(format!("{error}. {}", error.hint())))?;
    Ok(account.identity.map_or((own.0.as_raw(), own.1.as_raw()), |identity| (identity.user, identity.group)))
}

/// The user for accessing a process's data. Fails if the host does not allow the process's user.
pub(super) fn for_process(settings: &ProcessSettings, allowed: &[String]) -> Result<Option<FileUser>, Error> {
    let user = find_user(settings, allowed)?;
    let allows_nodes_user = find_user(&ProcessSettings::default(), allowed).is_ok();
    Ok(if allows_nodes_user { None } else { user })
}

/// Returns each allowed user that exists on this host.
pub(super) fn for_each_user(allowed: &[String]) -> Vec<Option<FileUser>> {
    let mut all = Vec::new();
    for entry in allowed {
        let mut names = entry.splitn(2, ':').map(str::to_owned);
        let settings = ProcessSettings { user: names.next(), group: names.next(), ..ProcessSettings::default() };
        if let Ok(user) = find_user(&settings, allowed) {
            all.push(user);
        }
    }
    all
}
