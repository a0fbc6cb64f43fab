//! The link steps of the demo. While traffic runs through the link, the active relay is killed, a relay is drained, and
//! both ends are reloaded. [`Options`] sets how often each step runs.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use postroad_host::output::{errors::Failure, format, progress::ProgressOutput};
use tokio::{
    net::TcpListener,
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{
    Options, drain,
    fleet::{Fleet, Role},
    reload,
    report::{Direction, Event, Report, milliseconds},
    setup::{CONSUMER, TARGET},
    status::NodeStatus,
    story, target,
    timeouts::WAIT_TIMEOUT,
    traffic::{self, Flows, Traffic},
    waits::{CHECK_INTERVAL, check_nodes_and_flows, let_traffic_run, next_relay},
};

/// How long traffic runs undisturbed before each kill, as a baseline.
const QUIET: Duration = Duration::from_secs(2);
/// How long a killed relay stays down. A shorter stall shows that the flows have moved instead of waiting for the
/// relay.
const RELAY_DOWNTIME: Duration = Duration::from_secs(2);

/// The running traffic, which stops when this is dropped.
#[derive(Debug)]
pub struct RunningTraffic {
    /// The state that both ends share.
    pub traffic: Arc<Traffic>,
    /// The consumer's flows.
    pub flows: Flows,
    helpers: Vec<AbortHandle>,
}

impl RunningTraffic {
    /// Opens the flows, serves them, and shows their progress.
    pub fn start(
        traffic: Arc<Traffic>,
        link_port: u16,
        listener: &Arc<TcpListener>,
        progress: &ProgressOutput,
    ) -> Self {
        let serving = tokio::spawn(target::serve(Arc::clone(listener), Arc::clone(&traffic))).abort_handle();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, link_port));
        let flows = traffic::open(address, &traffic);
        let showing = tokio::spawn(show_progress(Arc::clone(&traffic), progress.clone())).abort_handle();
        Self { traffic, flows, helpers: vec![serving, showing] }
    }
}

impl Drop for RunningTraffic {
    fn drop(&mut self) {
        for helper in &self.helpers {
            helper.abort();
        }
    }
}

async fn show_progress(traffic: Arc<Traffic>, progress: ProgressOutput) {
    if traffic.upload.bytes == 0 {
        return;
    }
    let began = Instant::now();
    while traffic.share() < 1.0 {
        let share = traffic.share();
        let bytes = share * (traffic.upload.bytes + traffic.download.bytes) as f64;
        let speed = format::bytes((bytes / began.elapsed().as_secs_f64().max(0.1)) as u64);
        let responses = format::count(traffic.answers.load(Ordering::Relaxed));
        progress.progress(share, &format!("{:.0} % · {speed}/s · {responses} messages echoed", share * 100.0));
        sleep(CHECK_INTERVAL).await;
    }
    progress.end_progress();
}

/// Runs the traffic to its end, and meanwhile kills and drains relays and reloads both ends.
///
/// # Errors
/// If a step fails or times out, a node exits, or a flow breaks during the steps. A flow that breaks after the last
/// step is only listed in the report.
pub async fn show(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
    options: &Options,
) -> Result<Report, Failure> {
    let began = Instant::now();
    let traffic = Traffic::new(options.transfer_bytes, options.flows);
    let mut running = RunningTraffic::start(Arc::clone(&traffic), fleet.link_port, listener, progress);
    let bytes = format::bytes(options.transfer_bytes);
    let flows = options.flows;
    story::note(
        progress,
        &format!("it carries {bytes} in each direction, plus small messages on {flows} more flows (TCP connections)"),
    );
    let mut events = Vec::new();
    for _ in 0..options.deaths {
        let_traffic_run(fleet, &traffic, QUIET).await?;
        events.push(kill_and_restart_relay(fleet, progress, &traffic).await?);
    }
    let mut drains = Vec::new();
    for _ in 0..options.drains {
        let_traffic_run(fleet, &traffic, QUIET / 2).await?;
        drains.push(drain::drain(fleet, progress, &traffic).await?);
    }
    let mut reloads = Vec::new();
    for _ in 0..options.reloads {
        let_traffic_run(fleet, &traffic, QUIET / 4).await?;
        reloads.push(reload::reload(fleet, progress, &traffic).await?);
    }
    let_traffic_run(fleet, &traffic, QUIET / 2).await?;
    traffic.pace.full_speed();
    finish_transfers(fleet, &traffic, &mut running.flows).await?;
    let transfer_took = began.elapsed();
    progress.end_progress();
    close_message_flows(&traffic, &mut running.flows).await;
    Ok(Report { drains, reloads, ..report(&traffic, events, transfer_took) })
}

/// Waits until the transfers finish, and fails only if they stop making progress. A broken transfer is left to the
/// report.
async fn finish_transfers(fleet: &mut Fleet, traffic: &Traffic, flows: &mut Flows) -> Result<(), Failure> {
    loop {
        let share_before = traffic.share();
        let ended = timeout(WAIT_TIMEOUT, async { while flows.transfers.join_next().await.is_some() {} }).await;
        if ended.is_ok() || !traffic.faults().is_empty() {
            return Ok(());
        }
        if traffic.share() <= share_before {
            let percent = share_before * 100.0;
            let message = format!("the transfer has been stalled at {percent:.0} % for {} s", WAIT_TIMEOUT.as_secs());
            return Err(fleet.with_log(Failure::failed("DEMO_STALLED", message), CONSUMER));
        }
    }
}

/// Closes the flows of small messages, and waits until the target has seen every flow close. The report shows how many
/// did not.
async fn close_message_flows(traffic: &Traffic, flows: &mut Flows) {
    traffic.end_chats();
    let all = async {
        while flows.chats.join_next().await.is_some() {}
        while traffic.faults().is_empty() && traffic.clean_ends.load(Ordering::Relaxed) < traffic.flows() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    // After the timeout the count of clean ends shows what is missing.
    let _ = timeout(WAIT_TIMEOUT, all).await;
}

fn report(traffic: &Traffic, events: Vec<Event>, transfer_took: Duration) -> Report {
    Report {
        upload: Direction::of(&traffic.upload),
        download: Direction::of(&traffic.download),
        transfer_took,
        chatty_flows: traffic.chats.len() as u64,
        answers: traffic.answers.load(Ordering::Relaxed),
        flows: traffic.flows(),
        clean_ends: traffic.clean_ends.load(Ordering::Relaxed),
        faults: traffic.faults(),
        events,
        drains: Vec::new(),
        reloads: Vec::new(),
        blocked: None,
        takeover: None,
        longest_stall: traffic.ever(),
        took: Duration::ZERO,
    }
}

/// Kills the relay in use and restarts it.
async fn kill_and_restart_relay(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    traffic: &Traffic,
) -> Result<Event, Failure> {
    let what = "a relay carries the flows and a spare relay is ready";
    let carried = |seen: &NodeStatus| seen.in_use().is_some() && seen.has_spares();
    let observed = fleet.wait_until(CONSUMER, what, WAIT_TIMEOUT, carried).await?;
    let relay = observed.in_use().unwrap_or_default().to_owned();
    let flows = observed.flows_of(&relay);
    traffic.begin_window();
    let died = Instant::now();
    let pid = fleet.kill(&relay)?;
    let who = match fleet.member(&relay)?.role {
        Role::Control => format!("the relay on {relay}"),
        Role::Relay | Role::Node => format!("the relay {relay}"),
    };
    story::injected_failure(
        progress,
        &format!("{who} is killed (SIGKILL to process {pid}) while it carries {flows} flows"),
    );
    let_traffic_run(fleet, traffic, RELAY_DOWNTIME).await?;
    let moved_to = next_relay(fleet, &relay).await?;
    fleet.start(&relay)?;
    let back_after = ready_again(fleet, &relay, died).await?;
    check_nodes_and_flows(fleet, traffic)?;
    let stall = traffic.window();
    let stall_ms = milliseconds(stall);
    story::observed(
        progress,
        &format!("the flows moved to {moved_to}: longest stall {stall_ms} ms, no data lost; {relay} is back"),
    );
    Ok(Event { relay, pid, flows, moved_to: Some(moved_to), stall, back_after })
}

/// Waits until a restarted relay is usable: both of the link's nodes have a session with it, and their circuit has a
/// second relay to fail over to.
///
/// # Errors
/// Fails on timeout.
pub async fn ready_again(fleet: &mut Fleet, relay: &str, since: Instant) -> Result<Duration, Failure> {
    let what = format!("{relay} is ready again");
    if fleet.member(relay)?.role == Role::Control {
        fleet.wait_until(relay, &what, WAIT_TIMEOUT, NodeStatus::has_leader).await?;
    }
    // If it does not restart, the failure shows the relay's own log.
    for node in [TARGET, CONSUMER] {
        let reached = fleet.wait_until(node, &what, WAIT_TIMEOUT, |seen| seen.reaches(relay)).await;
        reached.map_err(|failure| fleet.with_log(Failure { hint: None, ..failure }, relay))?;
    }
    fleet.wait_until(CONSUMER, "the circuit has a spare path again", WAIT_TIMEOUT, NodeStatus::has_spares).await?;
    Ok(since.elapsed())
}
