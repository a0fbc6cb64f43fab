//! The interactive phase after the last step. The cluster keeps running, and the user can kill nodes to see the effect.

use std::{
    net::Ipv4Addr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use postroad_admin::console::{
    actions::{self, ActionFiles},
    prose::wrap,
};
use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use super::{
    fleet::{Fleet, Role},
    member::Member,
    report::milliseconds,
    scenario::{RunningTraffic, ready_again},
    setup::{CONSUMER, FIRST},
    story, takeover, target,
    traffic::{self, Traffic},
};

/// The time between two checks of the nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a killed node stays down.
const DOWNTIME: Duration = Duration::from_secs(2);
/// How long shutdown waits for the workload to stop. It is short, because the user who pressed Ctrl-C is waiting.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps flows of small messages running and restarts killed nodes, until the future is dropped.
///
/// # Errors
/// Fails if a node does not restart.
pub async fn stay(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
    flows: u64,
) -> Result<(), Failure> {
    loop {
        let traffic = Traffic::new(0, flows);
        let running = RunningTraffic::start(Arc::clone(&traffic), fleet.link_port, listener, progress);
        loop {
            let ended = fleet.ended();
            if !ended.is_empty() {
                back(fleet, progress, &traffic, ended).await?;
                traffic.begin_window();
            } else if traffic.faults().is_empty() {
                sleep(CHECK_INTERVAL).await;
            } else {
                break;
            }
        }
        let faults = traffic.faults();
        let first = faults.first().map_or_default(|fault| fault.message().to_owned());
        let count = faults.len().min(flows as usize);
        let broke = format!("{count} of {flows} flows broke, as expected when the node at one end dies: {first}");
        progress.line(wrap(&format!("  {} ", progress.style().bad("✗")), &broke).join("\n"));
        drop(running);
        wait_for_link(fleet, progress, listener).await?;
        progress.line(format!("  {} the link works again, and {flows} flows are open", progress.style().good("✓")));
    }
}

/// Waits until the link carries data again, and restarts any node that exits in the meantime.
async fn wait_for_link(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
) -> Result<(), Failure> {
    let nothing = Traffic::new(0, 0);
    let serving = tokio::spawn(target::serve(Arc::clone(listener), Arc::clone(&nothing)));
    let address = (Ipv4Addr::LOCALHOST, fleet.link_port).into();
    while traffic::probe(address, DOWNTIME).await.is_err() {
        let ended = fleet.ended();
        if ended.is_empty() {
            sleep(CHECK_INTERVAL).await;
        } else {
            back(fleet, progress, &nothing, ended).await?;
        }
    }
    serving.abort();
    Ok(())
}

async fn back(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    traffic: &Traffic,
    ended: Vec<(&'static str, String)>,
) -> Result<(), Failure> {
    let style = progress.style();
    let died = Instant::now();
    for (name, status) in &ended {
        let again = DOWNTIME.as_secs();
        progress.line(format!(
            "  {} {} exited ({status}); restarting it in {again} s",
            style.bad("✗"),
            style.heading(name)
        ));
    }
    sleep(DOWNTIME).await;
    for (name, _) in &ended {
        fleet.start(name)?;
        if fleet.member(name)?.role == Role::Node {
            // Probing the link will show whether this node works again.
            progress.line(format!("  {} {name} restarted", style.good("✓")));
            continue;
        }
        let back_after = ready_again(fleet, name, died).await?;
        progress.line(format!(
            "  {} longest stall {}; {name} is ready again after {}",
            style.good("✓"),
            style.heading(format!("{} ms", milliseconds(traffic.window()))),
            postroad_host::output::format::duration(back_after),
        ));
    }
    Ok(())
}

/// Prints suggestions for what to try while the cluster is running.
pub async fn suggest(fleet: &Fleet, progress: &ProgressOutput) {
    let program = std::env::current_exe().unwrap_or_else(|_| Path::new("postroad").to_path_buf());
    let program = program.display();
    let in_use = fleet.status(CONSUMER).await.ok().and_then(|seen| seen.in_use().map(str::to_owned));
    let victim = in_use.and_then(|name| Some((name.clone(), fleet.member(&name).ok()?.pid()?)));
    next(progress);
    story::note(
        progress,
        "The cluster keeps running with open flows until you press Ctrl-C. Any node that you kill is restarted:",
    );
    story::to_copy(progress, &format!("{program} --data {} status", fleet.directory.join(FIRST).display()));
    if let Some((name, pid)) = victim {
        let comment = progress.style().dim(format!("# {name}, the link's relay"));
        story::to_copy(progress, &format!("kill -9 {pid}    {comment}"));
    }
    if let Some(first) = fleet.members().first() {
        suggest_console(first, progress);
    }
    suggest_replay(progress);
}

/// Prints the console's URL. It contains a token instead of a session key, which would become invalid if the user
/// killed this node.
fn suggest_console(member: &Member, progress: &ProgressOutput) {
    let url = format!("http://127.0.0.1:{}", member.console);
    let name = "demo".parse().expect("valid name");
    match ActionFiles::within(&member.data).make_token(&name, actions::Role::Operate) {
        Ok(token) => {
            story::note(
                progress,
                "The console shows every node and its actors. You can start or move the workload there:",
            );
            story::to_copy(progress, &format!("{url}/#key={token}"));
        }
        Err(failure) => {
            story::warning(
                progress,
                &format!("the console is read-only, because a token could not be created: {failure}"),
            );
            story::to_copy(progress, &url);
        }
    }
}

/// Stops the workload before exiting. The user may have restarted it, and a replica outlives its node.
pub(super) async fn stop_workload(fleet: &Fleet, progress: &ProgressOutput) -> Result<(), Failure> {
    let step = fleet.step(FIRST, &["workload", "stop", takeover::SERVICE], None)?;
    if !matches!(timeout(STOP_TIMEOUT, step.run()).await, Ok(Ok(_))) {
        story::warning(
            progress,
            &format!("if {} was running, it will exit automatically within a few minutes", takeover::SERVICE),
        );
    }
    Ok(())
}

/// Prints suggestions for a run that exits after the last step.
pub(super) fn suggest_after_end(progress: &ProgressOutput) {
    next(progress);
    story::note(
        progress,
        "The console shows every node, with its actors and their messages. It stops when this run ends.",
    );
    story::note(progress, "Without --once, the cluster keeps running and the console's URL is printed here.");
    suggest_replay(progress);
}

fn suggest_replay(progress: &ProgressOutput) {
    story::note(
        progress,
        "The same actors run in a simulator with injected faults. To replay a simulation from a checkout:",
    );
    story::to_copy(progress, "cargo run --bin simulations -- replay 17");
}

/// Prints what to do after the demo.
pub fn next(progress: &ProgressOutput) {
    story::heading(progress, "Next");
    story::note(progress, "Set up your own servers with postroad setup; see docs/getting-started.md.");
}
