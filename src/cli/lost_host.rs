//! Commands for a host that was reinstalled, lost or stolen: `node re-enroll`, `join --re-enroll` and
//! `node remove --force`.

use std::{fmt::Write as _, time::Duration};

use clap::Args;
use postroad_actors::{identity::NodeIdentity, recovery::reenrol, setup::Invitation};
use postroad_api::{
    endpoint,
    types::recovery::{ReEnroll, ReEnrollToken},
};
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
    state::forced::ForcedRemoval,
};
use postroad_host::{
    config::Config,
    output::{
        errors::Failure,
        format::{self, now},
        result::Output,
    },
    system::owner,
};
use serde::Deserialize;
use serde_json::json;
use tokio::runtime::Handle;

use super::{Context, contexts::forget_removed_node, read, removal::Removal, segment, service::advice::Advice};
use crate::boot;

#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// The node's name
    name: String,
    /// Accept the printed command only from this address or host name, or use the value any [default: the advertised
    /// host for a relay, any for a plain node]
    #[arg(long, value_name = "HOST")]
    from: Option<String>,
    /// Re-enroll a working node, to replace its key
    #[arg(long)]
    force: bool,
}

#[derive(Deserialize)]
struct TokenDetails {
    node: Name,
    from: Option<String>,
    release: String,
}

impl Arguments {
    /// Creates a token and prints the command to run on the node's host.
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let request = ReEnrollToken { force: self.force, from: self.from.clone() };
        let (token, mut output) = context.call(endpoint::REENROLL_TOKEN.with(segment(&self.name)?, &request))?;
        let TokenDetails { node, from, release } = read(&output)?;
        output.human = format!(
            "{node} gets a new key, and keeps its name, links and workloads. Run this on its host, using Postroad \
             {release}:\n\n\
             {}\n\n\
             The command can be used once, from {}, and expires {}. If {node} was on another host before, power that \
             host off first.\n\
             To undo: postroad token revoke {}",
            token.command,
            from.as_deref().unwrap_or("any host"),
            // Add a minute, because days are rounded down and a new token would appear to expire a day early.
            format::relative_time(token.expires.after(Duration::from_mins(1)), now()),
            token.id
        );
        Ok(output)
    }
}

/// Implements `join --re-enroll RELEASE`. A running node re-enrolls itself and keeps running.
pub(super) fn join(
    context: &Context,
    config: &Config,
    invitation: Invitation,
    release: &str,
) -> Result<Output, Failure> {
    let own = crate::version::version().split('+').next().unwrap_or_default();
    if own != release {
        let message =
            format!("the cluster runs release {release}, but this binary is {own}; the token has not been used");
        return Err(Failure::refused("REENROLL_RELEASE", message)
            .hint(format!("Install Postroad {release}, and run the same command again")));
    }
    let request = ReEnroll {
        seeds: invitation.seeds.clone(),
        fingerprint: invitation.fingerprint.to_string(),
        token: invitation.secret.to_text(),
        name: invitation.name.clone(),
    };
    let owner = owner::act_as(&config.node.data)?;
    let enrolled = context.block_on(async {
        let opened = boot::open(config, &Handle::current())?;
        let enrolled = reenrol::reenrol(&opened.ports, &opened.settings, &opened.databases, invitation).await;
        enrolled.map_err(|error| boot::setup_failure(&error))
    });
    drop(owner);
    let done = format!("re-enrolled {}; its old key is no longer valid", request.name);
    match enrolled {
        Err(failure) if failure.code == "DATA_IN_USE" => {
            let mut output = context.send(endpoint::REENROLL.with(&request))?;
            output.human = format!("{done}; its node keeps running");
            Ok(output)
        }
        Err(failure) => Err(failure),
        Ok(kept) => {
            let start =
                next_steps(&Advice::new(context.global.config.as_ref(), context.global.data.as_ref(), config), &kept);
            let data = json!({ "cluster": kept.cluster, "node": kept.name, "id": kept.node, "roles": kept.roles });
            Ok(Output::new(data, format!("{done}\n\nNext:\n{start}")))
        }
    }
}

/// Returns the next steps for a host that has just joined or re-enrolled.
pub(super) fn next_steps(advice: &Advice, joined: &NodeIdentity) -> String {
    let start = advice.start_steps();
    if !joined.roles.contains(&Role::Control) {
        return start;
    }
    format!(
        "{start}\n\
         \x20 {} control promote {} --authority FILE\n\
         \x20     lets the running node vote and sign; FILE is the cluster's authority file",
        advice.postroad(),
        joined.name
    )
}

/// Implements `node remove NAME --force`.
pub(super) fn remove(context: &Context, name: &str, yes: bool) -> Result<Output, Failure> {
    let name = segment(name)?;
    // Avoid the node's own host. If it was stolen, it could falsely report that the removal succeeded.
    let others = context.avoiding(name)?;
    if !yes {
        let (planned, _) = others.call(endpoint::FORCED_REMOVAL_SHOW.request(name))?;
        Removal::new("node", name).forced(true).confirm(&others, false, &describe_planned_removal(name, &planned))?;
    }
    let (removal, mut output) = others.call(endpoint::FORCED_REMOVAL.request(name))?;
    output.human = describe_removal(name, &removal);
    Ok(output.warn(forget_removed_node(context, name)))
}

/// Lists the effects of a forced removal for the confirmation prompt, one per line. The node has sorted them.
fn describe_planned_removal(name: &str, planned: &ForcedRemoval) -> String {
    let mut text = format!("{name} will be permanently removed, with these effects:");
    for change in &planned.changes {
        let _ = write!(text, "\n  - {change}");
    }
    let _ = write!(text, "\n  - the certificates of {name} are revoked");
    text
}

fn describe_removal(name: &str, removal: &ForcedRemoval) -> String {
    let mut text = format!("Removed {name}. Relays and other nodes will reject it within 90 s.\n");
    for change in &removal.changes {
        let _ = writeln!(text, "  {change}");
    }
    text.push_str("\nIf the host was stolen, rotate everything that it could read:\n");
    for secret in &removal.secrets {
        let _ = writeln!(text, "  the secret {secret}: postroad secret set {secret} --file FILE");
    }
    for host in &removal.certificates {
        let _ = writeln!(text, "  the private key for {host}: ask the CA to revoke that certificate");
    }
    for workload in &removal.definitions {
        let _ = writeln!(text, "  any passwords in the definition of workload {workload}");
    }
    if removal.has_backup_key || !removal.backups.is_empty() {
        let opened = if removal.has_backup_key {
            "every backup".to_owned()
        } else {
            format!("the backups of {}", some(removal.backups.iter().map(Name::as_str)))
        };
        let set = "postroad backups set LOCATION --key-file FILE --env-file FILE";
        let _ = writeln!(text, "  the credentials of the backup storage: {set}");
        let _ = writeln!(
            text,
            "  the backup key, because the host can decrypt {opened}: use a new key file and a new location"
        );
    }
    for link in &removal.links {
        let _ = writeln!(text, "  any passwords that programs sent over link {link}");
    }
    text + "  any passwords and keys in the host's own files, such as those for alerts, balancers, TLS and registries"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_confirmation_lists_one_effect_per_line() {
        let changes = ["workload shop loses its data", "server web is removed", "link db has one consumer less"];
        let planned = ForcedRemoval { changes: changes.map(str::to_owned).into(), ..ForcedRemoval::default() };
        let expected = [
            "a will be permanently removed, with these effects:",
            "  - workload shop loses its data",
            "  - server web is removed",
            "  - link db has one consumer less",
            "  - the certificates of a are revoked",
        ];
        assert_eq!(describe_planned_removal("a", &planned), expected.join("\n"));
    }

    #[test]
    fn removing_stolen_host_warns_about_backups_it_can_decrypt() {
        let data_host = ForcedRemoval { backups: ["shop".parse().unwrap()].into(), ..ForcedRemoval::default() };
        let control_node = ForcedRemoval { has_backup_key: true, ..ForcedRemoval::default() };
        for (removal, expected) in [(data_host, "decrypt the backups of shop"), (control_node, "decrypt every backup")]
        {
            let text = describe_removal("a", &removal);
            assert!(text.contains(expected) && text.contains("the credentials of the backup storage"), "{text}");
        }
        assert!(!describe_removal("a", &ForcedRemoval::default()).contains("backup"));
    }
}
