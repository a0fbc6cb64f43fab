//! `postroad upgrade`: installs this machine's release on the cluster over SSH, without the operator's signing key.
//!
//! Nodes install only signed releases. The command therefore signs the release with a temporary key, uses root access
//! to make each node trust that key until its next reload, and starts an ordinary update. When the update has finished,
//! it replaces the binaries installed on the hosts.

mod members;
mod quorum;

use std::{borrow::Cow, env::consts::ARCH, path::PathBuf, thread};

use clap::Args;
use postroad_admin::console::prose::wrap;
use postroad_api::{
    endpoint,
    status::update::{RunStatus, UpdateStatus},
};
use postroad_cluster::{
    archive::{Description, ReleaseVersion},
    id::{Name, Role},
    limits::REPORT_INTERVAL,
    printable::some,
    refusal::{Refusal, code},
    update::record::Phase,
};
use postroad_core::level::Level;
use postroad_host::{
    input,
    output::{
        errors::Failure,
        result::{Output, Style},
        table::Table,
    },
};
use postroad_services::release::archive;
use serde_json::json;

use self::members::{Member, Members};
use super::{
    configuration::Edit,
    host_program::{self, Replacements, host_release, node_release},
    needrestart,
    program::{self, Program, unusable},
    refresh_context,
    shell::{self, RESUME_HINT, print_progress},
    steps::{self, retry},
};
use crate::{
    cli::{
        Context, confirm,
        contexts::refresh::Scope,
        read,
        update::own_release::{self, OwnRelease},
    },
    version::version,
};

/// Upgrade the cluster to this machine's release over SSH, without a signing key
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad upgrade\n\n\
                        The command inspects the context's hosts, shows a plan, and asks for confirmation. It then \
                        updates the nodes one after another without dropping connections, and finally replaces the \
                        binary installed on each host. If it is interrupted, run it again.\n\n\
                        To roll back, run: postroad update restore\n\n\
                        To enable the new features, run: postroad update confirm\n\n\
                        If you have no SSH access to the hosts, install a signed release with postroad update start.")]
pub struct Command {
    /// Install this Debian package, tarball or binary, or choose one from a directory. Repeat for each CPU architecture
    /// [default: this binary]
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Leave this node and its host unchanged. Can be repeated
    #[arg(long, value_name = "NODE")]
    skip: Vec<Name>,
    /// Apply the plan without asking any questions
    #[arg(long)]
    yes: bool,
}

/// What remains to be done for the cluster's update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Update {
    Start,
    /// An earlier run started the update.
    Resume,
    Nothing,
}

impl Command {
    /// Upgrades the nodes and their hosts, or those that an earlier run did not upgrade.
    ///
    /// # Errors
    /// Fails if a node has no reachable and suitable host, the plan is not confirmed, or the update fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if let Some(saved) = context.saved()? {
            refresh_context(&saved, Scope::SavedHosts);
        }
        let context = &context.with_route_options(context.route_options.clone());
        let Some(hosts) = context.route()?.hosts() else {
            return Err(Failure::usage("upgrade needs a context, because it connects to the hosts over SSH")
                .hint("Select one with --context, or add one: postroad context add NAME TARGET"));
        };
        let (programs, bytes) = Program::read_all(&self.package)?;
        let release = programs.version.as_deref().ok_or_else(|| unusable(&programs.title, "its release is unknown"))?;
        let inspected = host_program::inspect_hosts(&hosts.targets(), &programs);
        host_program::check_connects(&inspected)?;
        let (status, _) = context.call(endpoint::UPDATE_PAGE.request())?;
        // Retry, because an update in progress may be replacing the leader right now.
        let roster = retry(|| steps::roster(&hosts.client))?;
        quorum::check(&hosts.client, &roster, &inspected, &self.skip, release)?;
        let members = Members::find(&roster, &inspected, &self.skip, &programs, release)?;
        let update = choose_update(status.run.as_ref(), &members, release)?;
        let planned = replacements(&members, &[], &programs, release);
        let changes = update != Update::Nothing || planned.describe().is_some() || !unexempted(&members).is_empty();
        if changes {
            print_progress(&describe(&members, update, &planned, status.run.as_ref(), release, context.style));
            confirm(self.yes, "the changes in this plan will be applied to the hosts")?;
        }

        for member in unexempted(&members) {
            needrestart::add_exemption(member.host)?;
        }
        let followed = match update {
            Update::Start => Some(start(context, &members, &programs, &bytes)?),
            Update::Resume => Some(own_release::resume(context)?),
            Update::Nothing => None,
        };
        let mut left: Vec<&str> = members.outdated().map(|member| member.name).collect();
        if let Some(output) = &followed {
            let ended: UpdateStatus = read(output)?;
            for node in ended.run.iter().flat_map(|run| &run.nodes).filter(|node| node.phase == Phase::Done) {
                left.retain(|name| *name != node.name.as_str());
            }
        }
        let replaced = replacements(&members, &left, &programs, release);
        replaced.execute(&bytes)?;
        if !left.is_empty() {
            let hint = format!("{RESUME_HINT}. For details: postroad update status");
            return Err(Failure::failed("UPDATE_FAILED", format!("the update skipped {}", some(&left))).hint(hint));
        }

        let nodes: Vec<&str> = members.all.iter().map(|member| member.name).collect();
        let outcome = if changes { "Upgraded to" } else { "No changes were needed for" };
        let mut human = format!("{outcome} {release}: {}", some(&nodes));
        let mut warnings = Vec::new();
        if let Some(output) = followed {
            human = format!("{human}\n{}", output.human);
            warnings = output.warnings;
        }
        let data = json!({ "release": release, "changed": changes, "nodes": nodes });
        Ok(Output::new(data, human).warn(warnings).warn(replaced.notes).warn(members.notes.clone()))
    }
}

/// Returns the members whose nodes needrestart would restart.
fn unexempted<'a>(members: &'a Members<'a>) -> Vec<&'a Member<'a>> {
    members.all.iter().filter(|member| needrestart::is_missing(member.host)).collect()
}

fn choose_update(latest: Option<&RunStatus>, members: &Members<'_>, release: &str) -> Result<Update, Failure> {
    let needed = if members.outdated().next().is_some() { Update::Start } else { Update::Nothing };
    let Some(run) = latest else { return Ok(needed) };
    let is_ours = run.version == release && !run.is_restore;
    // If a stopped update still has nodes to replace, start a new update, because they may no longer trust the old key.
    if is_ours && (run.is_active() || run.is_open() && needed == Update::Nothing) {
        return Ok(Update::Resume);
    }
    if run.is_active() {
        let hint = "Wait for it to finish: postroad update status --follow";
        return Err(Refusal::new(code::UPDATE_UNDER_WAY, format!("the {}", run.summary()), hint).into());
    }
    Ok(needed)
}

/// Plans the replacement of the hosts' binaries, except for the nodes that the update has `left` out.
fn replacements<'a>(members: &Members<'a>, left: &[&str], programs: &'a Program, release: &str) -> Replacements<'a> {
    let mut replacements = Replacements::default();
    for member in members.all.iter().filter(|member| !left.contains(&member.name)) {
        replacements.add(member.host, release, programs);
    }
    replacements
}

fn describe(
    members: &Members<'_>,
    update: Update,
    replacements: &Replacements<'_>,
    latest: Option<&RunStatus>,
    release: &str,
    style: Style,
) -> String {
    let mut table = Table::new(["node", "target", "node runs", "host has"]);
    for Member { name, host, .. } in &members.all {
        table.row([(*name).to_owned(), host.target.to_string(), node_release(host), host_release(host)]);
    }
    let mut steps = Vec::new();
    let unexempted: Vec<&str> = unexempted(members).iter().map(|member| member.name).collect();
    if !unexempted.is_empty() {
        steps.push(format!("on {}: {}", some(&unexempted), needrestart::describe()));
    }
    match update {
        Update::Start => {
            let reloaded = some(members.nodes_needing_key().iter().map(|member| member.name));
            steps.push(format!("reload {reloaded} one at a time, to trust a temporary signing key for this upgrade"));
            let outdated = some(members.outdated().map(|member| member.name));
            steps.push(format!(
                "update {outdated}: relays first and control nodes last, with an observation period after the first \
                 node"
            ));
        }
        Update::Resume => steps.push("resume the update that is in progress".to_owned()),
        Update::Nothing => {}
    }
    steps.extend(replacements.describe());
    let mut notes = Vec::new();
    if update != Update::Nothing {
        notes.push("Links stay open and replicas keep running. The ingress closes its WebSockets".to_owned());
    }
    if let Some(run) = latest
        && update == Update::Start
        && run.can_restore
        && run.version != release
    {
        notes.push(format!("After this upgrade, the {} can no longer be undone", run.title()));
    }
    notes.extend(replacements.notes.iter().chain(&members.notes).cloned());
    let mut lines = vec![String::new(), style.heading(format!("Plan for the upgrade to {release}")), String::new()];
    lines.push(table.render_whole(style).trim_end().to_owned());
    for (title, items) in [("Steps:", steps), ("Notes:", notes)] {
        if !items.is_empty() {
            lines.extend([String::new(), style.heading(title)]);
            lines.extend(items.iter().flat_map(|item| wrap("  - ", item)));
        }
    }
    lines.join("\n") + "\n"
}

/// Makes the nodes trust a new key, starts the update, and follows it until it finishes.
fn start(context: &Context, members: &Members<'_>, programs: &Program, bytes: &[u8]) -> Result<Output, Failure> {
    print_progress("packing the release");
    let mut archives = Vec::new();
    for program in programs.all() {
        if members.outdated().any(|member| programs.for_machine(&member.host.facts.text("machine")) == program) {
            archives.push((program.title.as_str(), build_archive(program, bytes)?));
        }
    }
    let release = OwnRelease::sign(&archives)?;
    let trusting = members.nodes_needing_key();
    for member in &trusting {
        print_progress(&format!("{}: adding the temporary signing key", member.name));
        reload_with_key(member, &release.public_key)?;
        retry(|| release.check_accepted(context, member.name)).map_err(|failure| failure.hint(RESUME_HINT))?;
        if member.role != Role::Node {
            // Give lease holders time to reconnect to this voter before the next voter is reloaded.
            thread::sleep(REPORT_INTERVAL);
        }
    }
    let controls = trusting.iter().filter(|member| member.role == Role::Control);
    let through = context.via_hosts(controls.map(|member| member.host.target.clone()).collect());
    print_progress("starting the update. If this command is interrupted, run it again to finish upgrading the hosts");
    release.install(&through)
}

/// Reloads the node with an additional key. Its configuration file is left unchanged, so the next reload drops the key.
fn reload_with_key(member: &Member<'_>, key: &str) -> Result<(), Failure> {
    let target = &member.host.target;
    let what = "add the temporary signing key";
    let configuration = steps::read_configuration(target, what)?;
    let before = configuration.get("update.keys").filter(|keys| !keys.is_empty());
    let value = before.as_ref().map_or_else(|| key.to_owned(), |keys| format!("{keys}, {key}"));
    let text = configuration.with(&[Edit { key: "update.keys", value, before }]);
    let step = ["trust", &member.host.facts.text("program"), &text.len().to_string()];
    shell::run(target, what, &step, text.as_bytes()).map(drop)
}

/// Returns the update archive for a binary. `bytes` holds the contents of all binaries.
fn build_archive(program: &Program, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let title = &program.title;
    if let Some(tarball) = &program.tarball {
        return input::read_bytes(tarball, program::BYTES_MAX).map_err(|error| unusable(title, error));
    }
    // Only a tarball declares its format level. For other files, the level is known only if their minor version matches
    // this binary's.
    let release = program.version.clone().unwrap_or_default();
    let minor = |text: &str| ReleaseVersion::parse(text).map(|parsed| (parsed.major, parsed.minor));
    if minor(&release) != minor(version()) {
        let why =
            format!("this command is from release {}, which does not know the format level of {release}", version());
        return Err(unusable(title, why)
            .hint("Also pass the tarball of that release, or run the upgrade with that release's binary"));
    }
    let mut content = Cow::Borrowed(&bytes[program.sent.clone()]);
    if program.is_debian_package {
        content = Cow::Owned(program::unpack_package(&content).map_err(|why| unusable(title, why))?);
    }
    let (program_sha256, program_bytes) = archive::digest(&*content).map_err(|error| unusable(title, error))?;
    let architecture = match program.machine {
        Some("ppc64le") => "powerpc64",
        Some(machine) => machine,
        None => ARCH,
    };
    let architecture = architecture.to_owned();
    let description =
        Description { version: release, level: Level::NEWEST, architecture, program_bytes, program_sha256 };
    archive::pack(&description, &content).map_err(|error| unusable(title, error))
}
