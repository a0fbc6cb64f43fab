//! Runs Redis, nginx and gunicorn as workloads, without a shell wrapper.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    process::Command,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    wait::eventually,
};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::Value;
use tempfile::TempDir;

mod bad_versions;
mod before_rollout;
mod slow_start;

const NOBODY: u32 = 65_534;

/// A cluster of one node, and a directory for the workload `app`.
struct Server {
    hosts: Hosts,
    directory: TempDir,
    port: u16,
}

impl Server {
    /// `keys` are added to the node's `[workload]` section.
    fn start(keys: &str) -> Self {
        let mut hosts = Hosts::new(1);
        hosts.configure(0, &format!("[workload]\nrun = \"on\"\n{keys}"));
        hosts.init_cluster();
        hosts.until(0, "workload list", |_| true);
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
        Self { hosts, directory, port: free_port() }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o644)).unwrap();
    }

    /// Adds the workload. If that fails, the error contains the command's output.
    fn add(&self, run: &str, flags: &[&str]) -> Result<(), String> {
        let port = self.port.to_string();
        let workdir = self.path("");
        let add = ["workload", "add", "app", "--on", "ams-1", "--mode", "available", "--prove-after", "1"];
        let words = [&add[..], &["--port", &port, "--workdir", &workdir, "--run", run], flags].concat();
        let output = self.hosts.command(0, &words).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(format!("{printed}\n{}", self.output())) }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.hosts.path("data-0/workloads/app.log")).unwrap_or_default()
    }

    /// Returns the running keepers, according to their records.
    fn keepers(&self) -> Vec<i32> {
        let files = fs::read_dir(self.hosts.path("data-0/workloads")).into_iter().flatten().flatten();
        let records = files.filter(|file| file.path().extension().is_some_and(|ending| ending == "json"));
        let records = records.filter_map(|file| serde_json::from_slice::<Value>(&fs::read(file.path()).ok()?).ok());
        records.filter_map(|record| record["keeper"]["pid"].as_i64()?.try_into().ok()).collect()
    }

    fn until_it_answers(&self, body: &str) {
        let get = || {
            let mut tcp = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
            tcp.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
            tcp.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
            let mut response = String::new();
            tcp.read_to_string(&mut response).ok().map(|_| response)
        };
        eventually(&format!("the server responds with {body}"), || {
            get().is_some_and(|response| response.ends_with(body))
        });
    }

    /// Reloads the workload, which must not restart it.
    fn reload(&self, body: &str) {
        let keepers = self.keepers();
        self.hosts.cli(0, "workload reload app").done();
        self.until_it_answers(body);
        assert_eq!(self.keepers(), keepers);
    }

    /// Stops the workload, and asserts that its program writes `words` when it stops.
    fn stop(&self, words: &str) {
        self.hosts.cli(0, "workload stop app").done();
        eventually(&format!("the server has stopped with {words}"), || {
            self.keepers().is_empty() && self.output().contains(words)
        });
    }
}

impl Drop for Server {
    /// Stops the keepers, because after a test failure the replica would otherwise outlive its node by minutes.
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{}", self.output(), self.hosts.log(0));
        }
        self.hosts.signal(0, Signal::KILL);
        for keeper in self.keepers().into_iter().filter_map(Pid::from_raw) {
            let _ = kill_process(keeper, Signal::TERM);
        }
    }
}

/// Returns the user for a workload that does not need root.
fn ordinary_user() -> u32 {
    if geteuid().is_root() { NOBODY } else { geteuid().as_raw() }
}

#[test]
fn redis_is_checked_by_its_client_and_saves_its_data_when_it_stops() {
    let Some(found) = programs::find(&["redis-server", "redis-cli"]) else { return };
    let user = ordinary_user().to_string();
    let server = Server::start(&format!("users = \"{user}\"\n"));
    let redis = found[0].display();
    let client = found[1].display();
    let port = server.port.to_string();
    let run = format!("{redis} --bind 127.0.0.1 --port {port} --save 3600 1 --daemonize no");
    server.add(&run, &["--user", &user, "--health-command", &format!("{client} -p {port} -e ping")]).unwrap();
    server.hosts.cli(0, "workload wait app").done();
    let ask = |words: &[&str]| Command::new(&found[1]).args(["-p", &port]).args(words).output().unwrap().stdout;
    eventually("the server stores a key", || ask(&["set", "greeting", "hello"]) == b"OK\n");

    server.stop("DB saved on disk");
    assert_eq!(fs::metadata(server.path("dump.rdb")).unwrap().uid(), ordinary_user());
    server.hosts.cli(0, "workload start app").done();
    eventually("the server has the key again", || ask(&["get", "greeting"]) == b"hello\n");
    server.stop("bye bye");
}

#[test]
fn nginx_reloads_and_shuts_down_gracefully() {
    let Some(found) = programs::find(&["nginx"]) else { return };
    let server = Server::start("");
    let configure = |body: &str| {
        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let site = format!("server {{ listen 127.0.0.1:{}; return 200 {body}; }}", server.port);
        let http = format!("http {{ access_log /dev/stdout; {} {site} }}", temporary.join(" "));
        server.write("nginx.conf", &format!("pid nginx.pid; error_log stderr notice; events {{}} {http}"));
    };
    configure("first");
    let run = format!("{} -e stderr -p {} -c nginx.conf -g 'daemon off;'", found[0].display(), server.path(""));
    let user = ordinary_user().to_string();
    server.add(&run, &["--user", &user, "--health", "/", "--stop-signal", "QUIT", "--reload-signal", "HUP"]).unwrap();
    server.until_it_answers("first");
    configure("second");
    server.reload("second");
    server.stop("(SIGQUIT) received");
    assert!(!server.output().contains("SIGTERM"), "{}", server.output());
}

#[test]
fn a_gunicorn_application_has_its_directory_user_and_environment_file() {
    let Some(found) = programs::find(&["gunicorn"]) else { return };
    let server = Server::start("");
    let application = |version: &str| {
        let body = format!("f\"{version} {{os.environ['GREETING']}} {{os.getuid()}}\".encode()");
        server.write(
            "shop.py",
            &format!("import os\ndef app(_, start):\n    start('200 OK', [])\n    return [{body}]\n"),
        );
    };
    application("first");
    server.write("shop.env", "GREETING=\"good day\"\r\nPYTHONDONTWRITEBYTECODE=1\r\n");
    let run = format!("{} --bind 127.0.0.1:{} shop:app", found[0].display(), server.port);
    let user = ordinary_user().to_string();
    let file = server.path("shop.env");
    server.add(&run, &["--user", &user, "--env-file", &file, "--health", "/", "--reload-signal", "HUP"]).unwrap();
    server.until_it_answers(&format!("first good day {user}"));
    application("second");
    server.reload(&format!("second good day {user}"));
    server.stop("Shutting down: Master");
}

#[test]
fn host_rejects_users_not_allowed_by_its_configuration() {
    let server = Server::start("users = \"4000001, 4000002\"\n");
    // It does not matter here whether the command waits long enough to see the failure.
    let _ = server.add("/bin/echo started", &[]);
    let is_refused = |workload: &Value| workload.to_string().contains("workload.users on this host does not allow");
    server.hosts.until(0, "workload show app", is_refused);
    assert_eq!(server.output(), "");
}
