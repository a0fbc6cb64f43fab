//! Manages the binary installed on a host, which systemd uses to start keepers and SSH uses to run commands.
//!
//! Root runs this binary, but the releases that updates download are writable by the node's user. The binary is
//! therefore never copied from those releases. It is only replaced with one that the operator sends over SSH. The
//! previous binary is kept for rollback.

use postroad_api::{endpoint, status::update::RunStatus};
use postroad_client::ssh::Target;
use postroad_cluster::{archive::ReleaseVersion, printable::some, update::record::RunState};
use postroad_host::output::{errors::Failure, format::plural};

use super::{
    fitness::{self, unsuitable_host},
    inputs::{DesiredCluster, InspectedHost},
    program::Program,
    shell::{self, map_parallel, print_progress},
};
use crate::cli::{Context, confirm, passphrase};

/// Returns the release of the host's installed binary.
pub(super) fn host_release(host: &InspectedHost) -> String {
    host.facts.text("host-release")
}

/// Returns the release of the host's node. It is empty if systemd is not running the node, or during a reload.
pub(super) fn node_release(host: &InspectedHost) -> String {
    if host.facts.has("active") { host.facts.text("node-release") } else { String::new() }
}

/// Installs a binary or package on a host. `bytes` holds the contents of all binaries.
pub(super) fn install(target: &Target, program: &Program, bytes: &[u8]) -> Result<(), Failure> {
    let verb = if program.is_debian_package { "package" } else { "program" };
    let sent = &bytes[program.sent.clone()];
    shell::run(target, "install the binary", &[verb, &sent.len().to_string()], sent).map(drop)
}

/// Inspects the hosts of a context, and returns those that could be inspected.
pub(super) fn inspect_hosts(targets: &[Target], programs: &Program) -> Vec<InspectedHost> {
    print_progress(&format!("inspecting {}", plural(targets.len() as u64, "host")));
    if passphrase::is_interactive() {
        for target in targets {
            // Log in to one host at a time, so that the prompts are not interleaved. A failed login fails again below.
            let _ = shell::log_in(target);
        }
    }
    let mut inspected = Vec::new();
    for inspection in map_parallel(targets, |target| shell::inspect(target, programs, false)) {
        match inspection {
            Ok(host) => inspected.push(host),
            Err(failure) => print_progress(&format!("skipping a host: {}", failure.message)),
        }
    }
    inspected
}

/// The hosts whose installed binary will be replaced.
#[derive(Default)]
pub(super) struct Replacements<'a> {
    hosts: Vec<(&'a InspectedHost, &'a Program)>,
    /// Notes about the hosts for which the command has no suitable binary, and how to fix that.
    pub(super) notes: Vec<String>,
}

impl<'a> Replacements<'a> {
    /// Plans to install this release on the host, unless the host already has it or a later release.
    pub(super) fn add(&mut self, host: &'a InspectedHost, release: &str, programs: &'a Program) {
        let own = host_release(host);
        let Some(desired) = ReleaseVersion::parse(release) else { return };
        if own == release || ReleaseVersion::parse(&own).is_none_or(|own| own > desired) {
            return;
        }
        // Replace a packaged binary only with a package, and any other binary only with a plain binary.
        let path = host.facts.text("program");
        let fits = |program: &&Program| {
            program.is_release(release) && path == program.path() && fitness::check_program(host, program).is_ok()
        };
        if let Some(program) = programs.all().find(fits) {
            self.hosts.push((host, program));
            return;
        }
        let kind = if path.starts_with("/usr/bin/") { "Debian package" } else { "tarball" };
        self.notes.push(format!(
            "{}: {path} stays at {own}. To replace it, pass the {kind} of {release} for {} with --package",
            host.target,
            host.facts.text("machine")
        ));
    }

    /// Describes the replacements as a line of the plan. Returns `None` if no host changes.
    pub(super) fn describe(&self) -> Option<String> {
        let (_, program) = self.hosts.first()?;
        let release = program.version.as_deref()?;
        let targets = some(self.hosts.iter().map(|(host, _)| host.target.as_str()));
        Some(format!(
            "replace the installed binary with {release} on {targets}, and keep the old binary for a rollback"
        ))
    }

    pub(super) fn execute(&self, bytes: &[u8]) -> Result<(), Failure> {
        let replace = |(host, program): &(&InspectedHost, &Program)| {
            let target = &host.target;
            print_progress(&format!("{target}: replacing the installed binary"));
            let release = program.version.as_deref().unwrap_or_default();
            shell::run(target, "save the old binary", &["keep", program.path(), release], &[])?;
            install(target, program, bytes)
        };
        if self.hosts.iter().any(|(_, program)| program.is_debian_package) {
            // Installing a package reloads the node, so go one host at a time to keep quorum.
            return self.hosts.iter().try_for_each(replace);
        }
        map_parallel(&self.hosts, replace).into_iter().collect()
    }
}

/// Used by `setup`: brings the hosts' binaries up to the release that an update installed on their nodes. Returns
/// whether any host changed.
pub(super) fn update_binaries(
    desired: &DesiredCluster,
    bytes: &[u8],
    inspected: &[InspectedHost],
    yes: bool,
) -> Result<bool, Failure> {
    let members: Vec<&InspectedHost> =
        inspected.iter().filter(|host| host.membership_in(&desired.cluster).is_some()).collect();
    let mut replacements = Replacements::default();
    for host in &members {
        replacements.add(host, &node_release(host), &desired.program);
    }
    for note in &replacements.notes {
        print_progress(note);
    }
    let Some(line) = replacements.describe() else {
        check_connects(members)?;
        return Ok(false);
    };
    print_progress(&format!("\nAn earlier update is incomplete. The first step is to {line}.\n"));
    confirm(yes, "these hosts will get the release that their nodes are running")?;
    replacements.execute(bytes)?;
    Ok(true)
}

/// Fails if all hosts have binaries older than 0.3.0, which support neither `connect` nor `service inspect`.
pub(super) fn check_connects<'a>(hosts: impl IntoIterator<Item = &'a InspectedHost>) -> Result<(), Failure> {
    let running: Vec<&InspectedHost> = hosts.into_iter().filter(|host| host.facts.has("active")).collect();
    let Some(host) = running.first() else { return Ok(()) };
    if running.iter().any(|host| !host.facts.has("status")) {
        return Ok(());
    }
    let own = host_release(host);
    let runs = node_release(host);
    let hint = if runs.is_empty() || runs == own {
        "Upgrade manually this time. On each host, one control node at a time, replace the old binary with this one \
         and run: postroad node reload"
            .to_owned()
    } else {
        format!(
            "Its node runs {runs}. Install that release on the hosts first: postroad setup CLUSTER TARGET --package \
             FILE"
        )
    };
    Err(unsuitable_host(host, &format!("has release {own} installed, which does not support commands over SSH"), &hint))
}

/// Whether the cluster would currently agree to start or resume a restore.
fn can_roll_back(run: &RunStatus) -> bool {
    let is_restore_unfinished = run.is_restore && run.state != RunState::Finished;
    !run.is_active() && (run.can_restore || is_restore_unfinished)
}

/// Runs before `update restore`, and reverts the context's hosts to the binaries that they had before the latest
/// update. A node that ran its host's binary before the update cannot be rolled back until this is done.
pub(in crate::cli) fn restore_binaries(context: &Context) -> Result<(), Failure> {
    let Some(hosts) = context.route()?.hosts() else { return Ok(()) };
    let (status, _) = context.call(endpoint::UPDATE_PAGE.request())?;
    let Some(run) = status.run.filter(can_roll_back) else { return Ok(()) };
    // One host at a time, because its node may be reloaded.
    for host in inspect_hosts(&hosts.targets(), &Program::default()) {
        let Ok(Some(member)) = host.facts.membership() else { continue };
        let is_in_run = run.nodes.iter().any(|node| node.name == member.name);
        if is_in_run && host.facts.all("kept").any(|release| release == run.version) {
            print_progress(&format!("{}: restoring the previous binary", host.target));
            let step = ["put-back", &host.facts.text("program"), &run.version];
            shell::run(&host.target, "restore the previous binary", &step, &[])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::setup::facts::Facts;

    #[test]
    fn host_binary_is_replaced_only_with_release_of_its_node() {
        let programs = Program { version: Some("0.4.0+b".to_owned()), ..Program::default() };
        // Each case has the directory and release of the host's binary, and the node's release. The expected result is
        // whether the binary is replaced, and whether there is a note.
        for (directory, own, runs, expected) in [
            ("/usr/local/bin", "0.2.0", "0.4.0+b", (true, false)),
            ("/usr/local/bin", "0.4.0+a", "0.4.0+b", (true, false)),
            ("/usr/local/bin", "0.4.0+b", "0.4.0+b", (false, false)),
            ("/usr/local/bin", "0.5.0", "0.4.0+b", (false, false)),
            ("/usr/local/bin", "0.3.0", "", (false, false)),
            ("/usr/local/bin", "0.2.0", "0.3.0", (false, true)),
            ("/usr/bin", "0.3.0", "0.4.0+b", (false, true)),
        ] {
            let facts = format!(";active;program {directory}/postroad;host-release {own};node-release {runs}");
            let facts = Facts::parse(&facts.replace(';', "\n@postroad "));
            let host =
                InspectedHost { target: "root@a".parse().unwrap(), dialled: "a".to_owned(), is_named: true, facts };
            let mut replacements = Replacements::default();
            replacements.add(&host, &node_release(&host), &programs);
            let found = (replacements.describe().is_some(), !replacements.notes.is_empty());
            assert_eq!(found, expected, "{directory} {own} {runs}");
        }
    }
}
