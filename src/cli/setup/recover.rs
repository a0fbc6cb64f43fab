//! `postroad recover`: recovers from lost hosts, from the operator's machine.
//!
//! The steps are ordered to bring a site back as early as possible. First, the cluster regains a leader and the lost
//! hosts are declared off. Then standbys are promoted, the new hosts join, and finally their data is restored from
//! backups. As in `setup`, each step is derived from what is missing, so an interruption needs no special handling.

mod backup;
mod clash;
mod dns;
mod drains;
pub(super) mod level;
mod plan;
mod workloads;

use std::{path::PathBuf, thread, time::Instant};

use clap::Args;
use postroad_admin::console::prose::wrap;
use postroad_api::{
    endpoint,
    recovery::Phase,
    types::recovery::{ConnectControl, NodesOff},
};
use postroad_client::{Client, ssh::Target};
use postroad_cluster::{
    id::{Name, Role},
    limits::{REPORT_INTERVAL, REPORT_STALE},
    refusal::{Kind, code},
};
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

use self::{
    backup::BackupSource,
    dns::DnsReport,
    plan::{ClusterView, LostNode, RecoveryPlan, Strategy, list},
    workloads::{Outcome, Workloads},
};
use super::{
    Hosts,
    configuration::PATH,
    host_program,
    inputs::{self, DesiredCluster, InspectedHost, Site, highest},
    plan::{Plan, Step},
    records::LocalFiles,
    shared_settings::SharedSettings,
    shell::{self, RESUME_HINT, map_parallel, print_progress},
    show,
    steps::{self, PlanExecutor, retry},
};
use crate::cli::{Context, confirm_by, contexts::saved::SavedContext, workload::urls::records::DnsRecord};

/// Recover from lost hosts: replace them, run without them, or restore everything
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad recover harbour --off fra-1=root@new-server\n\n\
                        Power off each lost host, and name it with --off. If you add a target, that empty server \
                        replaces the host. Otherwise, the cluster continues with the surviving hosts. If all \
                        control nodes are lost, also pass --backups and --key-file.\n\n\
                        The command inspects the hosts over SSH, shows the plan and any data loss, and asks for \
                        confirmation. It aborts if a host that you declared off responds, and exits when the \
                        workloads are running again. If it is interrupted, run it again.\n\n\
                        If no host is lost and you only need a workload's earlier data, use postroad workload \
                        restore. To manually restore only the cluster state from a file, use postroad restore.")]
pub struct Command {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    /// A node whose host is permanently off, optionally with the server that replaces it. Repeat for each lost node
    #[arg(long, value_name = "NODE[=TARGET]", required = true, value_parser = plan::parse_lost_node)]
    off: Vec<LostNode>,
    #[command(flatten)]
    source: BackupSource,
    /// New hosts that share power or an uplink. Repeat for each site [default: the sites of the lost hosts]
    #[arg(long = "site", value_name = "NAME=HOST,HOST", value_parser = inputs::site)]
    sites: Vec<Site>,
    /// The address at which other nodes reach a new control node [default: the address that SSH connects to, port 9443]
    #[arg(long = "advertise", value_name = "HOST=ADDRESS", value_parser = inputs::address)]
    addresses: Vec<(String, String)>,
    /// Install this Debian package, tarball or binary, or choose one from a directory. Repeat for each CPU architecture
    /// [default: this binary]
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Do not install or start Docker and Compose
    #[arg(long)]
    no_docker: bool,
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

/// What the operator still has to do after a recovery.
struct ManualSteps {
    dns: DnsReport,
    settings: Vec<&'static str>,
}

impl Command {
    /// Recovers the cluster, or resumes an earlier recovery.
    ///
    /// # Errors
    /// Fails if a host declared off responds, a new host is unsuitable, the plan is not confirmed, or a step fails.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let cluster = &self.cluster;
        plan::check_distinct(&self.off)?;
        let saved = SavedContext::read(cluster)?;
        let hosts = self.new_hosts();
        let (mut desired, bytes) = hosts.desired(cluster.clone())?;
        let inspected = self.inspect_hosts(&hosts, &desired, saved.as_ref())?;
        let mut controls = running_controls(cluster, &inspected);
        let (view, backup) = if let Some(view) = query(&controls)? {
            (view, None)
        } else {
            let backup = self.source.open(cluster, self.authority.as_deref(), &inspected, self.yes)?;
            (ClusterView::from_backup(&backup), Some(backup))
        };
        let context_names: Vec<&Name> = saved.iter().flat_map(|saved| &saved.hosts).map(|host| &host.node).collect();
        let recovery = RecoveryPlan::find(cluster, &self.off, &view, &inspected, &context_names)?;
        let plan = recovery.plan_hosts(&mut desired, &view, &inspected)?;
        let shared_settings = SharedSettings::find(&plan, |host| host.steps.contains(&Step::Start));
        let mut records =
            LocalFiles::plan(cluster, Some(cluster.clone()), saved, self.authority.as_deref(), &plan, &inspected)?;
        if let Some(after) = &mut records.after {
            after.hosts.retain(|host| !recovery.unreplaced.contains(&host.node));
        }

        let mut lines = vec![String::new(), context.style.heading(format!("Recovery plan for {cluster}"))];
        for sentence in recovery.describe(&view).into_iter().chain(shared_settings.describe()) {
            lines.extend(wrap("  - ", &sentence));
        }
        if plan.named().next().is_some() {
            lines.extend([String::new(), show::plan(&desired, &plan, &records.describe(), context.style)]);
        }
        print_progress(&lines.join("\n"));
        confirm_by(cluster.as_str(), self.yes, &recovery.question())?;
        let authority = records.open(cluster, &plan, self.passphrase_file.as_deref())?;

        if let Strategy::Restore { target } = &recovery.strategy {
            controls = vec![target.clone()];
        }
        if let Strategy::SoleSurvivor { target, lost } = &recovery.strategy {
            make_sole_control_node(&inspected, target, lost)?;
            controls = vec![target.clone()];
        }
        let client = Client::over_ssh(controls);
        let work = PlanExecutor {
            plan: &plan,
            program: &desired.program,
            bytes: &bytes,
            authority: authority.as_ref(),
            client: &client,
        };
        let mut workloads = Workloads::new(&client, recovery.lost_hosts(&view));
        if backup.is_none() {
            declare_off(&client, &recovery)?;
            records.save()?;
            workloads.recover(Phase::BeforeNewHosts)?;
        }
        let mut warnings = work.prepare()?;
        if let Some(backup) = &backup {
            backup::restore(&plan, backup, authority.as_ref(), &recovery)?;
            records.save()?;
        }
        warnings.extend(shared_settings.apply());
        work.complete()?;
        drains::end(&client, &recovery.replaced())?;
        warnings.extend(finish_restore(&client, &plan));
        let outcomes = workloads.recover(Phase::AfterNewHosts)?;
        let remaining =
            ManualSteps { dns: DnsReport::check(&client, &plan), settings: shared_settings.not_restored(&plan) };
        let report = self.report(context, &desired, &plan, &recovery, &outcomes, &remaining);
        Ok(report.warn(warnings).warn(shell::password_notes(&inspected)))
    }

    fn new_hosts(&self) -> Hosts {
        let mut names = Vec::new();
        let mut targets = Vec::new();
        for lost_node in &self.off {
            if let Some(target) = &lost_node.target {
                names.push((target.to_string(), lost_node.node.clone()));
                targets.push(target.clone());
            }
        }
        Hosts {
            targets,
            sites: self.sites.clone(),
            names,
            addresses: self.addresses.clone(),
            package: self.package.clone(),
            release_key: None,
            no_docker: self.no_docker,
            no_restic: false,
            authority: self.authority.clone(),
            passphrase_file: self.passphrase_file.clone(),
            yes: self.yes,
        }
    }

    /// Inspects the new and surviving hosts. In parallel, confirms that the hosts declared off do not respond.
    fn inspect_hosts(
        &self,
        hosts: &Hosts,
        desired: &DesiredCluster,
        saved: Option<&SavedContext>,
    ) -> Result<Vec<InspectedHost>, Failure> {
        // A reinstalled server has the same SSH target as before, so it is judged by its contents instead.
        let known = saved.iter().flat_map(|saved| &saved.hosts).filter(|host| !hosts.targets.contains(&host.target));
        let (lost, others): (Vec<_>, Vec<_>) =
            known.partition(|host| self.off.iter().any(|lost_node| lost_node.node == host.node));
        let survivors: Vec<Target> = others.iter().map(|host| host.target.clone()).collect();
        let (reachability, inspected) = thread::scope(|scope| {
            let asking = scope.spawn(|| map_parallel(&lost, |host| host.target.answers()));
            let inspected = if hosts.targets.is_empty() {
                Ok(host_program::inspect_hosts(&survivors, &desired.program))
            } else {
                hosts.inspect_hosts(desired, survivors)
            };
            (asking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), inspected)
        });
        for (host, is_reachable) in lost.iter().zip(reachability) {
            if is_reachable? {
                let node = &host.node;
                let target = &host.target;
                let hint = format!(
                    "Power it off.\n\
                     If you reinstalled it, use: --off {node}={target}\n\
                     If another machine now has its address: postroad context remove {} {node}",
                    self.cluster
                );
                return Err(plan::refused(format!("{node} is not powered off: {target} responds over SSH"), hint));
            }
        }
        inspected
    }

    fn report(
        &self,
        context: &Context,
        desired: &DesiredCluster,
        plan: &Plan,
        recovery: &RecoveryPlan,
        outcomes: &[Outcome],
        remaining: &ManualSteps,
    ) -> Output {
        let cluster = &self.cluster;
        let is_complete = outcomes.iter().all(|outcome| outcome.obstacle.is_none());
        let summary = if !is_complete {
            "is recovered, but some workloads are not running"
        } else if remaining.dns.problems.is_empty() {
            "is recovered"
        } else {
            "is running again. Check its DNS records"
        };
        let mut parts = vec![format!("{cluster} {summary}")];
        let mut warnings = show::notes(plan);
        if plan.named().next().is_some() {
            parts.push(show::table(plan, context.style));
        }
        if !outcomes.is_empty() {
            parts.push(outcomes.iter().map(Outcome::describe).collect::<Vec<_>>().join("\n"));
        }
        parts.extend(remaining.dns.describe());
        if !remaining.settings.is_empty() {
            parts.push(format!(
                "Host settings were not restored, because backups do not include them. If the lost hosts had any of \
                 these, add them again:\n\
                 \x20 - {}\n\
                 After you edit {PATH} on a host, run this there: postroad node reload",
                remaining.settings.join("\n  - ")
            ));
        }
        if let Some(first) = recovery.unreplaced.first() {
            warnings.push(format!(
                "these nodes have no host: {}. Remove them from your DNS records.\n\
                 To replace a host: postroad recover {cluster} --off {first}=TARGET\n\
                 To remove the node instead, with its links and any workloads that only it can run: postroad node \
                 remove {first} --force",
                list(&recovery.unreplaced)
            ));
        }
        let data = json!({
            "cluster": cluster,
            "nodes": show::nodes(desired, plan),
            "without_host": recovery.unreplaced,
            "workloads": outcomes,
            "dns_records": remaining.dns.records.iter().map(DnsRecord::to_json).collect::<Vec<_>>(),
            "dns_problems": remaining.dns.problems,
            "not_restored": remaining.settings,
        });
        let exit = if is_complete { None } else { Some(Kind::TimedOut) };
        Output { exit, ..Output::new(data, parts.join("\n\n")) }.warn(warnings)
    }
}

/// Returns the hosts with a running control node. Survivors come first, because a new node may not have the log yet.
fn running_controls(cluster: &Name, inspected: &[InspectedHost]) -> Vec<Target> {
    let mut controls = Vec::new();
    for is_named in [false, true] {
        for host in inspected.iter().filter(|host| host.is_named == is_named) {
            let member = host.membership_in(cluster);
            if member.is_some_and(|member| member.is_running && highest(&member.roles) == Role::Control) {
                controls.push(host.target.clone());
            }
        }
    }
    controls
}

/// Queries the control nodes. Returns `None` if none is running, or none has ever been a voter.
fn query(controls: &[Target]) -> Result<Option<ClusterView>, Failure> {
    if controls.is_empty() {
        return Ok(None);
    }
    match ClusterView::query(&Client::over_ssh(controls.to_vec())) {
        Err(failure) if failure.code == code::NOT_CERTIFIED.as_str() => Ok(None),
        result => result.map(Some),
    }
}

fn make_sole_control_node(inspected: &[InspectedHost], target: &Target, lost: &[String]) -> Result<(), Failure> {
    print_progress(&format!("{target}: making it the only control node"));
    let program = inspected.iter().find(|host| host.target == *target).map(|host| host.facts.text("program"));
    let mut step = vec!["alone", program.as_deref().unwrap_or_default()];
    step.extend(lost.iter().flat_map(|name| ["--lost", name.as_str()]));
    shell::run(target, "make it the only control node", &step, &[]).map(drop)
}

fn declare_off(client: &Client, recovery: &RecoveryPlan) -> Result<(), Failure> {
    if recovery.declared.is_empty() {
        return Ok(());
    }
    print_progress(&format!("marking as powered off: {}", list(&recovery.declared)));
    let started = Instant::now();
    retry(|| {
        // `control recover` has already removed the control nodes that nothing depended on.
        let roster = steps::roster(client)?;
        let members = recovery.declared.iter().filter(|name| roster.node(name).is_some());
        let request = NodesOff { nodes: members.map(Name::to_string).collect() };
        if request.nodes.is_empty() {
            return Ok(Ok(()));
        }
        // The leader considers a host that has just died alive until its last report becomes stale.
        let is_final = |failure: &Failure| {
            failure.code == code::RECOVERY_REFUSED.as_str() && started.elapsed() > REPORT_STALE + REPORT_INTERVAL
        };
        match client.send(endpoint::NODES_OFF.with(&request)) {
            Err(failure) if is_final(&failure) => Ok(Err(failure)),
            sent => sent.map(|_| Ok(())),
        }
    })
    .map_err(|failure| if failure.hint.is_some() { failure } else { failure.hint(RESUME_HINT) })?
}

/// Points surviving nodes to a restored control node, and accepts the restore report if no survivor could add to it.
/// Returns what the operator still has to do.
fn finish_restore(client: &Client, plan: &Plan) -> Option<String> {
    // A cluster that was never restored has no report.
    let (report, _) = client.call(endpoint::RESTORE_REPORT.request()).ok()?;
    if report.is_accepted {
        return None;
    }
    if report.returning.is_empty() && report.findings.is_empty() {
        let failure = client.send(endpoint::RESTORE_ACCEPT.request()).err()?;
        return Some(format!("could not accept the restore report: {}", failure.message));
    }
    let restored = plan.hosts.iter().find(|host| host.steps.contains(&Step::Restore));
    if let Some(address) = restored.and_then(|host| host.address.clone()) {
        let request = ConnectControl { address };
        for host in plan.hosts.iter().filter(|host| report.not_connected.contains(&host.name.to_string())) {
            if let Err(failure) =
                Client::over_ssh(vec![host.target().clone()]).send(endpoint::CONTROL_CONNECT.with(&request))
            {
                print_progress(&format!("{}: {}", host.name, failure.message));
            }
        }
    }
    Some("review and accept the changes that were made after the backup: postroad control restore-report".to_owned())
}
