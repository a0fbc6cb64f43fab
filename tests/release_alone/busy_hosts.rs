//! Tests that three hosts keep their flows, their sessions and a strict replica while other work saturates all CPUs.
//!
//! `POSTROAD_BUSY_SECONDS=60` shortens the load from the default of ten minutes.

use std::{
    env,
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::channel,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use postroad_test_support::{
    clients::{Flow, echo_server, eventually},
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::{free_address, free_port},
    streams::Processes,
    workloads::{NAMES, ask, cluster},
};

const SPINNERS_PER_CORE: usize = 4;

/// The message sizes on the flows of each link. The last flow is a bulk transfer, which qualifies for a lane.
const MESSAGE_BYTES: [usize; 4] = [8, 104, 1_000, 128 << 10];

const MESSAGE_PAUSE: Duration = Duration::from_millis(20);

/// A web server that responds with the start time of its process.
const SERVER: &str = "#!/usr/bin/python3
import http.server, os, time
BEGAN = str(time.time_ns()).encode()
class Began(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(BEGAN)
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Began).serve_forever()
";

fn busy_time() -> Duration {
    let parse = |seconds: String| seconds.parse().expect("POSTROAD_BUSY_SECONDS should be a number");
    Duration::from_secs(env::var("POSTROAD_BUSY_SECONDS").map_or(600, parse))
}

/// A process that keeps a core busy until it is dropped, or until the test is killed.
struct Spinner(Child);

impl Spinner {
    fn start() -> Self {
        Self(Command::new("sh").args(["-c", "while [ -d /proc/$PPID ]; do :; done"]).spawn().unwrap())
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends numbered messages on one connection until `is_over` is set, and checks their echoes and the end of file.
fn exchange_messages(link: SocketAddr, bytes: usize, is_over: &Arc<AtomicBool>) -> JoinHandle<()> {
    let message = move |number: u64| number.to_be_bytes().repeat(bytes / 8);
    let mut reading = TcpStream::connect(link).unwrap();
    reading.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    reading.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut writing = reading.try_clone().unwrap();
    let is_over = Arc::clone(is_over);
    let (announce, announced) = channel();
    let writer = thread::spawn(move || {
        let mut number = 0;
        while !is_over.load(Ordering::Relaxed) && announce.send(number).is_ok() {
            writing.write_all(&message(number)).unwrap();
            number += 1;
            thread::sleep(MESSAGE_PAUSE);
        }
        writing.shutdown(Shutdown::Write).unwrap();
    });
    thread::spawn(move || {
        let mut echo = vec![0; bytes];
        for number in announced {
            reading.read_exact(&mut echo).unwrap_or_else(|error| panic!("message {number} of {bytes} bytes: {error}"));
            let is_same = echo == message(number);
            assert!(is_same, "message {number} of {bytes} bytes changed");
        }
        writer.join().unwrap();
        assert_eq!(reading.read(&mut echo).unwrap(), 0);
    })
}

/// For each host, the number of closed sessions, reconnects to its relay, and worker restarts.
fn disruptions(hosts: &Hosts) -> Vec<(usize, u64, u64)> {
    let host_counters = |host: usize| {
        let status = hosts.until(host, "status", |_| true);
        let reconnects = &status["relay_service"]["reconnects"];
        let restarts = &status["process"]["restarts"];
        (hosts.log(host).matches("session closed").count(), reconnects.as_u64().unwrap(), restarts.as_u64().unwrap())
    };
    (0..NAMES.len()).map(host_counters).collect()
}

fn logs(hosts: &Hosts) -> String {
    NAMES
        .iter()
        .enumerate()
        .map(|(host, name)| format!("== {name}\n{}", hosts.log(host)))
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
fn cpu_saturation_does_not_disrupt_flows_sessions_or_strict_replica() {
    let mut processes = Processes(cluster(SERVER));
    let hosts = &mut processes.0;
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    hosts.until(0, "status", |status| status["relays"]["ready"] == 3);
    let port = free_port();
    let add = format!(
        "workload add api --run {} --env PORT={port} --port {port} --on fra-1 --on par-1 --mode strict --failover fast \
         --health /up --health-interval 5 --prove-after 1",
        hosts.path("api").display()
    );
    hosts.cli(0, &add).done();
    hosts.cli(0, "workload wait api --timeout 120").done();
    let began = eventually("the replica should respond", || ask(port));

    let is_over = Arc::new(AtomicBool::new(false));
    let target = echo_server();
    let mut flows = Vec::new();
    for (host, from) in NAMES.iter().enumerate() {
        let link = free_address();
        let to = NAMES[(host + 1) % NAMES.len()];
        hosts.cli(0, &format!("link add echo-{host} --from {from}={link} --to {to}={target}")).done();
        Flow::open(link);
        flows.extend(MESSAGE_BYTES.map(|bytes| exchange_messages(link, bytes, &is_over)));
    }
    for host in 0..NAMES.len() {
        hosts.until(host, "status", |status| {
            let has_sessions =
                status["sessions"].as_array().is_some_and(|all| all.iter().all(|session| session["up"] == true));
            has_sessions && status["flows"]["lanes"]["sent_bytes"].as_u64() > Some(0)
        });
    }
    let before = disruptions(hosts);

    let cores = thread::available_parallelism().unwrap().get();
    let mut spinners: Vec<Spinner> = (0..cores * SPINNERS_PER_CORE).map(|_| Spinner::start()).collect();
    let end = Instant::now() + busy_time();
    while Instant::now() < end && !flows.iter().any(JoinHandle::is_finished) {
        thread::sleep(Duration::from_secs(1));
    }
    assert!(spinners.iter_mut().all(|spinner| spinner.0.try_wait().unwrap().is_none()), "the cores were not kept busy");
    drop(spinners);

    is_over.store(true, Ordering::Relaxed);
    let broken = flows.into_iter().map(JoinHandle::join).filter(Result::is_err).count();
    assert_eq!(broken, 0, "flows were interrupted\n{}", logs(hosts));
    assert_eq!(ask(port), Some(began), "the replica was stopped\n{}", logs(hosts));
    assert_eq!(disruptions(hosts), before, "{}", logs(hosts));
}
