//! `postroad setup` and `postroad node add`: turn hosts into nodes over SSH, from the operator's machine.
//!
//! Both commands inspect each host (`look.sh`), plan the missing steps, show the plan, and run the steps (`steps.sh`).

pub(super) mod alerts;
mod configuration;
mod docker;
mod facts;
mod firewall;
mod fitness;
pub(super) mod host_program;
mod inputs;
mod needrestart;
mod plan;
mod ports;
mod program;
mod questions;
mod records;
#[doc(hidden)]
pub mod recover;
mod restic;
mod shared_settings;
mod shell;
mod show;
mod steps;
#[doc(hidden)]
pub mod uninstall;
#[doc(hidden)]
pub mod upgrade;

use std::path::PathBuf;

use clap::Args;
use postroad_admin::console::prose::wrap;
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
    shared_settings::SharedSettings,
    shell::print_progress,
    steps::PlanExecutor,
};
use super::{
    Context, confirm,
    contexts::{
        refresh::{Refreshed, Scope, refresh},
        saved::SavedContext,
    },
    passphrase,
};

const NEXT: &str = "You need both to add control nodes and to restore a backup.

Next:
  postroad status
      shows whether the cluster is healthy
  postroad workload add shop --compose compose.yaml --service web --port 80 --url https://shop.example.org
      runs a Compose project, with a certificate
  postroad alert set
      notifies you of problems";

/// Set up a cluster on your servers from this machine, over SSH
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad setup harbour root@ams-1 root@fra-1 root@par-1\n\n\
                        The command inspects each host, shows a plan, and asks for confirmation. It then installs \
                        this binary, writes the configuration and the systemd unit, and starts the nodes. The first \
                        three hosts become control nodes and relays. Later commands on this machine are sent to the \
                        cluster.\n\n\
                        Each host needs systemd, and a login as root or with sudo. If sudo needs a password, the \
                        command prompts for it on a terminal. If the command is interrupted, run it again. It \
                        performs only the missing steps.")]
pub struct Command {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    #[command(flatten)]
    hosts: Hosts,
}

#[derive(Debug, Args)]
pub(super) struct Hosts {
    /// A host: user@host, an alias from your SSH configuration, ssh://user@host:port, or localhost
    #[arg(value_name = "TARGET", required = true)]
    targets: Vec<Target>,
    /// Hosts that share power or an uplink. Repeat for each site [default: each host is its own site]
    #[arg(long = "site", value_name = "NAME=HOST,HOST", value_parser = inputs::site)]
    sites: Vec<Site>,
    /// The node name for a host [default: the first part of its host name]
    #[arg(long = "name", value_name = "HOST=NAME", value_parser = inputs::name)]
    names: Vec<(String, Name)>,
    /// The address at which other nodes reach a control node [default: the address that SSH connects to, port 9443]
    #[arg(long = "advertise", value_name = "HOST=ADDRESS", value_parser = inputs::address)]
    addresses: Vec<(String, String)>,
    /// Install this Debian package, tarball or binary, or choose one from a directory. Repeat for each CPU architecture
    /// [default: this binary]
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// The public key, or a file that contains it, that hosts trust to sign releases for updates without SSH
    #[arg(long, value_name = "KEY")]
    release_key: Option<String>,
    /// Do not install or start Docker and Compose
    #[arg(long)]
    no_docker: bool,
    /// Do not install restic, which is required for backups
    #[arg(long)]
    no_restic: bool,
    /// The local authority file (the cluster's root CA) [default: in the same directory as the context]
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// Read the authority's passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Apply the plan without asking any questions
    #[arg(long)]
    yes: bool,
}

/// What is known about a cluster before planning.
struct ClusterInspection {
    inspected: Vec<InspectedHost>,
    /// A client for a control node that responded, and the roster that it returned.
    connection: Option<(Client, Roster)>,
    /// The name of the context to write. `saved` holds its current contents.
    context: Option<Name>,
    saved: Option<SavedContext>,
    /// Whether any host's binary was updated to its node's release before planning.
    has_caught_up: bool,
}

impl Command {
    /// Sets up the cluster, or the parts of it that are still missing.
    ///
    /// # Errors
    /// Fails if a host is unsuitable or unreachable, the plan is not confirmed, or a step fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (desired, bytes) = self.hosts.desired(self.cluster.clone())?;
        let saved = SavedContext::read(&self.cluster)?;
        let known: Vec<Target> = saved.iter().flat_map(SavedContext::targets).collect();
        let mut inspected = self.hosts.inspect_hosts(&desired, known.clone())?;
        // Do this before planning, because an old binary on a host may prevent the command from reaching its node.
        let has_caught_up = host_program::update_binaries(&desired, &bytes, &inspected, self.hosts.yes)?;
        if has_caught_up {
            inspected = self.hosts.inspect_hosts(&desired, known)?;
        }
        let members =
            inspected.iter().filter_map(|inspected| Some((inspected, inspected.membership_in(&self.cluster)?)));
        let controls = members.filter(|(_, member)| member.is_running && highest(&member.roles) == Role::Control);
        // Prefer the context's hosts, because they identify the intended cluster. Then prefer the oldest node, because
        // the newest node may not have the log yet.
        let control = controls.min_by_key(|(inspected, member)| (inspected.is_named, member.id));
        let control = control.map(|(inspected, _)| Client::over_ssh(vec![inspected.target.clone()]));
        let connection = control.map(|client| steps::roster(&client).map(|roster| (client, roster))).transpose()?;
        self.hosts.carry_out(
            context,
            desired,
            &bytes,
            ClusterInspection { inspected, connection, context: Some(self.cluster.clone()), saved, has_caught_up },
        )
    }
}

impl Hosts {
    /// `postroad node add`.
    pub(super) fn add(&self, context: &Context) -> Result<Output, Failure> {
        // Record this client's changes separately, so that no trace is printed. The last trace would only show a token.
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
        let mut inspected = self.inspect_hosts(&desired, controls)?;
        // If a target already is a node, find out whether that node still runs on the host that the context has for it.
        for host in saved.iter().flat_map(|saved| &saved.hosts) {
            let is_inspected = inspected.iter().any(|inspected| inspected.target == host.target);
            if !is_inspected && named(&inspected, &desired, host.node.as_str()) {
                match shell::inspect(&host.target, &desired.program, false) {
                    Ok(inspection) => inspected.push(inspection),
                    Err(failure) => print_progress(&format!("skipping a cluster host: {}", failure.message)),
                }
            }
        }
        let name = saved.as_ref().map(|saved| saved.name.clone());
        let survey = ClusterInspection {
            inspected,
            connection: Some((client, roster)),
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
        let is_ipv6_target = |target: &Target| target.host_name().is_ok_and(|name| inputs::is_ipv6_name(&name));
        let has_ipv6_name = addresses.iter().any(|(_, address)| inputs::is_ipv6_name(address))
            || shell::map_parallel(&self.targets, is_ipv6_target).contains(&true);
        let installs_docker = !self.no_docker;
        let installs_restic = !self.no_restic;
        let replaces = Vec::new();
        let desired = DesiredCluster {
            cluster,
            program,
            sites,
            names,
            addresses,
            has_ipv6_name,
            replaces,
            release_key,
            installs_docker,
            installs_restic,
        };
        Ok((desired, bytes))
    }

    /// Inspects the targets, and then the hosts in `known` that respond.
    fn inspect_hosts(&self, desired: &DesiredCluster, mut known: Vec<Target>) -> Result<Vec<InspectedHost>, Failure> {
        print_progress(&format!("inspecting {}", plural(self.targets.len() as u64, "host")));
        if passphrase::is_interactive() {
            // Log in to one host at a time, so that the prompts are not interleaved.
            self.targets.iter().try_for_each(shell::log_in)?;
        }
        known.retain(|target| !self.targets.contains(target));
        let named = shell::map_parallel(&self.targets, |target| shell::inspect(target, &desired.program, true));
        let mut inspected = named.into_iter().collect::<Result<Vec<_>, _>>()?;
        for inspection in shell::map_parallel(&known, |target| shell::inspect(target, &desired.program, false)) {
            match inspection {
                Ok(inspection) => inspected.push(inspection),
                Err(failure) => print_progress(&format!("skipping a cluster host: {}", failure.message)),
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
        let ClusterInspection { inspected, connection, context: name, saved, has_caught_up } = survey;
        let (client, roster) = connection.unzip();
        fitness::check_not_cloned(&desired.cluster, &inspected)?;
        // This also counts as a setup if an interrupted run has already created the cluster.
        let is_setup = roster
            .as_ref()
            .is_none_or(|roster| roster.nodes.iter().all(|node| named(&inspected, &desired, &node.name)));
        if !self.yes && passphrase::is_interactive() {
            questions::prompt_for_settings(&mut desired, &inspected, roster.as_ref())?;
        }
        let mut plan = plan::plan(&desired, &inspected, roster.as_ref())?;
        let cluster = &desired.cluster;
        let records = LocalFiles::plan(cluster, name, saved, self.authority.as_deref(), &plan, &inspected)?;
        let here = records.describe();
        let shared_settings = SharedSettings::find(&plan, Host::is_new);
        let changes = plan.has(|_| true) || !here.is_empty();
        if changes {
            print_progress(&format!("\n{}", show::plan(&desired, &plan, &here, context.style)));
            for sentence in shared_settings.describe() {
                print_progress(&format!("{}\n", wrap("", &sentence).join("\n")));
            }
            confirm(self.yes, "the changes in this plan will be applied to the hosts")?;
        }
        let authority = records.open(cluster, &plan, self.passphrase_file.as_deref())?;
        let is_first =
            |host: &&Host| host.role == Role::Control && (!host.is_new() || host.steps.contains(&Step::CreateCluster));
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
        let mut warnings = work.prepare()?;
        records.save()?;
        warnings.extend(shared_settings.apply());
        work.complete()?;
        // A node that was stopped can report its existing address only now that it is running.
        if plan.named().any(Host::keeps_unknown_address) {
            plan.learn_addresses(&steps::roster(&client)?);
        }

        let has_changed = changes || has_caught_up;
        let outcome = if has_changed { "is ready" } else { "is ready; no changes were needed" };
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

/// Brings a context up to date before a command logs in to its hosts, and prints the changes.
fn refresh_context(saved: &SavedContext, scope: Scope) -> Refreshed {
    let refreshed = refresh(saved, &Client::over_ssh(saved.targets()), scope);
    for note in &refreshed.notes {
        print_progress(note);
    }
    refreshed
}

/// Whether this node's host was given on the command line.
fn named(inspected: &[InspectedHost], desired: &DesiredCluster, node: &str) -> bool {
    inspected.iter().any(|inspected| {
        inspected.is_named
            && inspected.membership_in(&desired.cluster).is_some_and(|member| member.name.as_str() == node)
    })
}
