//! Installs or revokes a deploy key on every host of the context.

use postroad_api::{endpoint, types::Node};
use postroad_client::ssh::Target;
use postroad_cluster::id::{Name, Role};
use postroad_host::output::errors::Failure;

use super::{
    files::{self, KeyFile, RunAs},
    lines::{self, Grant},
    own_keys,
    report::{HostReport, Outcome, Report},
};
use crate::cli::Context;

const KEYGEN_HINT: &str = "Create a separate key for deploys: ssh-keygen -t ed25519 -N '' -f ci";

/// Installs the key with `grant`, or revokes it if `grant` is `None`.
pub(super) fn apply(context: &Context, key: &str, grant: Option<&Grant<'_>>) -> Result<Report, Failure> {
    let targets = targets(context)?;
    let saved = context.saved()?;
    if grant.is_some()
        && let Some(target) = targets.iter().find(|target| own_keys::is_offered_to(target, key))
    {
        let message = format!("restricting this key could lock you out, because you use it to log in to {target}");
        return Err(Failure::refused("NOT_ALLOWED", message).hint(KEYGEN_HINT));
    }

    // Contact hosts sequentially, because SSH may prompt for each. Read all hosts before changing any, because a key
    // that someone uses to log in to one host must not be restricted on any host.
    let readings: Vec<Result<Vec<KeyFile>, Failure>> =
        targets.iter().map(|target| files::read(target, RunAs::Login)).collect();
    let is_refused = grant.is_some() && readings.iter().flatten().any(|files| is_ordinary_key(files, key));

    let mut hosts = Vec::new();
    let mut reachable = Vec::new();
    let mut warnings = Vec::new();
    for (target, reading) in targets.into_iter().zip(readings) {
        if let Ok(files) = &reading {
            reachable.push(target.clone());
            if !files.iter().any(|file| lines::find(&file.content, key).has_other_keys) {
                warnings.push(format!(
                    "{target} has no other key in ~/.ssh/authorized_keys. Check that its sshd reads that file"
                ));
            }
        }
        let result = match reading {
            Err(failure) => Err(failure),
            // Keep even the key's deploy line. sshd uses the first match, so the unrestricted line would take over.
            Ok(files) if is_ordinary_key(&files, key) => Err(ordinary_key(grant.is_some())),
            Ok(_) if is_refused => Ok(Outcome::Skipped),
            Ok(files) => edit(&target, RunAs::Login, &files, key, grant),
        };
        let saved_host = saved.iter().flat_map(|saved| &saved.hosts).find(|host| host.target == target);
        let node = match saved_host {
            Some(host) => Some(host.node.clone()),
            None if reachable.contains(&target) => ask_name(context, &target),
            None => None,
        };
        let mut host = HostReport { target, node, result, accounts: Vec::new() };
        if grant.is_none() && reachable.contains(&host.target) {
            warnings.extend(revoke_from_all_accounts(&mut host, key));
        }
        hosts.push(host);
    }

    let without_login = nodes_without_login(context, &hosts, reachable);
    Ok(Report { hosts, without_login, warnings, context: saved.map(|saved| saved.name) })
}

/// Revokes the key from the host's other accounts, because a colleague may have installed it with another login.
/// Returns a warning if the login is not allowed to search them.
fn revoke_from_all_accounts(host: &mut HostReport, key: &str) -> Option<String> {
    let accounts = match files::accounts_with(&host.target, key) {
        Ok(accounts) => accounts,
        Err(failure) if failure.code == files::NEEDS_ROOT => {
            return Some(format!(
                "the key may still work for other accounts on {}, because this login has no root access to check \
                 them: {}. Run the command again with --context, as root or as the user that CI logs in as",
                host.target.host(),
                failure.message
            ));
        }
        Err(failure) => {
            host.fail(failure);
            return None;
        }
    };
    for account in accounts {
        match revoke(&host.target, RunAs::Account(&account), key) {
            Ok(Outcome::Revoked) => host.add_revoked_account(account.name),
            Ok(_) => {}
            Err(failure) => {
                host.fail(Failure { message: format!("account {}: {}", account.name, failure.message), ..failure });
            }
        }
    }
    None
}

fn revoke(target: &Target, user: RunAs<'_>, key: &str) -> Result<Outcome, Failure> {
    let files = files::read(target, user)?;
    if is_ordinary_key(&files, key) {
        return Err(ordinary_key(false));
    }
    edit(target, user, &files, key, None)
}

fn targets(context: &Context) -> Result<Vec<Target>, Failure> {
    let Some(hosts) = context.route()?.hosts() else {
        return Err(Failure::usage("--install and --revoke need a context, because they use its SSH logins").hint(
            "Add --context with the name of a context, or list the control nodes: --context root@ams-1,root@fra-1",
        ));
    };
    if hosts.named.is_some() {
        return Err(Failure::usage("--install and --revoke apply to every host in the context").hint("Omit --node"));
    }
    Ok(hosts.targets())
}

fn is_ordinary_key(files: &[KeyFile], key: &str) -> bool {
    files.iter().any(|file| lines::find(&file.content, key).is_ordinary_key)
}

fn ordinary_key(is_install: bool) -> Failure {
    let failure =
        Failure::refused("NOT_ALLOWED", "this key is already authorized as a regular login key; nothing was changed");
    if is_install {
        failure.hint(KEYGEN_HINT)
    } else {
        failure.hint("If nobody needs it to log in, delete its lines from ~/.ssh/authorized_keys on the host")
    }
}

/// Updates one user's files. A new line is only added to the first file, because not every sshd reads the second.
fn edit(
    target: &Target,
    user: RunAs<'_>,
    files: &[KeyFile],
    key: &str,
    grant: Option<&Grant<'_>>,
) -> Result<Outcome, Failure> {
    let mut had_key = false;
    let mut has_changed = false;
    for (position, file) in files.iter().enumerate() {
        let has_key = lines::find(&file.content, key).is_deploy_key;
        let content = match grant {
            Some(grant) if position == 0 && !has_key => lines::append(&file.content, &grant.line(key)),
            _ => lines::replace(&file.content, key, grant),
        };
        had_key |= has_key;
        if content != file.content {
            files::write(target, user, file, &content)?;
            has_changed = true;
        }
    }
    Ok(match grant {
        Some(_) if !has_changed => Outcome::Unchanged,
        Some(_) if had_key => Outcome::Replaced,
        Some(_) => Outcome::Installed,
        None if had_key => Outcome::Revoked,
        None => Outcome::Absent,
    })
}

/// Asks a host for its node name, which a plain list of targets does not include.
fn ask_name(context: &Context, target: &Target) -> Option<Name> {
    let (status, _) = context.via_hosts(vec![target.clone()]).call(endpoint::STATUS_SHOW.request()).ok()?;
    Some(status.node.name)
}

/// Returns the cluster's nodes that are not among `hosts`.
fn nodes_without_login(context: &Context, hosts: &[HostReport], reachable: Vec<Target>) -> Result<Vec<Node>, Failure> {
    if reachable.is_empty() {
        return Err(Failure::unreachable("could not reach any host"));
    }
    let mut known = Vec::new();
    for host in hosts {
        let Some(node) = &host.node else {
            return Err(Failure::unreachable(format!("the node on {} did not report its name", host.target)));
        };
        known.push(node.as_str());
    }
    let (list, _) = context.via_hosts(reachable).call(endpoint::NODE_LIST.request())?;
    let has_host = |node: &Node| node.roles.iter().any(|role| *role != Role::Operator);
    Ok(list.nodes.into_iter().filter(|node| has_host(node) && !known.contains(&node.name.as_str())).collect())
}
