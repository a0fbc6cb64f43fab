//! `postroad demo`: runs a complete cluster of real processes on loopback, and shows how each capability works.
//!
//! | Section | Steps |
//! |---|---|
//! | Cluster | [`setup`] creates the cluster, and `election` kills its leader |
//! | Links | [`scenario`] kills relays, [`drain`] drains a relay, and `reload` reloads both ends |
//! | Health | `block` blocks one zone from reaching a server |
//! | Workloads | [`takeover`] kills a workload's node, and `bad_deploy` deploys a broken version |
//! | Database balancer | `database` promotes a new primary |
//! | Media balancer | `media::new_table` publishes a new version of the table |
//! | Actors | `supervision` makes an actor fail |
//!
//! The other modules support these steps:
//!
//! - [`fleet`] manages the processes, using [`child`], [`ports`] and `delay_proxy`. [`status`] queries their state, and
//!   `configuration` changes a node's file.
//! - [`traffic`] and [`target`] are the applications at the two ends of the link. [`test_data`] generates their data,
//!   and [`stall_meter`] measures their stalls.
//! - `story` prints the narration, and [`report`] holds the results.
//! - `waits` waits while traffic runs, and `timeouts` and `deadline` limit all waits.
//! - [`interactive`] keeps the cluster running after the last step.
//! - [`media`] is also a separate demo. `lifetime` starts and stops both demos.

mod bad_deploy;
mod block;
pub mod child;
mod configuration;
mod database;
mod deadline;
pub(crate) mod delay_proxy;
pub mod drain;
mod election;
pub mod fleet;
pub mod interactive;
mod lifetime;
pub mod media;
pub mod member;
pub mod ports;
mod reload;
pub mod report;
pub mod scenario;
pub mod setup;
pub mod stall_meter;
pub mod status;
mod story;
mod supervision;
pub mod takeover;
pub mod target;
pub mod test_data;
mod timeouts;
pub mod traffic;
mod waits;

use std::{
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, Instant},
};

use postroad_host::output::{errors::Failure, format, progress::ProgressOutput, result::Output};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

use database::Database;
use fleet::Fleet;
use media::new_table::{self, MediaRelays};
use report::{Report, STALL_MAX, milliseconds};

/// Whether this is a debug build, such as `cargo run` produces, which is many times slower than a release build.
pub(crate) const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);

/// The options of the demo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Exit after the last step instead of leaving the cluster running.
    pub once: bool,
    /// Keep the directory.
    pub keep: bool,
    /// Enable the forms on the consoles' Audit page.
    pub act: bool,
    /// The size of the transfer, each way.
    pub transfer_bytes: u64,
    /// How many flows of small messages there are.
    pub flows: u64,
    /// How many times the relay in use is killed.
    pub deaths: u32,
    /// How many times the relay in use is drained.
    pub drains: u32,
    /// How many times both ends of the link are reloaded.
    pub reloads: u32,
    /// How many times a server is blocked from one zone.
    pub blocks: u32,
    /// How many times the node of a workload is killed.
    pub takeovers: u32,
    /// The minimum round-trip time between two nodes.
    pub round_trip: Duration,
}

impl Options {
    /// Whether all steps are enabled. A run that disables a step is meant to measure or test the others, so it also
    /// skips the steps that have no option: the election, the balancers and the actor restart.
    const fn runs_all_steps(&self) -> bool {
        self.deaths > 0 && self.drains > 0 && self.reloads > 0 && self.blocks > 0 && self.takeovers > 0
    }
}

/// The JSON results of the steps that are not part of the [`Report`]. Each is null if its step was skipped.
#[derive(Default)]
struct Observations {
    election: Value,
    rollback: Value,
    database: Value,
    media: Value,
    actor: Value,
}

/// The results and resources that remain after the last step.
struct DemoResults {
    report: Report,
    observations: Observations,
    /// The servers behind the balancers keep running, so that the console shows them.
    _backends: Option<(Database, MediaRelays)>,
}

/// Runs the demo. All of its processes have exited by the time this returns.
///
/// # Errors
/// Fails if a step fails, or with `DEMO_BYTES_WRONG` or `DEMO_ENDINGS_WRONG` if the traffic was damaged. With
/// [`Options::once`], also returns `DEMO_STALLED` after the last step if a flow stalled for too long.
pub fn run(options: &Options, progress: &ProgressOutput) -> Result<Output, Failure> {
    lifetime::run(Fleet::make(options.keep)?, progress, async |fleet| {
        if options.act {
            fleet.enable_console_actions()?;
        }
        if !options.round_trip.is_zero() {
            fleet.delay(options.round_trip)?;
        }
        until_signal(fleet, options, progress).await
    })
}

async fn until_signal(fleet: &mut Fleet, options: &Options, progress: &ProgressOutput) -> Result<Output, Failure> {
    let shutdown_signal = lifetime::signals()?;
    tokio::pin!(shutdown_signal);
    let (listener, port) = listen_as_target().await?;
    let shown = tokio::select! {
        biased;
        name = &mut shutdown_signal => return Err(lifetime::interrupted(name)),
        shown = Box::pin(show_all(fleet, options, progress, &listener, port)) => shown?,
    };
    let data = json(&shown.report, &shown.observations, fleet, options);
    if options.once {
        interactive::suggest_after_end(progress);
        if let Err(failure) = shown.report.verdict() {
            return Err(fleet.with_log(failure.details(data), setup::CONSUMER));
        }
        return Ok(Output::new(data, ""));
    }
    interactive::suggest(fleet, progress).await;
    tokio::select! {
        biased;
        _ = &mut shutdown_signal => {}
        ended = interactive::stay(fleet, progress, &listener, options.flows) => ended?,
    }
    if shown.report.takeover.is_some() {
        interactive::stop_workload(fleet, progress).await?;
    }
    Ok(lifetime::stopped(data, progress))
}

/// Binds the listener for the link's target, and returns it with its port.
async fn listen_as_target() -> Result<(Arc<TcpListener>, u16), Failure> {
    let failed = |error| {
        Failure::failed("DEMO_NO_PORTS", format!("could not listen for the link's target on 127.0.0.1: {error}"))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    Ok((Arc::new(listener), port))
}

/// Runs all steps. `listener` is the link's target, on `port`.
async fn show_all(
    fleet: &mut Fleet,
    options: &Options,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
    port: u16,
) -> Result<DemoResults, Failure> {
    let began = Instant::now();
    let mut observations = Observations::default();
    let count = fleet.members().len();
    let directory = fleet.directory.display();
    progress.line(format!("{}: {count} nodes on this machine, in {directory}", progress.style().heading("Postroad")));
    progress.line("Each node is a real process. ✗ marks an injected failure, → a planned change, and ✓ the result.");
    if IS_DEBUG_BUILD {
        progress
            .line("This is a debug build, so the load is lighter and the pauses are longer than in a release build.");
    }

    story::heading(progress, "Cluster: nodes join through seed addresses and elect a leader");
    setup::form_cluster(fleet, progress).await?;
    if options.runs_all_steps() {
        observations.election = election::show(fleet, progress).await?;
    }

    story::heading(progress, "Links: a connection survives the loss of its relay");
    open_link(fleet, progress, listener, port).await?;
    let mut report = scenario::show(fleet, progress, listener, options).await?;
    if let Err(failure) = report.check_delivery() {
        report.took = began.elapsed();
        let data = json(&report, &observations, fleet, options);
        return Err(fleet.with_log(failure.details(data), setup::CONSUMER));
    }
    print_delivery(&report, progress);

    if options.blocks > 0 {
        story::heading(progress, "Health: nodes detect a blocked server by vote");
        report.blocked = Some(block::show(fleet, progress).await?);
    }

    if options.takeovers > 0 {
        story::heading(progress, "Workloads: a program fails over, and a bad deploy is rolled back");
        if let Some((takeover, ingress)) = takeover::show(fleet, progress).await? {
            report.takeover = Some(takeover);
            observations.rollback = bad_deploy::show(fleet, progress, ingress).await?;
            // A replica outlives its node by a few seconds, and the demo must leave nothing running.
            fleet.step(setup::FIRST, &["workload", "stop", takeover::SERVICE], None)?.run().await?;
            story::note(progress, &format!("stopped {}, because the next steps do not need it", takeover::SERVICE));
        }
    }

    let mut backends = None;
    if options.runs_all_steps() {
        story::heading(progress, "Database balancer: writes follow a new primary");
        let (database, failover) = database::show(fleet, progress).await?;
        observations.database = failover;

        story::heading(progress, "Media balancer: a new version of its table is activated");
        let (media_relays, activation) = new_table::show(fleet, progress).await?;
        observations.media = activation;
        backends = Some((database, media_relays));

        story::heading(progress, "Actors: a supervisor restarts a failed actor");
        observations.actor = supervision::show(fleet, progress, listener).await?;
    }

    report.took = began.elapsed();
    progress.line("");
    progress.line(format!("All steps took {} s.", report.took.as_secs()));
    Ok(DemoResults { report, observations, _backends: backends })
}

/// Opens the link, and responds to its probes in the meantime.
async fn open_link(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
    port: u16,
) -> Result<(), Failure> {
    let mut serving = JoinSet::new();
    serving.spawn(target::serve(Arc::clone(listener), traffic::Traffic::new(0, 0)));
    setup::open_link(fleet, progress, port).await?;
    serving.shutdown().await;
    Ok(())
}

/// Prints that all data arrived, and warns if a flow stalled for too long.
fn print_delivery(report: &Report, progress: &ProgressOutput) {
    let bytes = format::bytes(report.upload.bytes);
    let took = story::seconds(report.transfer_took);
    story::observed(
        progress,
        &format!("transferred {bytes} in each direction in {took}; the SHA-256 matches at both ends"),
    );
    let responses = format::count(report.answers);
    let flows = report.clean_ends;
    let stall = milliseconds(report.longest_stall);
    story::observed(
        progress,
        &format!("{responses} messages were echoed in order, {flows} flows closed cleanly; longest stall {stall} ms"),
    );
    if report.longest_stall > STALL_MAX {
        let allowed = STALL_MAX.as_secs();
        story::warning(
            progress,
            &format!(
                "that stall exceeded the limit of {allowed} s, probably because this machine is busy. No data was \
                 lost, and the demo continues"
            ),
        );
    }
}

/// All results, for scripts.
fn json(report: &Report, observations: &Observations, fleet: &Fleet, options: &Options) -> Value {
    let mut data = report.json(&environment_json(fleet, options));
    data["election"] = observations.election.clone();
    data["rollback"] = observations.rollback.clone();
    data["database"] = observations.database.clone();
    data["media"] = observations.media.clone();
    data["actor"] = observations.actor.clone();
    data
}

/// The paths and ports, for scripts.
fn environment_json(fleet: &Fleet, options: &Options) -> Value {
    let node = |member: &member::Member| {
        json!({
            "name": member.name,
            "role": member.role.as_str(),
            "relay": member.port.map(|_| member.address()),
            "pid": member.pid(),
            "console": format!("http://127.0.0.1:{}", member.console),
            "data": member.data,
            "log": member.log,
        })
    };
    let nodes: Vec<Value> = fleet.members().iter().map(node).collect();
    json!({
        "cluster": setup::CLUSTER,
        "link": setup::LINK,
        "directory": fleet.directory,
        "kept": options.keep,
        "nodes": nodes,
    })
}
