//! Resolves the user and groups that a replica runs as, and checks that this host allows them.

use std::{ffi::CString, io};

use nix::unistd::{Gid, Group, Uid, User, getgrouplist, setgroups, setresgid, setresuid};
use postroad_cluster::workload::settings::{HOME, ProcessSettings};
use serde::{Deserialize, Serialize};

use super::message::StartError;

/// The account that a replica runs as.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// `None` if the replica keeps the node's user and groups.
    pub(super) identity: Option<Identity>,
    /// The user's passwd entry, if there is one and the settings need it.
    pub(super) entry: Option<User>,
}

/// A user ID, a primary group ID and the supplementary group IDs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) user: u32,
    pub(super) group: u32,
    pub(super) groups: Vec<u32>,
}

impl Identity {
    /// Permanently switches this process to the identity. The kernel drops all capabilities when a process leaves root
    /// this way.
    pub(super) fn assume(&self) -> io::Result<()> {
        let user = Uid::from_raw(self.user);
        let group = Gid::from_raw(self.group);
        setgroups(&self.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
        setresgid(group, group, group)?;
        Ok(setresuid(user, user, user)?)
    }
}

impl Account {
    /// Looks up the user and group in `settings`. `own` is the node's identity, and `allowed` is the host's
    /// `workload.users`.
    pub(super) fn find(
        settings: &ProcessSettings,
        allowed: Option<&[String]>,
        own: (Uid, Gid),
    ) -> Result<Self, StartError> {
        let needs_home = settings.workdir.as_deref() == Some(HOME);
        if settings.user.is_none() && settings.group.is_none() && allowed.is_none() && !needs_home {
            return Ok(Self::default());
        }
        let (user, entry) = find_user(&settings.user.clone().unwrap_or_else(|| own.0.to_string()))?;
        let name = entry.as_ref().map_or_else(|| user.to_string(), |entry| entry.name.clone());
        let primary = if user == own.0 { Some(own.1) } else { entry.as_ref().map(|entry| entry.gid) };
        let group = settings.group.as_deref().map(find_group).transpose()?.or(primary).ok_or_else(|| {
            let error = format!("user {name} has no group, because it is not in this host's user database");
            StartError::not_set_up(error, "Specify a group with --group")
        })?;
        let group_name = settings.group.clone().unwrap_or_else(|| group.to_string());

        if let Some(allowed) = allowed {
            let hint = "Choose another with --user and --group, or change workload.users and restart the node";
            let listed = allowed.iter().map(|text| text.split_once(':').map_or((&**text, None), |(a, b)| (a, Some(b))));
            let listed: Vec<_> = listed.filter(|(of, _)| find_user(of).is_ok_and(|(of, _)| of == user)).collect();
            if listed.is_empty() {
                let error = format!("workload.users on this host does not allow user {name}");
                return Err(StartError::not_set_up(error, hint));
            }
            // Check the group too, because a group such as `disk` or `docker` is equivalent to root.
            let mut groups = primary.map_or(Ok(Vec::new()), |primary| groups_of(entry.as_ref(), primary))?;
            groups.extend(listed.iter().filter_map(|(_, group)| find_group((*group)?).ok()));
            if !groups.contains(&group) {
                let error = format!("workload.users on this host does not allow group {group_name} for user {name}");
                return Err(StartError::not_set_up(error, hint));
            }
        }
        if (user, group) == own {
            return Ok(Self { identity: None, entry });
        }
        if !own.0.is_root() {
            let target = if user == own.0 { format!("group {group_name}") } else { format!("user {name}") };
            let error = format!("this node cannot run a replica as {target}, because it is not running as root");
            return Err(StartError::not_set_up(
                error,
                "Run the node as root, and restrict the allowed users with workload.users",
            ));
        }
        let groups = groups_of(entry.as_ref(), group)?.into_iter().map(Gid::as_raw).collect();
        Ok(Self { identity: Some(Identity { user: user.as_raw(), group: group.as_raw(), groups }), entry })
    }
}

/// Resolves a user name or ID. A numeric ID needs no passwd entry, because the static binary cannot look up LDAP or
/// SSSD users.
fn find_user(text: &str) -> Result<(Uid, Option<User>), StartError> {
    if let Some(user) = number(text).map(Uid::from_raw) {
        return Ok((user, User::from_uid(user).ok().flatten()));
    }
    let entry = found("user", text, User::from_name(text))?;
    Ok((entry.uid, Some(entry)))
}

fn find_group(text: &str) -> Result<Gid, StartError> {
    number(text).map_or_else(|| Ok(found("group", text, Group::from_name(text))?.gid), |id| Ok(Gid::from_raw(id)))
}

/// Parses a numeric ID. `u32::MAX` is rejected, because the kernel treats it as "no change" and the replica would stay
/// root.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

fn found<T>(what: &str, name: &str, result: nix::Result<Option<T>>) -> Result<T, StartError> {
    let hint = format!("Create the {what} on that host, or choose another with --{what}");
    match result {
        Ok(Some(entry)) => Ok(entry),
        Ok(None) => Err(StartError::not_set_up(format!("the {what} {name} does not exist on this host"), &hint)),
        Err(error) => Err(StartError::not_set_up(format!("could not look up the {what} {name}: {error}"), &hint)),
    }
}

/// Returns `group` and all groups that list the user as a member.
fn groups_of(entry: Option<&User>, group: Gid) -> Result<Vec<Gid>, StartError> {
    let Some(User { name, .. }) = entry else { return Ok(vec![group]) };
    let groups = CString::new(name.as_str()).map_err(io::Error::from).and_then(|name| Ok(getgrouplist(&name, group)?));
    groups.map_err(|error| {
        StartError::not_set_up(format!("could not look up the groups of {name}: {error}"), "Check the group database")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// IDs that are not in any user database.
    const APP: &str = "4000001";
    const STAFF: &str = "4000002";

    /// Returns the user and group that a replica switches to, or the error.
    fn outcome(node: u32, user: Option<&str>, group: Option<&str>, allowed: Option<&str>) -> String {
        let user = user.map(str::to_owned);
        let group = group.map(str::to_owned);
        let settings = ProcessSettings { user, group, ..ProcessSettings::default() };
        let allowed: Option<Vec<String>> = allowed.map(|list| list.split(',').map(str::to_owned).collect());
        match Account::find(&settings, allowed.as_deref(), (Uid::from_raw(node), Gid::from_raw(node))) {
            Ok(Account { identity: Some(identity), .. }) => {
                format!("{}:{} {:?}", identity.user, identity.group, identity.groups)
            }
            Ok(Account { identity: None, .. }) => "unchanged".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn host_policy_restricts_users_and_groups() {
        let app = Some(APP);
        let staff = Some(STAFF);
        let own = 4_000_001;
        let changed = "4000001:4000002 [4000002]";
        for (node, user, group, allowed, expected) in [
            (0, None, None, None, "unchanged"),
            (0, Some("root"), None, None, "unchanged"),
            (0, app, staff, None, changed),
            (0, app, None, None, "user 4000001 has no group, because it is not in this host's user database"),
            (0, Some("no-such-user"), None, None, "the user no-such-user does not exist"),
            (0, Some("4294967295"), staff, None, "the user 4294967295 does not exist"),
            (0, None, Some("no-such-group"), None, "the group no-such-group does not exist"),
            (0, None, None, app, "does not allow user root"),
            (0, Some("0"), None, app, "does not allow user root"),
            (0, None, None, Some("no-such-user,root"), "unchanged"),
            (0, app, Some("root"), Some("root,4000001:4000002"), "does not allow group root for user 4000001"),
            (0, app, staff, Some("root:4000002,4000001"), "does not allow group 4000002 for user 4000001"),
            (0, app, staff, Some("4000001:4000002"), changed),
            (own, app, None, None, "unchanged"),
            (own, None, None, app, "unchanged"),
            (own, Some("root"), None, None, "cannot run a replica as user root"),
            (own, Some("root"), None, Some("root"), "cannot run a replica as user root"),
            (own, None, Some("root"), None, "cannot run a replica as group root"),
        ] {
            let found = outcome(node, user, group, allowed);
            assert!(found.contains(expected), "{node} {user:?} {group:?} {allowed:?}: {found}");
        }
    }
}
