//! `postroad setup` and `postroad node add`: make hosts nodes from the operator's machine, over ssh.
//!
//! Both look at each host (`look.sh`), make a plan of what is missing, show it, and take its steps (`steps.sh`).

mod configuration;
mod docker;
mod facts;
mod firewall;
mod fitness;
pub(super) mod host_program;
mod inputs;
mod plan;
mod ports;
mod program;
mod questions;
mod records;
#[doc(hidden)]
pub mod recover;
mod restic;
mod shell;
mod show;
mod steps;
#[doc(hidden)]
pub mod uninstall;
#[doc(hidden)]
pub mod upgrade;

use std::path::PathBuf;

use clap::Args;
use postroad_api::endpoint;
use postroad_client::{Client, LastChange, ssh::Target};
use postroad_cluster::id::{Name, Role};
use postroad_host::output::{errors::Failure, format::plural, result::Output};
use serde_json::json;

use self::{
    inputs::{DesiredCluster, InspectedHost, Roster, Site, highest},
    plan::{Host, Step},
    program::Program,
    records::LocalFiles,
    shell::say,
    steps::PlanExecutor,
};
use super::{Context, confirm, contexts::saved::Saved, passphrase};

const NEXT: &str = "You need both to add control nodes and to restore a backup.

Next:
  postroad status
      says whether the cluster is healthy
  postroad workload add shop --compose compose.yaml --service web --port 80 --url https://shop.example.org
      runs a Compose project, with a certificate";

/// Set up a cluster on your servers from this machine, over ssh
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad setup harbour root@ams-1 root@fra-1 root@par-1\n\n\
                        The command looks at each host, shows a plan, and asks. It then installs this program, \
                        writes the configuration and the systemd unit, and starts the nodes. The first three hosts \
                        become control nodes and relays. Later commands on this machine go to the cluster.\n\n\
                        Hosts need systemd, and a login as root or with sudo, whose password is asked for at a \
                        terminal. After an interruption, run the same command again: it does only what is missing.")]
pub struct Command {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    #[command(flatten)]
    hosts: Hosts,
}

#[derive(Debug, Args)]
pub(super) struct Hosts {
    /// A host: user@host, an alias of your ssh configuration, ssh://user@host:port, or localhost
    #[arg(value_name = "TARGET", required = true)]
    targets: Vec<Target>,
    /// Hosts that share power or an uplink; repeat for each site [default: each host is a site of its own]
    #[arg(long = "site", value_name = "NAME=HOST,HOST", value_parser = inputs::site)]
    sites: Vec<Site>,
    /// The name of a host's node [default: the first part of its host name]
    #[arg(long = "name", value_name = "HOST=NAME", value_parser = inputs::name)]
    names: Vec<(String, Name)>,
    /// Where other nodes reach a control node [default: the address that ssh dials, port 9443]
    #[arg(long = "advertise", value_name = "HOST=ADDRESS", value_parser = inputs::address)]
    addresses: Vec<(String, String)>,
    /// Install this Debian package, tarball or program, or choose from a directory; repeat for each processor
    /// [default: this program]
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// The public key, or its file, whose signed releases the hosts install in an update without ssh
    #[arg(long, value_name = "KEY")]
    release_key: Option<String>,
    /// Do not install or start Docker and Compose
    #[arg(long)]
    no_docker: bool,
    /// Do not install restic, which backups need
    #[arg(long)]
    no_restic: bool,
    /// The file of the cluster's authority, on this machine [default: beside the context]
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// Read the authority's passphrase from this file instead of asking for it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Ask no questions, and follow the plan
    #[arg(long)]
    yes: bool,
}

/// What is known of a cluster before its plan.
struct ClusterInspection {
    inspected: Vec<InspectedHost>,
    /// A control node that has answered, and its answer.
    answered: Option<(Client, Roster)>,
    /// The name of the context to write, and what it holds now.
    context: Option<Name>,
    saved: Option<Saved>,
    /// Whether hosts have got their nodes' release before the plan.
    has_caught_up: bool,
}

impl Command {
    /// Sets up the cluster, or what it still lacks.
    ///
    /// # Errors
    /// When a host does not fit or does not answer, the plan is not confirmed, or a step fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (desired, bytes) = self.hosts.desired(self.cluster.clone())?;
        let saved = Saved::read(&self.cluster)?;
        let known: Vec<Target> = saved.iter().flat_map(Saved::targets).collect();
        let mut inspected = self.hosts.look(&desired, known.clone())?;
        // This comes before the plan, because an old program of a host may not let the command reach its node.
        let has_caught_up = host_program::catch_up(&desired, &bytes, &inspected, self.hosts.yes)?;
        if has_caught_up {
            inspected = self.hosts.look(&desired, known)?;
        }
        let members = inspected.iter().filter_map(|inspected| Some((inspected, inspected.member_of(&self.cluster)?)));
        let controls = members.filter(|(_, member)| member.is_running && highest(&member.roles) == Role::Control);
        // The context's own hosts say which cluster is meant, and the newest node may not have the log yet.
        let control = controls.min_by_key(|(inspected, member)| (inspected.is_named, member.id));
        let control = control.map(|(inspected, _)| Client::over_ssh(vec![inspected.target.clone()]));
        let answered = control.map(|client| steps::roster(&client).map(|roster| (client, roster))).transpose()?;
        self.hosts.carry_out(
            context,
            desired,
            &bytes,
            ClusterInspection { inspected, answered, context: Some(self.cluster.clone()), saved, has_caught_up },
        )
    }
}

impl Hosts {
    /// `postroad node add`.
    pub(super) fn add(&self, context: &Context) -> Result<Output, Failure> {
        // The client records its changes separately, so that no trace is printed. The last one would show only a token.
        let client = context.client()?.noting(LastChange::default());
        let saved = context.saved()?;
        let (status, _) = client.call(endpoint::STATUS_SHOW.request())?;
        let roster = steps::roster(&client)?;
        let (desired, bytes) = self.desired(status.cluster)?;
        let is_control = |name| roster.node(name).is_some_and(|node| node.role == Role::Control && node.is_alive);
        let controls = match (&saved, client.target()) {
            (Some(saved), _) => {
                saved.hosts.iter().filter(|host| is_control(&host.node)).map(|host| host.target.clone()).collect()
            }
            (None, Some(target)) => vec![target.clone()],
            (None, None) => vec!["localhost".parse()?],
        };
        let inspected = self.look(&desired, controls)?;
        let name = saved.as_ref().map(|saved| saved.name.clone());
        let survey = ClusterInspection {
            inspected,
            answered: Some((client, roster)),
            context: name,
            saved,
            has_caught_up: false,
        };
        self.carry_out(context, desired, &bytes, survey)
    }

    fn desired(&self, cluster: Name) -> Result<(DesiredCluster, Vec<u8>), Failure> {
        let release_key = self.release_key.as_deref().map(inputs::release_key).transpose()?;
        let (program, bytes) = Program::read_all(&self.package)?;
        let sites = self.sites.iter().flat_map(|site| site.0.clone()).collect();
        let names = self.names.clone();
        let addresses = self.addresses.clone();
        let installs_docker = !self.no_docker;
        let installs_restic = !self.no_restic;
        let replaces = Vec::new();
        let desired = DesiredCluster {
            cluster,
            program,
            sites,
            names,
            addresses,
            replaces,
            release_key,
            installs_docker,
            installs_restic,
        };
        Ok((desired, bytes))
    }

    /// Looks at the targets, and then at those of `known` that answer.
    fn look(&self, desired: &DesiredCluster, mut known: Vec<Target>) -> Result<Vec<InspectedHost>, Failure> {
        say(&format!("looking at {}", plural(self.targets.len() as u64, "host")));
        if passphrase::is_interactive() {
            // The questions of several logins would be mixed up.
            self.targets.iter().try_for_each(shell::log_in)?;
        }
        known.retain(|target| !self.targets.contains(target));
        let named = shell::each(&self.targets, |target| shell::look(target, &desired.program, true));
        let mut inspected = named.into_iter().collect::<Result<Vec<_>, _>>()?;
        for looked in shell::each(&known, |target| shell::look(target, &desired.program, false)) {
            match looked {
                Ok(looked) => inspected.push(looked),
                Err(failure) => say(&format!("leaving out a host of the cluster: {}", failure.message)),
            }
        }
        Ok(inspected)
    }

    fn carry_out(
        &self,
        context: &Context,
        mut desired: DesiredCluster,
        bytes: &[u8],
        survey: ClusterInspection,
    ) -> Result<Output, Failure> {
        let ClusterInspection { inspected, answered, context: name, saved, has_caught_up } = survey;
        let (client, roster) = answered.unzip();
        // Also where an interrupted run has created the cluster.
        let is_setup = roster
            .as_ref()
            .is_none_or(|roster| roster.nodes.iter().all(|node| named(&inspected, &desired, &node.name)));
        if !self.yes && passphrase::is_interactive() {
            questions::ask(&mut desired, &inspected, roster.as_ref())?;
        }
        let mut plan = plan::plan(&desired, &inspected, roster.as_ref())?;
        let cluster = &desired.cluster;
        let records = LocalFiles::plan(cluster, name, saved, self.authority.as_deref(), &plan, &inspected)?;
        let here = records.describe();
        let changes = plan.has(|_| true) || !here.is_empty();
        if changes {
            say(&format!("\n{}", show::plan(&desired, &plan, &here, context.style)));
            confirm(self.yes, "the hosts will be changed as the plan says")?;
        }
        let authority = records.open(cluster, &plan, self.passphrase_file.as_deref())?;
        let is_first =
            |host: &&Host| host.role == Role::Control && (!host.is_new() || host.steps.contains(&Step::Found));
        let client = client.unwrap_or_else(|| {
            Client::over_ssh(plan.hosts.iter().filter(is_first).map(|host| host.target().clone()).collect())
        });
        let work = PlanExecutor {
            plan: &plan,
            program: &desired.program,
            bytes,
            authority: authority.as_ref(),
            client: &client,
        };
        let warnings = work.prepare()?;
        records.save()?;
        work.complete()?;
        // A node that was stopped can tell only now which address it has kept.
        if plan.named().any(Host::keeps_unknown_address) {
            plan.learn_addresses(&steps::roster(&client)?);
        }

        let has_changed = changes || has_caught_up;
        let outcome = if has_changed { "is ready" } else { "is ready, and nothing had to be changed" };
        let mut parts = vec![format!("{cluster} {outcome}"), show::table(&plan, context.style)];
        if is_setup && changes && records.authority.exists() {
            let authority = records.authority.display();
            parts.push(format!("Keep a copy of {authority} and its passphrase in a safe place.\n{NEXT}"));
        }
        let data = json!({
            "cluster": cluster,
            "context": records.after.as_ref().map(|saved| &saved.name),
            "authority": records.authority.exists().then(|| records.authority.to_string_lossy()),
            "changed": has_changed,
            "nodes": show::nodes(&desired, &plan),
        });
        Ok(Output::new(data, parts.join("\n\n"))
            .warn(warnings)
            .warn(show::notes(&plan))
            .warn(shell::password_notes(&inspected)))
    }
}

/// Whether the command names the host of this node.
fn named(inspected: &[InspectedHost], desired: &DesiredCluster, node: &str) -> bool {
    inspected.iter().any(|inspected| {
        inspected.is_named && inspected.member_of(&desired.cluster).is_some_and(|member| member.name.as_str() == node)
    })
}
