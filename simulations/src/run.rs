//! One world from its scenario to its report, in a thread of its own.

mod cluster;
mod commands;
mod data;
mod growth;
mod orders;
pub(crate) mod panics;
mod reloads;
mod status;
mod updates;

use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::id::NodeId;
use postroad_core::level::Level;
use tokio::{sync::mpsc, time::Instant};

use crate::{
    checks::{
        self, Check, CheckInput, Findings,
        control::RaftCheck,
        convergence::{self, Baseline},
        level, rollouts,
    },
    event_log::EventLog,
    faults::{ActiveFaults, Fault, Mishap},
    mutation,
    network::PathCondition,
    report::Report,
    scenario::Scenario,
    traffic::Traffic,
    visitors::Clients,
    world::{Departure, RELAYS, SimHost, World},
};

/// How long a world may take to recover once all faults have ended: the longest retry interval is 15 s, and some
/// retries follow each other.
const CONVERGE_WITHIN: Duration = Duration::from_mins(1);

/// How long flows may take to end after their consumers have closed them.
const END_WITHIN: Duration = Duration::from_secs(20);

/// How long a trunk may outlast its last flow. It ends after a whole interval in which it has carried little.
const TRUNKS_END_WITHIN: Duration = Duration::from_secs(4);

/// How often the checks run.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a command is proposed.
const COMMAND_EVERY: Duration = Duration::from_secs(3);

/// How long a node may take to stop in order.
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// The stack of a world's thread: debug builds of the handshakes' libraries need more than the usual one.
pub(crate) const STACK_BYTES: usize = 16 << 20;

/// Runs a scenario; with `keeps` the report has the event log's text.
#[must_use]
pub fn run(scenario: &Scenario, keeps: bool) -> Report {
    let owned = scenario.clone();
    let builder = std::thread::Builder::new().name(format!("seed-{}", scenario.seed)).stack_size(STACK_BYTES);
    let world = builder.spawn(move || in_thread(owned, keeps));
    let ended = world.map_err(|error| error.to_string()).and_then(|world| {
        world.join().map_err(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
        })
    });
    ended.unwrap_or_else(|error| Report::broken(scenario.clone(), format!("the simulation failed: {error}")))
}

thread_local! {
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// How long the world of this thread has lasted; zero on other threads.
#[must_use]
pub fn age() -> Duration {
    BEGAN.get().map_or(Duration::ZERO, |began| began.elapsed())
}

fn in_thread(scenario: Scenario, keeps: bool) -> Report {
    panics::watch();
    mutation::apply(scenario.mutation);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build() {
        Ok(runtime) => runtime,
        Err(error) => return Report::broken(scenario, format!("cannot create the runtime: {error}")),
    };
    let mut report = runtime.block_on(async {
        BEGAN.set(Some(Instant::now()));
        let mut life = Simulation::new(scenario, keeps);
        let result = life.live().await;
        life.findings.expect("world", result);
        for panic in panics::take() {
            life.findings.add("world", panic);
        }
        life.report()
    });
    report.took = processor_time();
    drop(runtime);
    growth::run(&mut report);
    report
}

/// The processor time of this thread, which is one world: other load on the machine does not count.
fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// A planned step.
#[derive(Clone, Debug)]
enum Step {
    Begin(usize),
    End(usize),
    Start(usize),
    Drain(usize, bool),
    /// The next step of a host's reload.
    Reload(usize),
    /// The supervisors do what an update asks of them.
    Supervise,
    Data(data::DataStep),
    Check,
    Command,
}

/// A reload in progress.
struct Reload {
    /// The last worker, until it has handed over.
    departure: Option<Departure>,
    /// How long the node has no worker.
    gap: Duration,
    mishap: Option<Mishap>,
}

/// The run of one world.
struct Simulation {
    scenario: Scenario,
    log: EventLog,
    findings: Findings,
    world: World,
    faults: ActiveFaults,
    traffic: Traffic,
    clients: Clients,
    raft: Arc<RaftCheck>,
    votes: mpsc::UnboundedReceiver<NodeId>,
    checks: Vec<Box<dyn Check>>,
    schedule: BTreeMap<(Instant, u64), Step>,
    steps: u64,
    reloads: BTreeMap<usize, Reload>,
    update: updates::Update,
    ordering: Option<orders::OrderRun>,
    data_run: Option<data::DataRun>,
    /// How long the next control node that votes goes down.
    next_voter_downtime: Option<Duration>,
    faulty_until: Instant,
    datagrams: Arc<AtomicU64>,
    began: Instant,
    converged_after: Option<Duration>,
}

impl Simulation {
    fn new(scenario: Scenario, keeps: bool) -> Self {
        let log = EventLog::new(keeps);
        let findings = Findings::new(log.clone());
        let (raft, votes) = RaftCheck::new(findings.clone(), log.clone());
        let condition = PathCondition { icmp: !scenario.seed.is_multiple_of(2), ..PathCondition::default() };
        let world = World::new(scenario.seed, condition, Some(raft.clone()));
        world.fabric.draw_mtus(scenario.seed);
        let datagrams = Arc::new(AtomicU64::new(0));
        let to = log.clone();
        let count = Arc::clone(&datagrams);
        world.fabric.observe(Box::new(move |at, from, target, bytes, lost| {
            count.fetch_add(1, Ordering::Relaxed);
            to.datagram(at, from, target, bytes, lost);
        }));
        let has_upgrades = scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::Upgrade { .. }));
        Self {
            traffic: Traffic::new(scenario.seed, scenario.flows, log.clone()).with_slow_reader(!has_upgrades),
            clients: Clients::new(scenario.seed, scenario.workloads(), log.clone()),
            scenario,
            log,
            findings,
            world,
            faults: ActiveFaults::default(),
            checks: checks::all(&raft),
            raft,
            votes,
            schedule: BTreeMap::new(),
            steps: 0,
            reloads: BTreeMap::new(),
            update: updates::Update::default(),
            ordering: None,
            data_run: None,
            next_voter_downtime: None,
            faulty_until: Instant::now(),
            datagrams,
            began: Instant::now(),
            converged_after: None,
        }
    }

    /// Runs the world, from the first node to the last flow.
    async fn live(&mut self) -> Result<(), String> {
        self.create_cluster().await?;
        let baseline = Baseline::of(&self.world);
        self.start_with_wrong_clocks().await?;
        for index in 0..self.world.hosts.len() {
            self.traffic.host_up(index, &self.world.hosts[index].applications);
        }
        let begin = Instant::now();
        for (number, timed) in self.scenario.faults.clone().iter().enumerate() {
            self.plan(begin + Duration::from_millis(timed.at_ms), Step::Begin(number));
        }
        self.plan(begin, Step::Check);
        self.plan(begin + COMMAND_EVERY, Step::Command);
        self.until(begin + Duration::from_secs(self.scenario.seconds)).await;
        self.quiet().await;
        self.converge(&baseline).await?;
        self.end_flows().await;
        self.await_renewals().await?;
        self.check(|check, input| check.end(input));
        self.await_ok_status().await;
        Ok(())
    }

    fn plan(&mut self, at: Instant, step: Step) {
        self.steps += 1;
        self.schedule.insert((at, self.steps), step);
    }

    /// Runs the steps that are planned until `end`.
    async fn until(&mut self, end: Instant) {
        loop {
            let next = self.schedule.keys().next().map_or(end, |(at, _)| *at);
            tokio::select! {
                biased;
                Some(node) = self.votes.recv() => self.voted(node),
                () = tokio::time::sleep_until(next.min(end)) => {
                    if next > end || Instant::now() > end {
                        return;
                    }
                    if let Some((_, step)) = self.schedule.pop_first() {
                        self.step(step).await;
                    } else {
                        return;
                    }
                }
            }
        }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Begin(number) => self.begin(number).await,
            Step::End(number) => {
                self.log.note(format_args!("fault {number} ends"));
                self.faults.end(number, &self.world);
            }
            Step::Start(index) => self.start(index).await,
            Step::Drain(index, draining) => self.drain(index, draining).await,
            Step::Reload(index) => self.continue_reload(index).await,
            Step::Supervise => self.supervise(),
            Step::Data(step) => self.continue_data_event(step),
            Step::Check => {
                self.findings.expect("world", self.clients.follow(&self.world));
                self.check(|check, input| check.step(input));
                self.check_orders();
                self.check_data().await;
                self.plan(Instant::now() + CHECK_INTERVAL, Step::Check);
            }
            Step::Command => {
                self.command();
                self.plan(Instant::now() + COMMAND_EVERY, Step::Command);
            }
        }
    }

    /// Has every check look at the world as it is now.
    fn check(&mut self, look: impl Fn(&mut dyn Check, &CheckInput<'_>)) {
        let down = self.world.hosts.iter().any(|host| host.node.is_none());
        let input = CheckInput {
            world: &self.world,
            faulty: down || Instant::now() < self.faulty_until,
            flows: &self.traffic.flows(),
            findings: &self.findings,
        };
        for check in &mut self.checks {
            look(check.as_mut(), &input);
        }
    }

    async fn begin(&mut self, number: usize) {
        let Some(timed) = self.scenario.faults.get(number) else { return };
        let fault = timed.fault.clone();
        let now = Instant::now();
        self.log.note(format_args!("fault {number}: {fault:?}"));
        if !matches!(
            fault,
            Fault::Drain { .. }
                | Fault::Tamper { .. }
                | Fault::Deploy(_)
                | Fault::Update { .. }
                | Fault::Reload { .. }
                | Fault::FullBuffers { .. }
        ) {
            self.faulty_until = self.faulty_until.max(now + fault.lasts());
        }
        match fault {
            Fault::Crash { host, for_ms } => self.down(host, Duration::from_millis(for_ms), World::crash),
            Fault::Kill { host, for_ms } => self.down(host, Duration::from_millis(for_ms), World::kill),
            Fault::Restart { host, for_ms } => self.restart(host, Duration::from_millis(for_ms)).await,
            Fault::Upgrade { host, for_ms } => {
                self.world.install(host, Level::NEWEST);
                self.restart(host, Duration::from_millis(for_ms)).await;
            }
            Fault::Pause { host, for_ms } => self.world.pause(host, Duration::from_millis(for_ms)),
            Fault::Election { for_ms, voter_for_ms } => {
                if let Some(leader) = self.world.leader() {
                    self.down(leader, Duration::from_millis(for_ms), World::crash);
                    // Votes that were cast before do not count.
                    while self.votes.try_recv().is_ok() {}
                    self.next_voter_downtime = Some(Duration::from_millis(voter_for_ms));
                }
            }
            Fault::Drain { host, for_ms } => {
                self.plan(now, Step::Drain(host, true));
                self.plan(now + Duration::from_millis(for_ms), Step::Drain(host, false));
            }
            Fault::Reload { host, for_ms, mishap } => self.begin_reload(host, Duration::from_millis(for_ms), mishap),
            Fault::ClockSet { host, .. } => self.world.hosts[host].clock.set_wall_ahead(0),
            Fault::Update { crashes_after_ms } => self.begin_update(crashes_after_ms),
            Fault::Deploy(deploy) => deploy.propose(number, &self.world),
            Fault::Data(event) => self.begin_data_event(number, event),
            path_fault => {
                let end = now + path_fault.lasts();
                self.faults.begin(number, path_fault, &self.world);
                self.plan(end, Step::End(number));
            }
        }
    }

    /// Takes a running host down, and plans its return.
    fn down(&mut self, index: usize, duration: Duration, how: impl FnOnce(&mut World, usize)) {
        if self.world.hosts[index].node.is_none() {
            return;
        }
        self.reloads.remove(&index);
        how(&mut self.world, index);
        self.traffic.host_down(index);
        self.log.note(format_args!("{} is down", self.world.hosts[index].name));
        self.plan(Instant::now() + duration, Step::Start(index));
    }

    async fn restart(&mut self, index: usize, duration: Duration) {
        if self.world.hosts[index].node.is_none() {
            return;
        }
        self.reloads.remove(&index);
        self.traffic.break_flows(index);
        self.clients.leave(index, &self.world);
        if tokio::time::timeout(STOP_WITHIN, self.world.stop(index)).await.is_err() {
            let name = self.world.hosts[index].name.clone();
            self.findings.add("supervision", format!("{name} did not stop within {} s", STOP_WITHIN.as_secs()));
        }
        self.traffic.host_down(index);
        self.log.note(format_args!("{} has stopped", self.world.hosts[index].name));
        self.plan(Instant::now() + duration, Step::Start(index));
    }

    async fn start(&mut self, index: usize) {
        if self.world.hosts[index].node.is_some() || self.reloads.contains_key(&index) {
            return;
        }
        match self.world.start(index).await {
            Ok(()) => {
                self.log.note(format_args!("{} is up", self.world.hosts[index].name));
                self.check(|check, input| check.started(index, input));
                self.traffic.host_up(index, &self.world.hosts[index].applications);
            }
            // As systemd does.
            Err(_) if self.faults.fills_disk(index) => self.plan(Instant::now() + CHECK_INTERVAL, Step::Start(index)),
            Err(error) => {
                let name = self.world.hosts[index].name.clone();
                self.findings.add("store", format!("{name} failed to start from its disk: {error}"));
            }
        }
    }

    /// A control node has voted; an election fault takes it down at that moment.
    fn voted(&mut self, node: NodeId) {
        if let (Some(index), Some(duration)) = (self.world.index_of(node), self.next_voter_downtime.take()) {
            self.down(index, duration, World::crash);
        }
    }

    /// Ends all faults.
    async fn quiet(&mut self) {
        self.log.note(format_args!("ending all faults"));
        self.next_voter_downtime = None;
        self.schedule.retain(|_, step| matches!(step, Step::Check | Step::Command | Step::Reload(_) | Step::Supervise));
        for index in 0..RELAYS {
            self.plan(Instant::now(), Step::Drain(index, false));
        }
        self.faults.clear(&self.world);
        self.end_data_faults();
        for index in 0..self.world.hosts.len() {
            self.start(index).await;
        }
        self.faulty_until = Instant::now();
    }

    async fn converge(&mut self, baseline: &Baseline) -> Result<(), String> {
        let since = Instant::now();
        loop {
            self.until(Instant::now() + CHECK_INTERVAL).await;
            match convergence::converged(&self.world, baseline, &self.traffic, since)
                .and_then(|()| self.clients.are_served(since))
                .and_then(|()| level::has_risen(&self.world))
                .and_then(|()| self.update_has_ended())
                .and_then(|()| rollouts::have_settled(&self.world))
                .and_then(|()| self.data_has_settled(since))
            {
                Ok(()) => {
                    self.converged_after = Some(since.elapsed());
                    self.log.note(format_args!("the cluster has converged"));
                    return Ok(());
                }
                Err(missing) if since.elapsed() >= CONVERGE_WITHIN => {
                    let seconds = CONVERGE_WITHIN.as_secs();
                    self.findings.add("convergence", format!("{seconds} s after all faults ended: {missing}"));
                    return Ok(());
                }
                Err(_) => {}
            }
        }
    }

    async fn end_flows(&mut self) {
        self.traffic.stop();
        // The last entries have time to reach every member before their states are compared.
        self.schedule.retain(|_, step| !matches!(step, Step::Command));
        let now = Instant::now();
        let limit = self.traffic.pauses_end().map_or(now, |end| end.max(now)) + END_WITHIN;
        while Instant::now() < limit && !self.traffic.flows().iter().all(|flow| flow.is_over()) {
            self.until(Instant::now() + CHECK_INTERVAL).await;
        }
        self.until(Instant::now() + CHECK_INTERVAL).await;
        let has_lanes = |host: &SimHost| host.node.as_ref().is_some_and(|node| node.relays().flows.has_lanes());
        let limit = Instant::now() + TRUNKS_END_WITHIN;
        while Instant::now() < limit && self.world.hosts.iter().any(has_lanes) {
            self.until(Instant::now() + CHECK_INTERVAL).await;
        }
    }

    fn report(self) -> Report {
        let flows = self.traffic.flows();
        let bytes = flows.iter().map(|flow| flow.with(|state| state.got.iter().sum::<u64>())).sum();
        let longest_stall = flows.iter().map(|flow| flow.with(|state| state.longest_stall)).max().unwrap_or_default();
        Report {
            scenario: self.scenario,
            lasted: self.began.elapsed(),
            took: Duration::ZERO,
            event_log: self.log.traced(),
            datagrams: self.datagrams.load(Ordering::Relaxed),
            flows: flows.len(),
            bytes,
            longest_stall,
            commands: self.raft.acknowledgements(),
            converged_after: self.converged_after,
            findings: self.findings.all(),
        }
    }
}
