//! Tests a node whose log reader is paused, or that has no file descriptors left. `docs/design/dependencies.md` lists
//! what must happen.

use std::{
    fs,
    io::Write as _,
    net::{TcpListener, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::Command,
};

use postroad_test_support::{
    echo,
    hosts::Hosts,
    ports,
    process::Process,
    programs,
    servers::until,
    site::{CurlResponse, IngressSite},
    skip::skip,
    wait::eventually,
};
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getrlimit, kill_process, prlimit};

const JOURNALD: &str = "/usr/lib/systemd/systemd-journald";

const GET: &str = "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n";

/// A journald with its own `/run`, `/var/log` and network, so that it is independent of this machine's journal.
struct Journal(Process);

impl Journal {
    /// Returns the journal and a stream to it, like the one that systemd gives to a service.
    fn start(hosts: &Hosts) -> (Self, UnixStream) {
        let run = hosts.path("run");
        fs::create_dir(&run).unwrap();
        let script = format!("mount --bind \"$0\" /run && mount -t tmpfs none /var/log && exec {JOURNALD} test");
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "sh", "-c", &script]).arg(&run).env_remove("NOTIFY_SOCKET");
        let journal = Self(Process::start("journald", &mut command, &hosts.path("journald")).unwrap());
        let socket = run.join("systemd/journal.test/stdout");
        let mut stream = until("journald listens", || UnixStream::connect(&socket).ok());
        // The identifier, the unit, the priority, and four options.
        stream.write_all(b"postroad\n\n6\n0\n0\n0\n0\n").unwrap();
        (journal, stream)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.0.pid().cast_signed()).unwrap(), signal).unwrap();
    }

    fn text(&self) -> String {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.0.pid().to_string()]);
        command.args(["journalctl", "--namespace", "test", "--output", "cat", "--lines", "100"]);
        String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned()
    }
}

fn is_serving(site: &IngressSite) -> bool {
    CurlResponse::read(&mut site.send(1, GET)).status() == 200
}

/// Sends requests that each add more than 500 bytes to the access log.
fn fill_log(site: &IngressSite, requests: usize) {
    let request = format!("GET /{} HTTP/1.1\r\nHost: {}test\r\n\r\n", "p".repeat(199), "h.".repeat(98));
    let mut tcp = site.send(1, "");
    for _ in 0..requests {
        tcp.write_all(request.as_bytes()).unwrap();
        assert_eq!(CurlResponse::read(&mut tcp).status(), 404);
    }
}

#[test]
fn paused_journald_blocks_no_request_reload_or_restart() {
    if !geteuid().is_root() {
        return skip("a private journald needs root");
    }
    let Some(_) = programs::find(&[JOURNALD, "journalctl", "unshare", "nsenter"]) else { return };
    let Some(mut site) = IngressSite::start("") else { return };
    site.hosts.signal(0, Signal::TERM);
    let (journal, stream) = Journal::start(&site.hosts);
    let stream = OwnedFd::from(stream);
    let node = site.hosts.command(0, &["node"]).stdout(stream.try_clone().unwrap()).stderr(stream).spawn();
    site.hosts.nodes[0] = Some(node.unwrap());
    site.hosts.until(0, "status", |_| true);
    site.add("site", &["http://a.test"]);
    let first = site.hosts.worker(0);

    journal.signal(Signal::STOP);
    fill_log(&site, 9_000);
    assert!(is_serving(&site));
    journal.signal(Signal::CONT);
    eventually("the journal reports the gap", || journal.text().contains("dropped log lines"));
    assert_eq!(site.hosts.worker(0), first);

    // The supervisor logs both of these events, and the old worker exits with lines that it cannot write.
    journal.signal(Signal::STOP);
    fill_log(&site, 1_000);
    site.hosts.cli(0, "node reload").done();
    let second = site.hosts.worker(0);
    assert!(second != first && is_serving(&site));
    kill_process(second, Signal::KILL).unwrap();
    eventually("the next worker serves", || is_serving(&site));

    journal.signal(Signal::KILL);
    fill_log(&site, 100);
    assert!(is_serving(&site));
    assert_eq!(site.hosts.signal(0, Signal::TERM), Some(0));
}

fn limit_descriptors(worker: Pid, count: u64) {
    prlimit(Some(worker), Resource::Nofile, Rlimit { current: Some(count), ..getrlimit(Resource::Nofile) }).unwrap();
}

#[test]
fn node_without_free_descriptors_keeps_its_connections_and_replicas_and_recovers() {
    let Some(mut site) = IngressSite::start_on(Hosts::new(2), "") else { return };
    site.add("site", &["http://a.test"]);
    site.hosts.cli(0, "workload set site --health-tcp --health-interval 1 --detach").done();
    site.hosts.join_as(1, "web-1", "node");
    let listen = ports::free_address();
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    site.hosts.cli(0, &format!("link add echo --from ams-1={listen} --to web-1={target}")).done();
    let open = echo::open(listen);
    let worker = site.hosts.worker(0);

    limit_descriptors(worker, 3);
    let waiting = TcpStream::connect(listen).unwrap();
    let mut request = site.send(1, GET);
    // Three attempts take 4 s. The replica's health check cannot run during that time either.
    eventually("both listeners fail", || {
        let log = site.hosts.log(0);
        log.contains("cannot accept a connection") && log.matches("could not accept an HTTP connection").count() >= 3
    });
    assert!(echo::works(&open));

    limit_descriptors(worker, 1_024);
    assert!(echo::works(&waiting));
    assert_eq!(CurlResponse::read(&mut request).status(), 200);
    assert!(!site.hosts.log(0).contains("replica is unhealthy"));
    assert_eq!(site.hosts.worker(0), worker);
}

#[test]
fn idle_connections_leave_descriptors_for_new_clients() {
    let Some(mut site) = IngressSite::start("") else { return };
    let Some(prlimit) = programs::find(&["prlimit"]) else { return };
    site.hosts.signal(0, Signal::TERM);
    let node = site.hosts.command(0, &["node"]);
    let mut limited = Command::new(&prlimit[0]);
    limited.env_clear().arg("--nofile=400").arg(node.get_program()).args(node.get_args());
    limited.envs(node.get_envs().filter_map(|(key, value)| Some((key, value?))));
    site.hosts.run(0, limited);
    site.add("site", &["http://a.test"]);

    let mut browsers = Vec::new();
    for _ in 0..450 {
        let mut tcp = site.send(1, GET);
        assert_eq!(CurlResponse::read(&mut tcp).status(), 200, "after {} clients", browsers.len());
        browsers.push(tcp);
    }
}
