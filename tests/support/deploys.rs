//! Rolls out a new version of a web server with three replicas, while a client sends ten requests per second. The tests
//! and the benchmark share this scenario.

use std::{
    collections::BTreeSet,
    fmt, fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle, sleep},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::Value;

use super::{
    hosts::{CommandOutput, Hosts, WAIT_TIMEOUT},
    networks::Networks,
    workloads::cluster_on,
};

/// The first three hosts are control nodes, and the last three run the replicas.
const HOSTS: [&str; 5] = ["ams-1", "fra-1", "web-1", "web-2", "web-3"];
const LEADER: usize = 0;
/// The host that runs the ingress, the client and the commands. It is a control node but not the leader.
const FRONT: usize = 1;
/// A host that is not a control node and is not used by the operator.
const MEMBER: usize = 4;

/// The port of the ingress.
const INGRESS: u16 = 8000;

const ASK_EVERY: Duration = Duration::from_millis(100);

/// The web server. It records when it starts, when its defect begins, and each request to which it returns an error.
/// Replicas outlive their nodes, so it exits when the test's directory is removed.
const SERVER: &str = "#!/usr/bin/python3
import http.server, os, sys, threading, time
VERSION, AFTER = os.environ['VERSION'], int(os.environ.get('AFTER', 0))
def note(file: str, text: str) -> None:
    with open('DIR/' + file, 'a') as lines:
        lines.write(text + '\\n')
def defect() -> None:
    print('version', VERSION, 'is broken', flush=True)
    note('defect', str(int(time.time() * 1000)))
    broken.set()
def watch() -> None:
    while os.path.exists(sys.argv[0]):
        time.sleep(1)
    os._exit(0)
class Replica(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if VERSION == 'unhealthy' and first.acquire(blocking=False):
            threading.Timer(AFTER, defect).start()
        is_wrong = broken.is_set()
        if is_wrong:
            note('wrong', self.path)
        if VERSION == 'hang':
            threading.Event().wait()
        self.send_response(500 if is_wrong else 200)
        self.send_header('Content-Length', str(len(VERSION)))
        self.end_headers()
        self.wfile.write(VERSION.encode())
    def log_message(self, *arguments: object) -> None:
        pass
broken, first = threading.Event(), threading.Lock()
note('started-' + VERSION, os.readlink('/proc/self/ns/net'))
if VERSION in ('crash', 'hang'):
    defect()
if VERSION == 'crash':
    sys.exit(7)
threading.Thread(target=watch, daemon=True).start()
http.server.ThreadingHTTPServer(('127.0.0.1', 8080), Replica).serve_forever()
";

/// What the new version does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Exits immediately.
    Crash,
    /// Responds normally at first, and later with status 500.
    Unhealthy,
    /// Accepts connections but never responds.
    Hang,
    Good,
}

#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub version: Version,
    pub kills_leader: bool,
    /// The number of seconds after which the unhealthy version starts to fail.
    pub unhealthy_after: u32,
    /// Flags for the update command that override the defaults.
    pub flags: &'static str,
}

/// What the client, the command and the replicas observed during an update.
#[derive(Debug)]
pub struct Deploy {
    pub case: Case,
    pub command: CommandOutput,
    pub requests: usize,
    /// The number of requests that the new version served successfully. Proving a revision without any means little.
    pub answered_by_new: usize,
    /// The path and the error of each failed request.
    pub lost: Vec<(String, String)>,
    /// The paths for which the new version returned an error.
    wrong: BTreeSet<String>,
    /// How many hosts have ever started the new version.
    pub hosts_reached: usize,
    /// The versions that responded after the command finished.
    serving: BTreeSet<String>,
    /// When the new version's defect began, in milliseconds since the Unix epoch (1970).
    defect_at: Option<u64>,
}

impl Version {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Unhealthy => "unhealthy",
            Self::Hang => "hang",
            Self::Good => "good",
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.version.as_str(), if self.kills_leader { ", leader killed" } else { "" })
    }
}

/// Runs every version concurrently, with and without killing the leader. `hang_flags` apply to the version that hangs.
/// Returns `None` if network namespaces are unavailable.
pub fn all(hang_flags: &'static str) -> Option<Vec<Deploy>> {
    let cases = [Version::Crash, Version::Unhealthy, Version::Hang, Version::Good].into_iter().flat_map(|version| {
        let flags = if version == Version::Hang { hang_flags } else { "" };
        [false, true].map(|kills_leader| Case { version, kills_leader, unhealthy_after: 40, flags })
    });
    let start = |case: Case| thread::Builder::new().name(case.to_string()).spawn(move || case.run()).unwrap();
    let threads: Vec<_> = cases.map(start).collect();
    // Wait until all threads have finished and removed their networks before propagating the first panic.
    let ended: Vec<_> = threads.into_iter().map(JoinHandle::join).collect();
    ended.into_iter().map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
}

/// A cluster whose workload `api` runs a proven revision, with the default timing settings.
fn serving_cluster() -> Option<Hosts> {
    let mut hosts = cluster_on(Hosts::in_namespaces(HOSTS.len())?, SERVER);
    (FRONT..HOSTS.len()).for_each(|host| hosts.configure(host, "[workload]\nrun = \"on\"\n"));
    hosts.configure(FRONT, &format!("[http]\nlisten = \"127.0.0.1:{INGRESS}\"\n"));
    for (host, name) in HOSTS.iter().enumerate().skip(1) {
        if host < 3 {
            hosts.join_control(host, name);
            hosts.promote(host, name).done();
        } else {
            hosts.join_as(host, name, "node");
        }
    }
    let add = format!(
        "workload add api --run {} --env VERSION=old --port 8080 --health /health --replicas 3 --on web-1 --on web-2 \
         --on web-3 --from fra-1=http://example.org --prove-after 1 --detach",
        hosts.path("api").display()
    );
    hosts.cli(FRONT, &add).done();
    hosts.until(MEMBER, "workload show api", |_| true);
    hosts.cli(MEMBER, "workload wait api --timeout 120").done();
    let networks = hosts.networks();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while let Err(error) = networks.on(FRONT, || get(INGRESS, "/first")) {
        assert!(Instant::now() < deadline, "the ingress is not responding: {error}\n{}", hosts.log(FRONT));
        sleep(ASK_EVERY);
    }
    // An election on a busy machine may have chosen another node.
    while hosts.until(FRONT, "control list", |control| control["leader"].is_u64())["leader"] != 1 {
        assert!(Instant::now() < deadline + WAIT_TIMEOUT, "{} did not become the leader", HOSTS[LEADER]);
        hosts.cli(FRONT, "control step-down");
    }
    Some(hosts)
}

impl Case {
    /// Returns `None` if network namespaces are unavailable.
    pub fn run(self) -> Option<Deploy> {
        let mut hosts = serving_cluster()?;
        let version = self.version.as_str();
        let [started, defect, wrong] = [&*format!("started-{version}"), "defect", "wrong"].map(|file| hosts.path(file));
        let client = Client::start(hosts.networks(), FRONT, INGRESS);
        let line = format!(
            "workload set api --env VERSION={version} --env AFTER={} --prove-after= --timeout 240 {}",
            self.unhealthy_after, self.flags
        );
        let running = hosts.begin(FRONT, &line);
        if self.kills_leader {
            // For a bad version, the worst time to lose the leader is when a node has a failure to report.
            let moment = if self.version == Version::Good { &started } else { &defect };
            let deadline = Instant::now() + 2 * WAIT_TIMEOUT + Duration::from_secs(self.unhealthy_after.into());
            while !moment.exists() && Instant::now() < deadline {
                sleep(Duration::from_millis(10));
            }
            hosts.signal(LEADER, Signal::KILL);
        }
        let command = running.end();
        let responses = client.stop();
        let requests = responses.len();
        let answered_by_new = responses.iter().filter(|(_, response)| response.as_deref() == Ok(version)).count();
        let lost = responses.into_iter().filter_map(|(path, response)| Some((path, response.err()?))).collect();
        let serving =
            hosts.networks().on(FRONT, || (0..12).map(|_| get(INGRESS, "/last").unwrap_or_else(|why| why)).collect());
        let lines = |path| fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
        let deploy = Deploy {
            case: self,
            command,
            requests,
            answered_by_new,
            lost,
            wrong: lines(&wrong).into_iter().collect(),
            hosts_reached: BTreeSet::from_iter(lines(&started)).len(),
            serving,
            defect_at: lines(&defect).first().and_then(|time| time.parse().ok()),
        };
        let history = hosts.until(MEMBER, "workload history api", |history| history["rollouts"][1].is_object());
        assert!(
            history["rollouts"][1]["output"].is_null(),
            "an ordinary member should not see the replicas' output: {history}"
        );
        hosts.cli(FRONT, "workload stop api");
        Some(deploy)
    }
}

impl Deploy {
    fn rollout(&self) -> &Value {
        &self.command.json["data"]["rollout"]
    }

    /// Asserts the guarantees that operators rely on. Timing is left to the benchmark.
    #[track_caller]
    pub fn check(&self) {
        let Self { case, command, .. } = self;
        let is_good = case.version == Version::Good;
        let data = &command.json["data"];
        let printed = format!("{case}: {}", command.text);
        let expected = if is_good { (0, "done", "done", 2, 3) } else { (1, "failed", "rolled-back", 1, 1) };
        let [outcome, state] =
            [&data["outcome"], &self.rollout()["state"]].map(|value| value.as_str().unwrap_or_default());
        let revision = data["status"]["revision"].as_u64().unwrap_or_default();
        assert_eq!((command.exit, outcome, state, revision, self.hosts_reached), expected, "{printed}");
        assert_eq!(Vec::from_iter(&self.serving), [if is_good { "good" } else { "old" }], "{printed}");
        let unexplained: Vec<_> = self.lost.iter().filter(|(path, _)| !self.wrong.contains(path)).collect();
        assert!(self.requests > 0 && unexplained.is_empty(), "requests were lost: {unexplained:?}\n{printed}");
        for node in &HOSTS[2..] {
            assert!(command.text.contains(&format!("  {node}: ")), "the output has no line for {node}: {printed}");
        }
        if !is_good {
            let broken = format!("version {} is broken", case.version.as_str());
            assert!(data["output"].as_str().is_some_and(|output| output.contains(&broken)), "{printed}");
        }
    }

    /// Returns three durations in seconds: from the defect to the failed check, from that check to the start of the
    /// rollback, and from that check to the end of the rollback. Returns `None` for a good version.
    pub fn seconds_of_rollback(&self) -> Option<[f64; 3]> {
        let rollout = self.rollout();
        let failed = rollout["error"]["at"].as_u64()?;
        let spans = [
            (self.defect_at?, failed),
            (failed, rollout["rollback_began"].as_u64()?),
            (failed, rollout["since"].as_u64()?),
        ];
        Some(spans.map(|(from, to)| Duration::from_millis(to.saturating_sub(from)).as_secs_f64()))
    }

    /// The seconds from the change to the end of its rollout or rollback.
    pub fn seconds(&self) -> Option<f64> {
        let [began, ended] = ["began", "since"].map(|time| self.rollout()[time].as_u64());
        Some(Duration::from_millis(ended?.saturating_sub(began?)).as_secs_f64())
    }
}

/// Sends a GET request to a local port. Returns the body of a successful response, or a description of the failure.
pub fn get(port: u16, path: &str) -> Result<String, String> {
    let exchange = || {
        let mut tcp = TcpStream::connect(("127.0.0.1", port))?;
        tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
        tcp.write_all(format!("GET {path} HTTP/1.1\r\nHost: example.org\r\nConnection: close\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        tcp.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(response),
    }
}

/// A request's path and the result of [`get`].
pub type Exchange = (String, Result<String, String>);

/// Starts ten requests per second, without waiting for earlier responses.
pub struct Client {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Exchange>>>,
}

impl Client {
    pub fn start(networks: Networks, host: usize, port: u16) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&is_over);
        let ask = move || {
            let began = Instant::now();
            let mut requests = Vec::new();
            for number in (0..).take_while(|_| !seen.load(Ordering::Relaxed)) {
                sleep((ASK_EVERY * number).saturating_sub(began.elapsed()));
                let path = format!("/?{number}");
                let request = thread::Builder::new().stack_size(128 << 10).spawn(move || {
                    let response = get(port, &path);
                    (path, response)
                });
                requests.push(request.unwrap());
            }
            requests.into_iter().map(|request| request.join().unwrap()).collect()
        };
        Self { is_over, thread: Some(thread::spawn(move || networks.on(host, ask))) }
    }

    pub fn stop(mut self) -> Vec<Exchange> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}
