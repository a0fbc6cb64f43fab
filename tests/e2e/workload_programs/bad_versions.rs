//! Tests versions that look healthy but are not, and hosts on which a good version cannot run.

use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::{TcpListener, TcpStream},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    programs,
    wait::eventually,
    workloads::{NAMES, cluster_on, join_relays, node_of},
};
use rustix::process::Signal;
use serde_json::Value;

use super::Server;

/// Checks the host and the protocol as Django does with `ALLOWED_HOSTS` and `SECURE_SSL_REDIRECT`.
const STRICT_SITE: &str = "import http.server, sys
class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_allowed, is_secure = self.headers['Host'] == 'shop.example', self.headers['X-Forwarded-Proto'] == 'https'
        self.send_response(400 if not is_allowed else 301 if not is_secure else int(sys.argv[2]))
        self.end_headers()
http.server.ThreadingHTTPServer(('127.0.0.1', int(sys.argv[1])), Site).serve_forever()
";

/// A server that passes its health check at `/up`, and responds to everything else with the status in `STATUS`. Marker
/// files make it fail or exit.
const API: &str = "#!/usr/bin/python3
import http.server, os, subprocess, threading
WHO = subprocess.check_output(['hostname', '-I'], text=True).split()[0].split('.')[-1]
if os.path.exists(f'DIR/broken-{WHO}'):
    raise SystemExit(1)
if os.path.exists('DIR/errs'):
    os.environ['STATUS'] = '500'
if os.path.exists('DIR/crashes'):
    threading.Timer(3, os._exit, [1]).start()
class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != '/up' and os.environ.get('STATUS') == '500':
            print('Traceback: no login with', os.environ.get('KEY'), flush=True)
        self.send_response(200 if self.path == '/up' else int(os.environ.get('STATUS', 200)))
        self.end_headers()
http.server.ThreadingHTTPServer(('127.0.0.1', 8080), Api).serve_forever()
";

/// Three hosts that run [`API`] as the workload `api`. The first host is the ingress.
struct ThreeHosts(Hosts);

impl ThreeHosts {
    fn start(flags: &str) -> Option<Self> {
        programs::find(&["python3", "hostname", "ip"])?;
        let mut hosts = cluster_on(Hosts::in_namespaces(NAMES.len())?, API);
        hosts.configure(0, "[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:8000\"\n");
        hosts.signal(0, Signal::TERM);
        hosts.start(0);
        join_relays(&mut hosts);
        let three = Self(hosts);
        let program = three.0.path("api").display().to_string();
        three
            .0
            .cli(0, &format!("workload add api --run {program} --port 8080 --health /up --prove-after 1 {flags}"))
            .done();
        three.0.cli(0, "workload wait api").done();
        Some(three)
    }

    /// Sends `requests` requests through the first host, and returns how many get this status.
    fn count(&self, requests: usize, status: u16) -> usize {
        let get = move || {
            let mut tcp = TcpStream::connect("127.0.0.1:8000").unwrap();
            tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            tcp.write_all(b"GET / HTTP/1.1\r\nHost: example.org\r\nConnection: close\r\n\r\n").unwrap();
            let mut response = String::new();
            tcp.read_to_string(&mut response).unwrap();
            response.starts_with(&format!("HTTP/1.1 {status}"))
        };
        self.0.networks().on(0, move || (0..requests).filter(|_| get()).count())
    }
}

impl Drop for ThreeHosts {
    /// Stops the workload, because replicas without a lease would outlive their nodes by minutes.
    fn drop(&mut self) {
        self.0.cli(0, "workload stop api");
    }
}

fn replicas(workload: &Value) -> &[Value] {
    workload["status"]["copies"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns a server with [`STRICT_SITE`], and a function that builds the command for a version that responds to clients
/// with a given status.
fn site() -> Option<(Server, impl Fn(u16) -> String)> {
    let python = programs::find(&["python3"])?.remove(0);
    let server = Server::start("");
    server.write("site.py", STRICT_SITE);
    let port = server.port;
    Some((server, move |status| format!("{} -I site.py {port} {status}", python.display())))
}

/// Changes the workload, and returns the command's exit status and full output.
fn set(server: &Server, flags: &[&str]) -> (i32, String) {
    let output = server.hosts.command(0, &[&["workload", "set", "app"], flags].concat()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn health_check_sends_client_like_request_and_warns_on_redirect() {
    let Some((server, run)) = site() else { return };
    server.add(&run(200), &["--health", "/up", "--from", "ams-1=https://shop.example"]).unwrap();
    server.hosts.cli(0, "workload wait app").done();

    let (exit, output) = set(&server, &["--run", &run(500), "--health-start-period", "3"]);
    assert!(
        exit == 1 && output.contains("GET /up responded with status 500, requested as https://shop.example"),
        "{output}"
    );

    let (exit, output) = set(&server, &["--health", "http://shop.example/up"]);
    assert!(exit == 0 && output.contains("only passes because of a redirect"), "{output}");
    let shown = server.hosts.cli(0, "workload check app");
    assert!(shown.json["data"]["notes"].to_string().contains("only passes because of a redirect"), "{}", shown.text);
    let (exit, output) = set(&server, &["--health", "https://shop.example/up"]);
    assert!(exit == 0 && !output.contains("redirect"), "{output}");
    server.hosts.cli(0, "workload stop app").done();
}

#[test]
fn health_check_fails_if_another_program_holds_port() {
    let Some((server, run)) = site() else { return };
    let stranger = TcpListener::bind(("127.0.0.1", server.port)).unwrap();
    server.add("/bin/sleep 600", &["--detach"]).unwrap();
    let is_judged = |workload: &Value| {
        let is_late = workload["status"]["rollout"]["state"] == "done";
        is_late || replicas(workload).iter().any(|replica| replica["failed_check"].is_string())
    };
    let shown = server.hosts.until(0, "workload show app", is_judged);
    let reason = shown["status"]["reason"].to_string();
    let pid = std::process::id();
    assert!(reason.contains("another program") && reason.contains(&format!("process {pid}")), "{shown}");
    assert_eq!(shown["status"]["state"], "down");

    drop(stranger);
    // The listener is a grandchild of the replica's program.
    let (exit, output) = set(&server, &["--run", &format!("/bin/sh -c '({} &); sleep 600'", run(200))]);
    assert_eq!(exit, 0, "{output}");
    server.hosts.cli(0, "workload stop app").done();
}

#[test]
fn bad_deploy_after_failed_rollback_reverts_to_last_working_revision() {
    let Some((server, run)) = site() else { return };
    server.write("first.py", STRICT_SITE);
    server.add(&run(200).replace("site.py", "first.py"), &["--drain", "0"]).unwrap();
    server.hosts.cli(0, "workload wait app").done();
    assert_eq!(set(&server, &["--run", &run(200)]).0, 0);
    fs::remove_file(server.path("first.py")).unwrap();
    assert_eq!(server.hosts.cli(0, "workload rollback app").exit, 1);

    let (exit, output) = set(&server, &["--run", "/bin/false"]);
    assert!(exit == 1 && output.contains("rolled back to revision 2"), "{output}");
    server.hosts.cli(0, "workload stop app").done();
}

#[test]
fn version_that_returns_5xx_gets_traffic_share_and_fails_trial() {
    let Some(three) = ThreeHosts::start("--on any --replicas 3 --drain 0 --from ams-1=http://example.org") else {
        return;
    };
    let hosts = &three.0;
    eventually("the ingress responds", || three.count(10, 200) == 10);

    hosts.cli(0, "workload set api --env STATUS=404 --prove-after 600 --detach").done();
    let is_tried = |workload: &Value, revision: u32| {
        let serves = |replica: &Value| replica["revision"] == revision && replica["obstacle"].is_null();
        replicas(workload).iter().any(|replica| replica["node"] == "ams-1" && serves(replica))
    };
    hosts.until(0, "workload show api", |workload| is_tried(workload, 2));
    eventually("the new replica gets a request", || three.count(10, 404) > 0);
    let share = three.count(150, 404);
    assert!((10..=100).contains(&share), "the replica on trial got {share} of 150 requests");

    hosts.cli(0, "workload set api --env STATUS=500 --detach").done();
    let rollout = || hosts.cli(0, "workload show api").done()["status"]["rollout"].clone();
    eventually("the trial fails", || {
        three.count(10, 500);
        rollout()["state"] == "rolled-back"
    });
    let failed = rollout();
    assert!(failed["revision"] == 3 && failed["error"]["reason"].to_string().contains("5xx"), "{failed}");
    assert_eq!(three.count(20, 200), 20);

    // A restart cannot be rolled back, so its failed replica keeps running, in this case on the ingress host.
    fs::write(hosts.path("errs"), "").unwrap();
    let restart = hosts.begin(0, "workload restart api");
    eventually("the restart halts", || {
        three.count(10, 500);
        !hosts.cli(0, "workload show api").json["data"]["status"]["restart_error"].is_null()
    });
    let halted = restart.end();
    assert!(halted.exit == 5 && halted.json["data"]["output"].to_string().contains("Traceback"), "{}", halted.text);
    eventually("the other replicas get all requests", || three.count(30, 200) == 30);
}

#[test]
fn version_that_fails_on_error_responses_keeps_output_with_secrets_redacted() {
    let Some(three) = ThreeHosts::start("--on fra-1 --on par-1 --from ams-1=http://example.org") else { return };
    let hosts = &three.0;
    fs::write(hosts.path("key"), "sesame").unwrap();
    hosts.cli(0, &format!("secret set key --file {}", hosts.path("key").display())).done();
    let deploy =
        hosts.begin(0, "workload set api --env STATUS=500 --secret-env KEY=key --prove-after 600 --timeout 90");
    eventually("the trial fails", || {
        three.count(10, 500);
        hosts.cli(0, "workload show api").done()["status"]["rollout"]["state"] == "rolled-back"
    });
    for output in [deploy.end(), hosts.cli(0, "workload history api")] {
        let json = output.json.to_string();
        assert!(json.contains("Traceback: no login with [secret]") && !json.contains("sesame"), "{json}");
    }
}

#[test]
fn a_restart_halts_at_the_first_replica_that_fails() {
    let Some(three) = ThreeHosts::start("--on any --replicas 3 --drain 0") else { return };
    let hosts = &three.0;
    let before = hosts.cli(0, "workload set api --prove-after 20").done();
    fs::write(hosts.path("crashes"), "").unwrap();
    let halted = hosts.cli(0, "workload restart api");
    assert!(halted.exit == 5 && halted.text.contains("its restart was halted"), "{}", halted.text);
    let start = |replica: &Value| (replica["node"].clone(), replica["since"].clone());
    let is_kept = |old: &&Value| replicas(&halted.json["data"]).iter().any(|replica| start(replica) == start(old));
    assert_eq!(replicas(&before).iter().filter(is_kept).count(), 2, "{}", halted.text);
    hosts.until(0, "status", |status| status["problems"].to_string().contains("WORKLOAD_ROLLOUT_FAILED"));

    fs::remove_file(hosts.path("crashes")).unwrap();
    hosts.cli(0, "workload set api --prove-after 1").done();
    let after = hosts.cli(0, "workload restart api").done();
    assert_eq!((&after["status"]["state"], &after["status"]["reason"]), (&"running".into(), &Value::Null));
}

#[test]
fn sole_replica_moves_off_host_where_it_cannot_start() {
    let Some(three) = ThreeHosts::start("--on fra-1 --on par-1 --mode available") else { return };
    let hosts = &three.0;
    assert_eq!(node_of(&hosts.cli(0, "workload show api").done()), "fra-1");
    fs::write(hosts.path("broken-2"), "").unwrap();
    hosts.cli(0, "workload stop api").done();
    hosts.cli(0, "workload start api");
    hosts.until(0, "workload show api", |shown| shown["status"]["state"] == "running" && node_of(shown) == "par-1");
}

#[test]
fn unrelated_listener_gets_no_connections_meant_for_strict_replica() {
    let Some(three) = ThreeHosts::start("--on fra-1 --on par-1 --from ams-1=127.0.0.1:9000") else { return };
    let hosts = &three.0;
    let networks = three.0.networks();
    let stranger = networks.on(1, || TcpListener::bind("127.0.0.1:8081").unwrap());
    stranger.set_nonblocking(true).unwrap();
    // With a TCP health check, a strict replica receives connections as soon as it starts.
    hosts.cli(0, "workload set api --port 8081 --health= --detach").done();
    hosts.until(0, "workload show api", |api| api["status"]["reason"].to_string().contains("another program"));
    let _client = networks.on(0, || TcpStream::connect("127.0.0.1:9000").unwrap());
    hosts.cli(0, "workload stop api").done();
    assert_eq!(stranger.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
