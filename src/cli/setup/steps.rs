//! Executes the steps of a plan, and waits until the nodes are ready.

use std::{
    thread,
    time::{Duration, Instant},
};

use postroad_api::{
    endpoint,
    status::relays::RelayState,
    types::{self, recovery::ReEnrollToken},
};
use postroad_client::{Client, ssh::Target};
use postroad_cluster::{id::Role, printable::cleaned, refusal::Kind};
use postroad_host::output::errors::Failure;
use postroad_trust::Authority;

use super::{
    configuration::{Configuration, Edit},
    fitness, host_program,
    inputs::{EnrolledNode, Roster, highest},
    needrestart,
    plan::{Host, Plan, Step},
    ports,
    program::Program,
    restic,
    shell::{self, RESUME_HINT, map_parallel, print_progress},
};
use crate::cli::{control, init::remote};

/// How long a node may take to become ready. It usually takes a few seconds, but much longer on a busy host.
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A token is used within a second. The lifetime is short in case an interruption leaves a token behind.
const TOKEN_LIFETIME: Duration = Duration::from_mins(10);

/// Fetches the cluster's roster from a control node.
pub(super) fn roster(client: &Client) -> Result<Roster, Failure> {
    let (status, _) = client.call(endpoint::STATUS_SHOW.request())?;
    let (list, _) = client.call(endpoint::NODE_LIST.request())?;
    let (control, _) = client.call(endpoint::CONTROL_LIST.request())?;
    let enrolled = |node: types::Node| EnrolledNode {
        id: Some(node.id),
        is_promoted: control.voters().any(|member| member.id == node.id && member.certified),
        is_alive: node.alive == Some(true),
        role: highest(&node.roles),
        site: node.domain.power,
        machine: node.domain.host,
        address: node.advertised,
        name: node.name,
    };
    Ok(Roster {
        fingerprint: status.fingerprint.unwrap_or_default(),
        nodes: list.nodes.into_iter().map(enrolled).collect(),
    })
}

pub(super) struct PlanExecutor<'a> {
    pub(super) plan: &'a Plan,
    pub(super) program: &'a Program,
    /// The contents of all binaries and packages.
    pub(super) bytes: &'a [u8],
    /// Set if the plan creates the cluster or promotes a control node.
    pub(super) authority: Option<&'a Authority>,
    /// A client for the control nodes that exist before any host joins.
    pub(super) client: &'a Client,
}

impl PlanExecutor<'_> {
    /// Runs all steps up to the point where the cluster exists. Returns warnings.
    pub(super) fn prepare(&self) -> Result<Vec<String>, Failure> {
        self.run_in_parallel(|_, step| *step == Step::Program)?;
        let mut warnings = Vec::new();
        if ports::should_check(self.plan) {
            print_progress("checking the ports from the other hosts");
            warnings = ports::check(self.plan)?;
        }
        self.run_in_parallel(|_, step| {
            matches!(step, Step::Exempt | Step::Docker(_) | Step::Configure(_) | Step::CreateCluster)
        })?;
        warnings.extend(map_parallel(&self.plan.hosts, |host| self.install_restic(host)).into_iter().flatten());
        Ok(warnings)
    }

    /// A failure is only a warning, because a cluster works without restic.
    fn install_restic(&self, host: &Host) -> Option<String> {
        if !host.steps.contains(&Step::Restic) {
            return None;
        }
        let failure = self.run_step(host, &Step::Restic).err()?;
        print_progress(&failure.message);
        Some(format!("{}: {}", host.name, restic::unavailable_message("the package manager could not install restic")))
    }

    pub(super) fn complete(&self) -> Result<(), Failure> {
        let is_join = |step: &Step| matches!(step, Step::Join { .. } | Step::Replace);
        let joins = |host: &Host| host.steps.iter().any(is_join);
        self.run_in_parallel(|host, step| *step == Step::Start && !joins(host))?;
        // One node at a time, so that a running cluster keeps quorum.
        self.run_sequentially(|step| matches!(step, Step::Restart | Step::Reload))?;
        // In the plan's order, so that the same hosts become control nodes after an interruption.
        self.run_sequentially(is_join)?;
        self.run_in_parallel(|host, step| *step == Step::Start && joins(host))?;
        self.run_sequentially(|step| *step == Step::Vote)?;
        print_progress("waiting for all nodes to become ready");
        retry(|| self.check_ready())
    }

    fn run_in_parallel(&self, is_due: impl Fn(&Host, &Step) -> bool + Sync) -> Result<(), Failure> {
        let take = |host: &Host| {
            host.steps.iter().filter(|step| is_due(host, step)).try_for_each(|step| self.run_step(host, step))
        };
        map_parallel(&self.plan.hosts, take).into_iter().collect()
    }

    fn run_sequentially(&self, is_due: impl Fn(&Step) -> bool) -> Result<(), Failure> {
        for host in &self.plan.hosts {
            host.steps.iter().filter(|step| is_due(step)).try_for_each(|step| self.run_step(host, step))?;
        }
        Ok(())
    }

    fn run_step(&self, host: &Host, step: &Step) -> Result<(), Failure> {
        let target = host.target();
        let name = &host.name;
        let program = host.program.as_str();
        let begin = |doing: &str| print_progress(&format!("{name}: {doing}"));
        let authority = || self.authority.ok_or_else(|| Failure::usage("this step needs --authority"));
        match step {
            Step::Program => {
                begin("installing the binary");
                host_program::install(target, fitness::choose_program(&host.inspected, self.program)?, self.bytes)?;
            }
            Step::Exempt => needrestart::add_exemption(&host.inspected)?,
            Step::Docker(packages) => {
                begin(if packages.is_empty() { "starting Docker" } else { "installing Docker" });
                shell::run(target, "set up Docker", &[&["docker"], &packages[..]].concat(), &[])?;
            }
            Step::Restic => {
                begin("installing restic");
                shell::run(target, "install restic", &["restic"], &[])?;
            }
            Step::Configure(edits) => {
                begin("writing the configuration");
                configure(host, edits)?;
            }
            Step::CreateCluster => {
                begin("creating the cluster");
                let mut words = remote::arguments(authority()?, name, host.address.as_deref().unwrap_or_default());
                words.splice(0..0, ["run".to_owned(), program.to_owned()]);
                let command = shell::quiet_command(target, &words.iter().map(String::as_str).collect::<Vec<_>>())?;
                remote::create_cluster(command, authority()?, None)?;
            }
            Step::Join { .. } | Step::Replace => {
                begin("joining");
                self.join(host, step)?;
            }
            Step::Restore => {}
            Step::Start | Step::Restart => {
                begin(if *step == Step::Start { "starting the node" } else { "restarting the node" });
                // The node must run as root to run containers, and on Ubuntu to run any workload.
                let user: &[&str] = if host.has_workloads { &["--user", "root"] } else { &[] };
                shell::run(target, "start the node", &[&["start", program], user].concat(), &[])?;
            }
            Step::Reload => {
                begin("reloading the node");
                shell::run(target, "reload the node", &["reload", program], &[])?;
            }
            Step::Vote => {
                begin("promoting it to a voter");
                let client = Client::over_ssh(vec![target.clone()]);
                let authority = authority()?;
                retry(|| control::promote_with(&client, name.as_str(), authority))?;
            }
        }
        Ok(())
    }

    fn join(&self, host: &Host, step: &Step) -> Result<(), Failure> {
        let roster = retry(|| roster(self.client))?;
        if *step != (Step::Join { resumes: true }) {
            // The record of a host that was declared off has a new node ID, so the new host is not bound by earlier
            // promises.
            let has_record = *step == Step::Replace && roster.node(&host.name).is_some();
            let token = retry(|| self.create_token(host, has_record))?;
            shell::run(host.target(), "store the token", &["token", &token.len().to_string()], token.as_bytes())?;
        }
        let mut words = vec!["join", &host.program, "--name", host.name.as_str(), "--fingerprint", &roster.fingerprint];
        let seeds = roster.nodes.iter().filter(|node| node.role == Role::Control && node.is_promoted);
        words.extend(seeds.filter_map(|node| Some(["--seed", node.address.as_deref()?])).flatten());
        shell::run(host.target(), "join the cluster", &words, &[]).map(drop)
    }

    fn create_token(&self, host: &Host, has_record: bool) -> Result<String, Failure> {
        let request = if has_record {
            let body = ReEnrollToken { force: false, from: Some("any".to_owned()) };
            endpoint::REENROLL_TOKEN.with(&host.name, &body)
        } else {
            let body = types::TokenCreate {
                role: host.role,
                valid_seconds: TOKEN_LIFETIME.as_secs(),
                name: Some(host.name.clone()),
                advertise: None,
                run: false,
            };
            endpoint::TOKEN_CREATE.with(&body)
        };
        Ok(self.client.call(request)?.0.token)
    }

    fn check_ready(&self) -> Result<(), Failure> {
        let roster = roster(self.client)?;
        let (status, _) = self.client.call(endpoint::STATUS_SHOW.request())?;
        let (engines, _) = self.client.call(endpoint::ENGINE_LIST.request())?;
        for host in self.plan.hosts.iter().filter(|host| host.inspected.is_named || !host.steps.is_empty()) {
            let name = host.name.as_str();
            let node = roster.node(&host.name);
            let relay = status.relays.list.iter().find(|relay| relay.name == name);
            let engine = engines.hosts.iter().find(|engine| engine.node == name).map(|engine| &engine.engine.problem);
            let is_ready = |state| matches!(state, RelayState::Ready | RelayState::Draining);
            let missing = match engine {
                _ if !node.is_some_and(|node| node.is_alive) => "it is not reporting to the control nodes".to_owned(),
                _ if host.steps.contains(&Step::Vote) && !node.is_some_and(|node| node.is_promoted) => {
                    "it is not a voter".to_owned()
                }
                _ if host.role != Role::Node && !relay.is_some_and(|relay| is_ready(relay.state)) => {
                    format!("its relay is not ready: {}", relay.map_or("it is unknown", |relay| &relay.reason))
                }
                None if host.has_engine => "it reports no container engine".to_owned(),
                Some(Some(problem)) if host.has_engine => problem.clone(),
                _ => continue,
            };
            let hint = format!("Check its log on {}: journalctl -u postroad. {RESUME_HINT}", host.target());
            let message = format!("{name} is not ready: {}", cleaned(&missing, 400));
            return Err(Failure::new(Kind::TimedOut, "SETUP_NOT_READY", message).hint(hint));
        }
        Ok(())
    }
}

/// Reads the file again, because a package or the operator may have written it since the plan was made.
pub(super) fn read_configuration(target: &Target, what: &str) -> Result<Configuration, Failure> {
    let failed = |reason: &str| shell::failed(target, what, reason.as_bytes());
    let facts = shell::run(target, what, &["read"], &[])?;
    let bytes = facts.bytes("configuration").ok_or_else(|| failed("could not read the current file"))?;
    Configuration::parse(&bytes).map_err(|error| failed(&error.to_string()))
}

fn configure(host: &Host, edits: &[Edit]) -> Result<(), Failure> {
    let target = host.target();
    let what = "write the configuration";
    let text = read_configuration(target, what)?.with(edits);
    shell::run(target, what, &["configure", &host.program, &text.len().to_string()], text.as_bytes()).map(drop)
}

/// Retries on every failure, because a cluster that is starting up returns many kinds of transient error.
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    /// After this long, tell the operator what the command is waiting for.
    const REPORT_AFTER: Duration = Duration::from_secs(15);
    let started = Instant::now();
    let mut has_reported = false;
    loop {
        match attempt() {
            Err(failure) if started.elapsed() < RETRY_TIMEOUT => {
                if !has_reported && started.elapsed() > REPORT_AFTER {
                    print_progress(&format!("still waiting: {}", failure.message));
                    has_reported = true;
                }
                thread::sleep(POLL_INTERVAL);
            }
            result => return result,
        }
    }
}
