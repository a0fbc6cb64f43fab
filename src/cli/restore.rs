//! `postroad restore`: restores the cluster state from a backup after all control nodes are lost. This host becomes the
//! only control node.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_actors::recovery::backup::{self, Backup};
use postroad_api::{
    endpoint,
    types::recovery::{BackupDocument, RestoreReport},
};
use postroad_cluster::{
    command::evidence::{AddedLinkEnd, Finding},
    id::Name,
    state::ClusterState,
};
use postroad_host::{
    output::{
        errors::Failure,
        format::{self, now, plural},
        result::Output,
        shell::{quoted, quoted_path},
    },
    system::{entropy::SystemEntropy, owner},
};
use postroad_trust::{Authority, Fingerprint};
use serde_json::json;
use tokio::runtime::Handle;

use super::{Context, backup::file, confirm, host_port, init, name_or_host, passphrase, service::advice::Advice};
use crate::boot;

/// Restore the cluster state from a backup file after all control nodes are lost
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad restore harbour.backup --authority harbour.authority --name ams-1 \
                        --advertise ams-1.example.com:9443\n\n\
                        Run this command on a host with an empty data directory, and then start its node. The other \
                        nodes reconnect without joining again. The lost control nodes can never rejoin. If any \
                        control node survived, use postroad control recover instead, which loses fewer changes.\n\n\
                        This command does not restore workload data. To return a workload's data to a restore \
                        point, use postroad workload restore. For a guided recovery from lost hosts over SSH, \
                        including their workloads, use postroad recover.")]
pub struct Command {
    /// The file that postroad backup wrote, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The encrypted authority file (the cluster's root CA) that init wrote
    #[arg(long, value_name = "FILE", required_unless_present_any = ["check", "new_authority"])]
    authority: Option<PathBuf>,
    /// Replace a lost or stolen authority and write the new one to this file. All other hosts must then be re-enrolled
    #[arg(long, value_name = "FILE", conflicts_with_all = ["authority", "check"])]
    new_authority: Option<PathBuf>,
    /// This node's name. Use a lost control node's name to take over its links and workloads [default: node.name in the
    /// configuration, otherwise the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<Name>,
    /// The address at which other nodes reach this node [default: relay.advertised in the configuration]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    advertise: Option<String>,
    /// Read the backup's passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE", conflicts_with = "identity")]
    passphrase_file: Option<PathBuf>,
    /// The age private key file, for a backup that was created with --recipient
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Read the authority's passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE")]
    authority_passphrase_file: Option<PathBuf>,
    /// Only check that the backup can be decrypted, and that it matches the authority if one is given
    #[arg(long)]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Command {
    /// Restores the cluster. Both files are decrypted and validated before the data directory is touched.
    ///
    /// # Errors
    /// Fails if a file cannot be decrypted, the data directory already belongs to a node, or a control node from the
    /// backup is still reachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (document, mut backup) = file::open(&self.file, self.passphrase_file.as_deref(), self.identity.as_deref())?;
        let open = |path: &PathBuf| passphrase::open_authority_file(path, self.authority_passphrase_file.as_deref());
        let authority = self.authority.as_ref().map(open).transpose()?;
        if let Some(authority) = &authority {
            backup.check_authority(authority)?;
        }
        let contents = describe(&document, &backup);
        if self.check {
            return Ok(append_check_result(contents, &backup, authority.is_some()));
        }
        let config = context.load_config()?.config;
        let name = name_or_host(self.name.as_ref(), &config)?;
        let advertised = self.advertise.clone().or_else(|| config.relay.advertised.clone()).ok_or_else(|| {
            Failure::usage("this host needs an advertised address, because it will become a control node")
                .hint("Add --advertise HOST:9443")
        })?;
        boot::check_advertised(&config, &advertised)?;
        confirm(self.yes, &self.consequences(&document, &backup))?;
        let advice = Advice::new(context.global.config.as_ref(), context.global.data.as_ref(), &config);
        let restore = |backup: Backup, authority: &Authority| {
            let _owner = owner::act_as(&config.node.data)?;
            context.block_on(async {
                let mut opened = boot::open(&config, &Handle::current())?;
                opened.settings.advertised = Some(advertised);
                let ports = &opened.ports;
                let settings = &opened.settings;
                let databases = &opened.databases;
                let restored = backup::restore(ports, settings, databases, (backup, authority), name.clone()).await;
                restored.map_err(|error| boot::setup_failure(&error))
            })
        };
        let (state, next) = match (authority, &self.new_authority) {
            (Some(authority), _) => {
                let state = restore(backup, &authority)?;
                let next = reconnect_steps(&state, &advice);
                (state, next)
            }
            (None, Some(path)) => {
                let authority = self.create_authority(path, &document.cluster)?;
                backup.replace_authority(&authority, &SystemEntropy);
                // If the restore fails, remove the new authority file. No cluster uses it, and it would make a retry
                // fail.
                let restored = restore(backup, &authority).inspect_err(|_| drop(fs::remove_file(path)));
                let state = restored.map_err(explain_old_stores)?;
                let next = migration_steps(&state, path, &advice);
                (state, next)
            }
            (None, None) => return Err(Failure::usage("a restore needs --authority or --new-authority")),
        };
        let mut output = contents;
        let start = advice.start_steps();
        let _ = write!(
            output.human,
            "\nrestored the cluster; {name} is now its only control node\n\nNext:\n{start}\n{next}"
        );
        output.data["node"] = json!(name);
        output.data["fingerprint"] = json!(state.authorities.first().map(|der| Fingerprint::of(der).to_string()));
        Ok(output)
    }

    fn consequences(&self, document: &BackupDocument, backup: &Backup) -> String {
        let lost = backup.state.issuers.keys().filter_map(|node| Some(backup.state.nodes.get(node)?.name.as_str()));
        let lost = lost.collect::<Vec<_>>().join(", ");
        let age = format::relative_time(document.time, now());
        let hosts = if self.new_authority.is_some() { "; every other host must be re-enrolled" } else { "" };
        format!("the cluster will revert to its state from {age}, and {lost} can never rejoin{hosts}")
    }

    /// Creates a new authority, and saves it before any cluster depends on it.
    fn create_authority(&self, path: &Path, cluster: &Name) -> Result<Authority, Failure> {
        let prompt = "New authority passphrase: ";
        let passphrase = passphrase::choose_for(prompt, self.authority_passphrase_file.as_deref())?;
        let authority = Authority::create(cluster, &SystemEntropy, now())
            .map_err(|error| Failure::failed(error.code(), error.to_string()))?;
        let mut file = init::create(path, "--new-authority")?;
        init::write(&mut file, &authority.seal(&passphrase, init::ROUNDS, &SystemEntropy), path).map_err(|error| {
            let _ = fs::remove_file(path);
            let message = format!("could not write the authority to {}: {error}", quoted_path(path));
            Failure::failed("AUTHORITY_UNWRITTEN", message)
        })?;
        Ok(authority)
    }
}

fn describe(document: &BackupDocument, backup: &Backup) -> Output {
    let state = &backup.state;
    let [nodes, links, workloads, secrets] =
        [state.nodes.len(), state.links.len(), state.workloads.workloads.len(), state.workloads.secrets.0.len()]
            .map(|count| count as u64);
    let human = format!(
        "the backup of {} was taken {} on {}, and contains {}, {}, {} and {}",
        document.cluster,
        format::relative_time(document.time, now()),
        document.node,
        plural(nodes, "node"),
        plural(links, "link"),
        plural(workloads, "workload"),
        plural(secrets, "secret"),
    );
    let data = json!({
        "cluster": document.cluster,
        "time": document.time,
        "release": document.release,
        "nodes": nodes,
        "links": links,
        "workloads": workloads,
        "secrets": secrets,
    });
    Output::new(data, human)
}

/// Appends the result of `--check`, and the control nodes that a restore can replace.
fn append_check_result(mut output: Output, backup: &Backup, has_authority: bool) -> Output {
    let controls = backup.state.issuers.keys().filter_map(|node| backup.state.nodes.get(node));
    let controls = controls
        .map(|control| format!("{} at {}", control.name, control.advertised.as_deref().unwrap_or("no address")));
    let authority =
        if has_authority { "the authority matches it" } else { "the authority was not checked (use --authority FILE)" };
    let _ = write!(
        output.human,
        "\ncontrol nodes: {}\nThe file is intact, and {authority}.",
        controls.collect::<Vec<_>>().join(", ")
    );
    output
}

fn reconnect_steps(state: &ClusterState, advice: &Advice) -> String {
    let postroad = advice.postroad();
    let more_controls = advice.more_controls();
    let address = quoted(state.controls().into_values().next().unwrap_or_default());
    let without_relay = if state.relays().values().all(|relay| relay.local) {
        "No relay is left to tell the nodes about a new address. Unless a lost control node had the same address"
    } else {
        "The relays tell the nodes about the new address. If no relay is left"
    };
    format!(
        "  {postroad} control restore-report\n\
         \x20     shows what changed after the backup, once the other nodes have connected\n\
         {more_controls}\n\n\
         Remove the authority file from this host.\n\n\
         {without_relay}, run this on each node: postroad control connect {address}"
    )
}

/// The usual advice is to move the whole data directory away, which would separate the workloads from their data.
fn explain_old_stores(failure: Failure) -> Failure {
    if failure.code != "ALREADY_JOINED" {
        return failure;
    }
    failure.hint("Move the *.redb files out of the data directory, keep everything else in place, and try again")
}

fn migration_steps(state: &ClusterState, authority: &Path, advice: &Advice) -> String {
    let postroad = advice.postroad();
    let others = plural(state.nodes.len().saturating_sub(1) as u64, "other host");
    format!(
        "  {postroad} node re-enroll NAME\n      \
         for each of the {others}: stop its node, move the *.redb files out of its data directory, and run the printed \
         command there. Keep the rest of that directory, because the workloads need it\n\n\
         The new authority is in {}. Move it to a safe place off this host. On each machine that has a context for \
         this cluster, switch to the new file:\n  \
         postroad context add CONTEXT TARGET --authority FILE",
        quoted_path(authority)
    )
}

/// Implements `postroad control restore-report`.
pub(super) fn report(context: &Context, accept: bool) -> Result<Output, Failure> {
    let endpoint = if accept { endpoint::RESTORE_ACCEPT } else { endpoint::RESTORE_REPORT };
    let (report, output) = context.call(endpoint.request())?;
    Ok(Output { human: describe_report(&report), ..output })
}

fn describe_report(report: &RestoreReport) -> String {
    let mut text = format!(
        "restored {} from a backup that was {} old; {} had newer state\n",
        format::relative_time(report.at, now()),
        format::duration(report.at.since(report.backup_time)),
        plural(report.compared.len() as u64, "node"),
    );
    let undone = if report.is_accepted {
        "reverted by the restore"
    } else {
        "reverted by the restore (redo any that you still need)"
    };
    for (is_kept, fate) in [(false, undone), (true, "kept")] {
        let lines = finding_lines(report.findings.iter().filter(|finding| finding.is_kept == is_kept));
        if !lines.is_empty() {
            let _ = writeln!(text, "\nChanged after the backup, and {fate}:\n  {}", lines.join("\n  "));
        }
    }
    if report.is_incomplete {
        text.push_str("\nThis report is truncated, because there were too many changes.\n");
    }
    let current = report.not_compared.iter().filter(|name| !report.not_connected.contains(name)).cloned().collect();
    let returning = if report.is_accepted {
        "Nodes from before the restore"
    } else {
        "Nodes from before the restore, which receive no new secrets until you accept this report"
    };
    for (what, names) in [
        ("Not connected yet, so they may report more changes", &report.not_connected),
        ("Connected, with nothing newer than the backup", &current),
        (returning, &report.returning),
    ] {
        if !names.is_empty() {
            let _ = writeln!(text, "\n{what}: {}", names.join(", "));
        }
    }
    if !report.is_accepted && !report.returning.is_empty() {
        text.push_str(
            "If you removed any of them after the backup, remove it again: postroad node remove NAME --force\n",
        );
    }
    for name in &report.to_reenroll {
        let _ = writeln!(
            text,
            "\nThe links and workloads of {name} are waiting for a new host: postroad node re-enroll {name}"
        );
    }
    text.push_str("\nChanges to tokens, settings and unused secrets cannot be detected. Check those manually.");
    if report.is_accepted {
        text.push_str("\nThis report has been accepted.");
    } else {
        text.push_str("\nWhen you are done: postroad control restore-report --accept");
    }
    text
}

/// Formats one line per finding. Each end of a new link is a separate finding with a single flag. The findings are
/// sorted, so the ends of a link are adjacent and can be merged into one command.
fn finding_lines<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    // The link that the last line adds.
    let mut last_link = None;
    for finding in findings {
        let Finding { subject, what, .. } = finding;
        let Some(AddedLinkEnd { link, flag }) = finding.added_link_end() else {
            lines.push(format!("{subject} {what}"));
            last_link = None;
            continue;
        };
        // Findings quote URLs but not other addresses, so normalize the quoting.
        let words = shlex::split(flag).unwrap_or_else(|| vec![flag.to_owned()]);
        let flag = words.iter().map(quoted).collect::<Vec<_>>().join(" ");
        if last_link == Some(link)
            && let Some(line) = lines.last_mut()
        {
            let _ = write!(line, " {flag}");
        } else {
            lines.push(format!("{subject} was added: postroad link add {link} {flag}"));
        }
        last_link = Some(link);
    }
    lines
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;

    use super::*;

    #[test]
    fn the_command_for_a_new_link_quotes_each_address_once() {
        let findings = ["was added: --from web='https://a https://b'", "was added: --to db=[::1]:2"]
            .map(|what| Finding { is_kept: false, subject: "link late".into(), what: what.into() });
        assert_eq!(
            finding_lines(findings.iter()),
            ["link late was added: postroad link add late --from 'web=https://a https://b' --to 'db=[::1]:2'"]
        );
    }

    #[test]
    fn report_shows_one_command_per_new_link_and_acceptance_state() {
        let findings = [
            ("link late", "was added: --from web=127.0.0.1:1"),
            ("link late", "was added: --to db=db:2"),
            ("link later", "was added: --to db=db:3"),
            ("secret key", "got a new value"),
        ];
        let finding =
            |(subject, what): (&str, &str)| Finding { is_kept: false, subject: subject.into(), what: what.into() };
        let mut report = RestoreReport {
            at: WallTime(0),
            backup_time: WallTime(0),
            findings: findings.map(finding).into(),
            is_incomplete: false,
            is_accepted: false,
            compared: Vec::new(),
            not_compared: Vec::new(),
            not_connected: Vec::new(),
            returning: Vec::new(),
            to_reenroll: Vec::new(),
        };
        let expected = "still need):\n  \
                        link late was added: postroad link add late --from web=127.0.0.1:1 --to db=db:2\n  \
                        link later was added: postroad link add later --to db=db:3\n  secret key got a new value\n";
        assert!(describe_report(&report).contains(expected), "{}", describe_report(&report));
        report.is_accepted = true;
        let text = describe_report(&report);
        assert!(text.ends_with("This report has been accepted.") && !text.contains("redo"), "{text}");
    }
}
