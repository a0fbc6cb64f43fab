//! `postroad control`: manages the control nodes and their votes.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use postroad_actors::recovery;
use postroad_admin::api::types::Promoted;
use postroad_api::{
    endpoint,
    status::control::{ControlView, Member},
    types::{self, recovery::ConnectControl},
};
use postroad_client::Client;
use postroad_cluster::command::IssuerRecord;
use postroad_host::{
    output::{
        errors::Failure,
        format::{self, now},
        result::Output,
        table::Table,
    },
    system::entropy::SystemEntropy,
};
use postroad_trust::{Authority, ControlKeys};
use serde_json::json;
use tokio::runtime::Handle;

use super::{
    Context, confirm, init, own_peer, passphrase, read,
    removal::{REJOIN_ADVICE, Removal},
    restore, segment,
    service::advice::Advice,
};
use crate::boot::{self, OpenedNode};

/// Manage the control nodes, which store the cluster state
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad control list")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the control nodes with their Raft role and replication lag
    #[command(after_help = "Example: postroad control list")]
    List,
    /// Allow this host's control node to vote and issue certificates
    #[command(after_help = "Example: postroad control promote ams-2 --authority harbour.authority\n\n\
                            The command needs the authority file (the cluster's root CA). It decrypts the file and \
                            certifies the node without storing the authority, and the running node never sees it. \
                            The node's keys never leave its host, so run the command on that host or through a \
                            context that includes it.")]
    Promote {
        /// The name of the control node on this host
        name: String,
        /// The encrypted authority file that init wrote
        #[arg(long, value_name = "FILE")]
        authority: PathBuf,
        /// Read the authority's passphrase from this file instead of prompting for it
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
    },
    /// Remove a control node's vote (the node still receives the Raft log)
    #[command(after_help = "Example: postroad control demote ams-2")]
    Demote {
        /// The control node
        name: String,
    },
    /// Permanently remove a control node from the control plane and the cluster
    #[command(after_help = "Example: postroad control remove ams-2 --yes")]
    Remove {
        /// The control node
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Make this the only control node after all others are permanently lost
    #[command(after_help = "Example: postroad control recover --lost ams-1 --lost ams-2\n\n\
                            This is a last resort. The cluster recovers automatically once a majority of the \
                            control nodes is running, so bring them back if you can. After this command, the lost \
                            nodes can never rejoin, and changes that only they had are lost.\n\n\
                            Stop the node on a surviving control node's host and run this command there. Then start \
                            the node, and re-enroll or invite new hosts. For a guided recovery over SSH, use: \
                            postroad recover")]
    Recover {
        /// A lost control node (can be repeated)
        #[arg(long, value_name = "NAME", required = true)]
        lost: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Show what changed between the backup and the latest restore
    #[command(after_help = "Example: postroad control restore-report\n\n\
                            Each node reports its last snapshot when it connects to the restored control node, so \
                            the report is incomplete until all nodes have reconnected.")]
    RestoreReport {
        /// Mark the report as read, which clears the problem in postroad status
        #[arg(long)]
        accept: bool,
    },
    /// Point this host's node at a control node that was restored or has a new address
    #[command(after_help = "Example: postroad control connect ams-1.example.com:9443\n\n\
                            Nodes find a restored control node automatically, either at the address of a lost \
                            control node or through a relay. Use this command on a node where neither works.\n\n\
                            If the cluster lost quorum because the addresses of its control nodes changed, run this \
                            command on each control node, once for every new address.")]
    Connect {
        /// The control node's address
        #[arg(value_name = "HOST:PORT", value_parser = own_peer)]
        address: String,
    },
    /// Transfer leadership to another control node
    #[command(after_help = "Example: postroad control step-down")]
    StepDown,
    /// Create a cluster, reaching the authority over standard input and output (used by postroad setup)
    #[command(
        hide = true,
        after_help = "Example: postroad control found harbour --name ams-1 --advertise \
                                         ams-1.example.com:9443 --fingerprint 5f0c2a"
    )]
    Found(init::remote::HostExchange),
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the control plane rejects the request, for example to keep its quorum.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::List => list(context),
            Verb::Found(found) => found.run(context),
            Verb::Promote { name, authority, passphrase_file } => {
                promote(context, name, authority, passphrase_file.as_deref())
            }
            Verb::Demote { name } => {
                let mut output = context.send(endpoint::VOTER_REMOVE.request(segment(name)?))?;
                output.human = format!(
                    "{name} no longer votes, but still receives the log\n\
                     To undo, on {name}: postroad control promote {name} --authority FILE"
                );
                Ok(output)
            }
            Verb::Remove { name, yes } => {
                Removal::new("control", name).confirm(
                    context,
                    *yes,
                    &format!("{name} will be permanently removed from the cluster, including its vote and its relay"),
                )?;
                let mut output = context.send(endpoint::CONTROL_REMOVE.request(segment(name)?))?;
                output.human = format!("removed {name}. {REJOIN_ADVICE}");
                Ok(output)
            }
            Verb::Recover { lost, yes } => recover(context, lost, *yes),
            Verb::RestoreReport { accept } => restore::report(context, *accept),
            Verb::Connect { address } => {
                let mut output =
                    context.send(endpoint::CONTROL_CONNECT.with(&ConnectControl { address: address.clone() }))?;
                output.human = format!("found a control node at {address}; this node is connecting to it");
                Ok(output)
            }
            Verb::StepDown => {
                let (types::SteppedDown { before, leader }, mut output) =
                    context.call(endpoint::CONTROL_STEP_DOWN.request())?;
                let none = || "none".to_owned();
                output.human =
                    format!("{} is now the leader (was {})", leader.unwrap_or_else(none), before.unwrap_or_else(none));
                Ok(output)
            }
        }
    }
}

fn recover(context: &Context, lost: &[String], yes: bool) -> Result<Output, Failure> {
    confirm(
        yes,
        &format!(
            "changes that only {} had will be lost, and those nodes can never rejoin the cluster",
            lost.join(", ")
        ),
    )?;
    let config = context.load_config()?.config;
    let owner = postroad_host::system::owner::act_as(&config.node.data)?;
    let lost = lost.iter().cloned().collect();
    let recovered = context.block_on(async {
        let OpenedNode { ports, settings, databases } = boot::open(&config, &Handle::current())?;
        let recovered = recovery::go_on_alone(&ports, &settings, &databases, &lost).await;
        recovered.map_err(|error| boot::setup_failure(&error))
    })?;
    drop(owner);
    let advice = Advice::new(context.global.config.as_ref(), context.global.data.as_ref(), &config);
    let start = advice.start_steps();
    let postroad = advice.postroad();
    let mut human = format!("this node is now the only control node of {}\n\nNext:\n{start}", recovered.cluster);
    for (name, member) in &recovered.lost {
        if let Some(reason) = &member.kept_since {
            let again = format!(
                "{postroad} node re-enroll {name}\n\
                 \x20     replaces the host of this node, which stays in the cluster because {reason}"
            );
            human.extend(["\n  ", &again]);
        }
    }
    human.extend(["\n", &advice.more_controls()]);
    human.push_str(
        "\n\nAll unused tokens were revoked. If a lost host was stolen, rotate every secret and replace each \
         certificate: postroad certificate renew NAME",
    );
    let lost: Vec<&str> = recovered.lost.iter().map(|(name, _)| name.as_str()).collect();
    Ok(Output::new(json!({ "cluster": recovered.cluster, "lost": lost }), human))
}

/// Makes the control node behind `client` a voter that can sign. Steps that are already done are skipped.
pub(super) fn promote_with(client: &Client, name: &str, authority: &Authority) -> Result<Output, Failure> {
    promote_by(client, name, |keys| certify(authority, keys))
}

pub(super) fn certify(authority: &Authority, keys: &ControlKeys) -> Result<IssuerRecord, Failure> {
    authority.certify(keys, now(), &SystemEntropy).map_err(|error| Failure::refused(error.code(), error.to_string()))
}

/// Promotes this node. The CLI decrypts the authority, and only if the node's keys are not certified yet. The node
/// never sees the authority.
fn promote(context: &Context, name: &str, authority: &Path, passphrase_file: Option<&Path>) -> Result<Output, Failure> {
    promote_by(&context.client()?, name, |keys| {
        certify(&passphrase::open_authority_file(authority, passphrase_file)?, keys)
    })
}

fn promote_by(
    client: &Client,
    name: &str,
    sign: impl FnOnce(&ControlKeys) -> Result<IssuerRecord, Failure>,
) -> Result<Output, Failure> {
    let ask = |certificate: Option<IssuerRecord>| {
        let request = types::Promote { name: name.to_owned(), certificate };
        let output = client.send(endpoint::CONTROL_PROMOTE.with(&request))?;
        Ok::<_, Failure>((read::<Promoted>(&output)?, output))
    };
    let (mut promoted, mut output) = ask(None)?;
    if let Some(keys) = promoted.to_certify {
        (promoted, output) = ask(Some(sign(&keys)?))?;
    }
    let Promoted { node, certified, voted, .. } = promoted;
    output.human = match (certified, voted) {
        (false, false) => format!("{node} is already certified and already votes"),
        (true, false) => format!("{node} is now certified, so it can issue certificates and sign policies"),
        (false, true) => format!("{node} is now a voter\nTo undo: postroad control demote {node}"),
        // Over SSH, the authority file is on the operator's machine, so it does not need to be removed.
        (true, true) if client.target().is_some() => {
            format!("{node} is now a certified voter\nTo undo: postroad control demote {node}")
        }
        (true, true) => {
            format!(
                "{node} is now a certified voter\n\
                 To undo: postroad control demote {node}\n\
                 Now remove the authority file from this host"
            )
        }
    };
    Ok(output)
}

fn role(member: &Member, view: &ControlView) -> &'static str {
    match (view.leader == Some(member.id), member.votes, member.learns) {
        (true, ..) => "leads",
        (_, true, _) => "votes",
        (_, _, true) => "learns",
        _ => "has not received the log yet",
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (view, mut output) = context.call(endpoint::CONTROL_LIST.request())?;
    let mut table = Table::new(["control node", "role", "signs", "address", "answered", ">behind"]);
    for member in &view.members {
        let last_contact = match (member.live, member.silent_ms) {
            (Some(true), None) if view.leader == Some(member.id) => "leads".to_owned(),
            (_, Some(ms)) => format!("{ms} ms ago"),
            (Some(false), None) => "never".to_owned(),
            _ => "-".to_owned(),
        };
        table.row([
            member.name.clone(),
            role(member, &view).to_owned(),
            if member.certified { "yes" } else { "no" }.to_owned(),
            member.address.clone().unwrap_or_default(),
            last_contact,
            member.lag_entries.map_or_else(|| "-".to_owned(), format::count),
        ]);
    }
    let cause = view.cause.as_ref().map_or_else(String::new, |cause| format!(", because {cause}"));
    let leaderless = if view.leader.is_none() {
        "There is no leader, so the state of the control nodes is unknown. Start any that are down. To find them, \
         run this on each: postroad status\n"
    } else {
        ""
    };
    output.human = format!(
        "{}{leaderless}term {} for {}{cause}; log {}, committed {}",
        table.render_whole(context.style),
        view.term,
        format::duration(now().since(view.leads_since)),
        format::count(view.log),
        format::count(view.committed)
    );
    Ok(output)
}
