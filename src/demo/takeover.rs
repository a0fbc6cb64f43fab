//! Demo step: kills the node that runs a small web server, while a client sends ten requests per second.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    thread::{JoinHandle, sleep, spawn},
    time::{Duration, Instant},
};

use postroad_api::{
    compat::tolerant,
    status::workload::{WorkloadState, WorkloadStatus},
    types::Workload,
};
use postroad_host::output::{errors::Failure, format, progress::ProgressOutput};

use super::{
    deadline::Deadline,
    fleet::Fleet,
    setup::{CONSUMER, FIRST},
    story,
    timeouts::WAIT_TIMEOUT,
};

/// The workload, and the nodes that may run it.
pub(super) const SERVICE: &str = "shop-api";
const NODES: [&str; 2] = ["fra", "ams"];
/// The time between two requests.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// How long the client sends requests before the node is killed, for comparison.
const QUIET: Duration = Duration::from_secs(2);
/// The variable that makes the web server a broken version.
pub(super) const BROKEN: &str = "DEMO_BROKEN";
/// The longest request that is read.
const REQUEST_BYTES_MAX: usize = 4_096;

/// What the client noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The node that was killed.
    pub from: String,
    /// The node that took over.
    pub to: String,
    /// The longest response time.
    pub longest: Duration,
    /// The number of successful requests.
    pub answers: u64,
    /// The number of failed requests.
    pub lost: u64,
}

/// Runs the web server, which responds with its replica's epoch until it is killed.
///
/// # Errors
/// Fails if the port is in use or this is the broken version.
pub fn serve(port: u16) -> io::Result<()> {
    if std::env::var_os(BROKEN).is_some() {
        return Err(io::Error::other("this version is intentionally broken"));
    }
    let epoch = std::env::var("POSTROAD_EPOCH").unwrap_or_default();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{epoch}", epoch.len());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    // This gives the console a log line to show. The server keeps running even if nothing reads it.
    let _ = writeln!(io::stdout(), "listening on port {port}, with epoch {epoch}");
    for client in listener.incoming() {
        // A client that has disconnected needs no response.
        let _ = client.and_then(|mut client| {
            client.set_read_timeout(Some(Duration::from_secs(1)))?;
            if client.read(&mut [0; REQUEST_BYTES_MAX])? > 0 { client.write_all(response.as_bytes()) } else { Ok(()) }
        });
    }
    Ok(())
}

/// Sends one request, and returns the epoch of the replica that responded.
pub(super) fn request_epoch(port: u16) -> Option<u64> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    server.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    server.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n").ok()?;
    let mut response = String::new();
    server.read_to_string(&mut response).ok()?;
    response.lines().last()?.parse().ok()
}

/// Sends requests until a different replica has been responding for a while. Returns the longest response time, and the
/// numbers of successes and failures.
fn client(port: u16) -> JoinHandle<(Duration, u64, u64)> {
    spawn(move || {
        let mut longest = Duration::ZERO;
        let mut responses = 0;
        let mut lost = 0;
        let began = Instant::now();
        let mut first = None;
        let mut next = None;
        while next.is_none_or(|since: Instant| since.elapsed() < QUIET) && began.elapsed() < WAIT_TIMEOUT {
            let asked = Instant::now();
            match request_epoch(port) {
                Some(epoch) => {
                    responses += 1;
                    if *first.get_or_insert(epoch) != epoch {
                        next.get_or_insert_with(Instant::now);
                    }
                }
                None => lost += 1,
            }
            longest = longest.max(asked.elapsed());
            sleep(REQUEST_INTERVAL);
        }
        (longest, responses, lost)
    })
}

/// Returns two ports that are currently free.
fn ports() -> io::Result<[u16; 2]> {
    let listeners = [TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?];
    Ok([listeners[0].local_addr()?.port(), listeners[1].local_addr()?.port()])
}

/// Runs the web server as a workload, and kills its node. The workload keeps running afterwards, and clients can reach
/// it on the returned port. Returns `None` if the workload cannot run on this machine.
///
/// # Errors
/// Fails if a command fails or no node takes over.
pub(super) async fn show(fleet: &mut Fleet, progress: &ProgressOutput) -> Result<Option<(Takeover, u16)>, Failure> {
    let [port, ingress] = ports().map_err(|error| {
        Failure::failed("DEMO_NO_PORTS", format!("could not find ports for the web server on 127.0.0.1: {error}"))
    })?;
    let executable = fleet.executable().display();
    let run = format!("'{executable}' demo --web-server {port}");
    let port = port.to_string();
    let from = format!("{CONSUMER}=127.0.0.1:{ingress}");
    let add = ["workload", "add", SERVICE, "--run", &run, "--port", &port, "--from", &from, "--prove-after", "1"];
    let on: Vec<&str> = NODES.iter().flat_map(|node| ["--on", node]).collect();
    // The binary may be in a directory that no other user can read.
    let user: &[&str] = if rustix::process::geteuid().is_root() { &["--user", "root"] } else { &[] };
    let added = status(&fleet.step(FIRST, &[&add[..], &on[..], user].concat(), None)?.run().await?)?;
    if added.state != WorkloadState::Running {
        let why = added.reason.unwrap_or_default();
        story::warning(progress, &format!("no workload is shown: {why}"));
        return Ok(None);
    }
    let node = added.replicas.first().map_or_default(|replica| replica.node.clone());
    story::note(
        progress,
        &format!("{node} runs the web server {SERVICE}, and a client on {CONSUMER} sends it ten requests per second"),
    );
    let client = client(ingress);
    tokio::time::sleep(QUIET).await;
    let pid = fleet.kill(&node)?;
    story::injected_failure(
        progress,
        &format!("{node} is killed (SIGKILL to process {pid}), and its lease on {SERVICE} expires"),
    );
    // A blocking join would stall the runtime, and with it the handling of Ctrl-C.
    while !client.is_finished() {
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    let (longest, responses, lost) = client.join().unwrap_or_default();
    let to = next_node(fleet, &node).await?;
    fleet.start(&node)?;
    story::observed(progress, &format!("it failed over to {to}: {}", describe_requests(longest, responses, lost)));
    Ok(Some((Takeover { from: node, to, longest, answers: responses, lost }, ingress)))
}

/// Summarizes a client's results, as part of a sentence.
pub(super) fn describe_requests(longest: Duration, responses: u64, lost: u64) -> String {
    let requests = format::count(responses + lost);
    format!("{lost} of {requests} requests failed, and the slowest took {}", story::seconds(longest))
}

/// Waits until the cluster reports the workload on another node than `killed`, and returns that node.
async fn next_node(fleet: &mut Fleet, killed: &str) -> Result<String, Failure> {
    let deadline = Deadline::new("another node runs the workload", FIRST);
    loop {
        let shown = status(&fleet.step(FIRST, &["workload", "show", SERVICE], None)?.run().await?)?;
        if let Some(replica) = shown.replicas.into_iter().find(|replica| replica.node != killed) {
            return Ok(replica.node);
        }
        deadline.pause(fleet).await?;
    }
}

pub(super) fn status(response: &serde_json::Value) -> Result<WorkloadStatus, Failure> {
    let workload = tolerant::known::<Workload>(response).ok().and_then(|workload| workload.status);
    workload.ok_or_else(|| Failure::failed("DEMO_STATUS_UNKNOWN", format!("{SERVICE} has an unknown status")))
}
