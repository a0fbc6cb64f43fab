//! Updates a real cluster between two full binaries and rolls it back, under load from `pgbench` and `rsync`.

use std::{
    env::consts::ARCH,
    fs::{self, File},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use postroad::boot::RELEASE;
use postroad_test_support::{
    archives::{Key, program_of, unsigned},
    clients::eventually,
    hosts::Hosts,
    ports::free_address,
    postgres::PostgresCluster,
    programs,
};
use rustix::process::Signal;

const NAMES: [&str; 6] = ["ams-1", "ams-2", "ams-3", "fra-1", "web-1", "db-1"];
const NEXT: &str = "0.6.1";

/// How long an update may take on a slow machine.
const RUN_TIMEOUT: Duration = Duration::from_mins(10);

/// The backup is throttled to last twice as long as an update may take, so that it runs until the test lets it finish.
const BACKUP_KIB_PER_SECOND: u64 = 128;
const BACKUP_BYTES: u64 = 2 * RUN_TIMEOUT.as_secs() * BACKUP_KIB_PER_SECOND * 1_024;

/// The number of `pgbench` clients. Each keeps one connection, and fails the benchmark if it loses that connection.
const CLIENTS: usize = 4;

/// A load generator whose output goes to a file.
struct Load {
    child: Child,
    log: PathBuf,
}

impl Load {
    fn start(command: &mut Command, log: PathBuf) -> Self {
        let output = File::create(&log).unwrap();
        let child = command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Self { child, log }
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn assert_runs(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "{}", self.printed());
    }

    #[track_caller]
    fn succeed(mut self) -> String {
        let deadline = Instant::now() + RUN_TIMEOUT;
        while self.child.try_wait().unwrap().is_none() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(100));
        }
        assert!(self.child.try_wait().unwrap().is_some_and(|status| status.success()), "{}", self.printed());
        self.printed()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn fleet(key: &Key) -> Hosts {
    let mut hosts = Hosts::new(NAMES.len());
    for host in 0..NAMES.len() {
        hosts.configure(host, &key.configuration());
    }
    hosts.init_cluster();
    for host in [1, 2] {
        hosts.join_control(host, NAMES[host]);
        hosts.promote(host, NAMES[host]).done();
    }
    for (host, role) in [(3, "relay"), (4, "node"), (5, "node")] {
        hosts.join_as(host, NAMES[host], role);
    }
    until_all_run(&hosts, RELEASE);
    hosts
}

fn until_all_run(hosts: &Hosts, release: &str) {
    hosts.until(1, "node list", |list| (0..NAMES.len()).all(|host| list["nodes"][host]["release"] == release));
}

/// Creates a link to `target` on `db-1`, and returns the address at which `web-1` listens.
fn link(hosts: &Hosts, name: &str, target: &str) -> SocketAddr {
    let from = free_address();
    hosts.cli(0, &format!("link add {name} --from web-1={from} --to db-1={target}")).done();
    eventually("the link listens", || TcpStream::connect(from).ok());
    from
}

/// Waits until the update satisfies `wanted`, polling a control node that may be replaced in the meantime.
fn until_run(hosts: &Hosts, wanted: impl Fn(&serde_json::Value) -> bool) {
    let deadline = Instant::now() + RUN_TIMEOUT;
    loop {
        let output = hosts.cli(1, "update status");
        let run = &output.json["data"]["run"];
        if wanted(run) {
            return;
        }
        assert!(run["state"] != "failed" && Instant::now() < deadline, "{}", output.text);
        thread::sleep(Duration::from_millis(500));
    }
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

#[test]
fn fleet_updates_and_rolls_back_under_load_even_if_uploading_node_dies() {
    let (Some(tools), Some(database)) = (programs::find(&["pgbench", "rsync"]), PostgresCluster::start(0, false))
    else {
        return;
    };
    let place = tempfile::tempdir().unwrap();
    let path = |name: &str| place.path().join(name);
    let key = Key::generate(place.path());
    let archive = key.pack(place.path(), NEXT, ARCH, &program_of(NEXT));
    let mut hosts = fleet(&key);

    let sql = link(&hosts, "sql", &database.address(0));
    let pgbench = |arguments: &str, log| {
        let mut command = Command::new(&tools[0]);
        command.args(["--host=127.0.0.1", "--username=admin", &format!("--port={}", sql.port())]);
        Load::start(command.args(arguments.split(' ')).arg("postgres"), path(log))
    };
    pgbench("--initialize --quiet", "initialize.log").succeed();
    let seconds = 3 * RUN_TIMEOUT.as_secs();
    let mut benchmark = pgbench(&format!("--client={CLIENTS} --rate=100 --time={seconds}"), "pgbench.log");
    let clients = || database.ask(0, "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgbench' ORDER BY 1");
    let transactions = || database.ask(0, "SELECT count(*) FROM pgbench_history").parse::<u64>().unwrap();
    let sessions = eventually("pgbench runs", || {
        Some(clients()).filter(|count| transactions() > 0 && count.lines().count() == CLIENTS)
    });

    let source = path("files/backup");
    let copy = path("copy");
    let server = free_address();
    fs::create_dir(path("files")).unwrap();
    let mut noise = Command::new("head");
    noise.args(["-c", &BACKUP_BYTES.to_string(), "/dev/urandom"]).stdout(File::create(&source).unwrap());
    assert!(noise.status().unwrap().success());
    let user = rustix::process::geteuid();
    let files = path("files");
    let identity = if user.is_root() { "uid = 0\ngid = 0\n" } else { "" };
    fs::write(path("rsyncd.conf"), format!("use chroot = no\n{identity}[files]\npath = {}\n", files.display()))
        .unwrap();
    let mut daemon = Command::new(&tools[1]);
    daemon.args(["--daemon", "--no-detach", "--address=127.0.0.1", &format!("--port={}", server.port())]);
    let _daemon = Load::start(daemon.arg(format!("--config={}", path("rsyncd.conf").display())), path("rsyncd.log"));
    eventually("rsync listens", || TcpStream::connect(server).ok());
    let from = format!("rsync://{}/files/backup", link(&hosts, "backup", &server.to_string()));
    let mut rsync = Command::new(&tools[1]);
    rsync.args(["--inplace", "--whole-file", &format!("--bwlimit={BACKUP_KIB_PER_SECOND}"), &from]).arg(&copy);
    let mut backup = Load::start(&mut rsync, path("rsync.log"));
    eventually("the backup starts", || (size(&copy) > 0).then_some(()));

    let mut assert_undisturbed = || {
        let before = (transactions(), size(&copy));
        eventually("both continue", || (transactions() > before.0 && size(&copy) > before.1).then_some(()));
        benchmark.assert_runs();
        backup.assert_runs();
        assert_eq!(clients(), sessions, "{}", benchmark.printed());
    };

    let began = Instant::now();
    hosts.cli(0, &format!("update start {} --observe 5s --no-wait", archive.display())).done();
    println!("the archive of {} bytes is on the control nodes after {:?}", size(&archive), began.elapsed());
    // The archive was uploaded only to this node, which is the leader.
    hosts.signal(0, Signal::KILL);
    until_run(&hosts, |run| run["nodes"].as_array().is_some_and(|all| all.iter().any(|node| node["phase"] == "done")));
    hosts.start(0);
    until_run(&hosts, |run| run["nodes"].as_array().is_some_and(|all| all.iter().all(|node| node["phase"] == "done")));
    until_all_run(&hosts, NEXT);
    println!("the fleet is updated after {:?}", began.elapsed());
    assert_undisturbed();

    until_run(&hosts, |run| run["state"] == "finished");
    hosts.cli(1, "update restore --yes --no-wait").done();
    until_run(&hosts, |run| run["state"] == "finished");
    until_all_run(&hosts, RELEASE);
    println!("the fleet is restored after {:?}, with {} transactions", began.elapsed(), transactions());
    assert_undisturbed();

    let sums = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history)";
    assert_eq!(database.ask(0, sums), "t");
    drop(backup);
    let sent = fs::read(source).unwrap();
    let received = fs::read(copy).unwrap();
    assert!(sent.starts_with(&received), "the {} bytes of the backup differ from their source", received.len());
}

/// With minisign's defaults, opening the key takes 1 GiB of memory and several seconds each time.
#[test]
fn signs_release_with_key_encrypted_by_minisign() {
    let Some(_) = programs::find(&["minisign"]) else { return };
    let hosts = Hosts::new(1);
    let directory = hosts.path("");
    let key = hosts.path("theirs.key");
    let passphrase = hosts.path("passphrase");
    let shell = |line: &str| {
        let output = Command::new("sh").args(["-c", line]).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    shell("cat passphrase passphrase | minisign -G -s theirs.key -p theirs.pub");
    let archive = unsigned(&directory, NEXT, ARCH, &passphrase);
    let archive = archive.display();
    let key = key.display();
    let passphrase = passphrase.display();
    hosts.cli(0, &format!("update sign {archive} --key {key} --passphrase-file {passphrase}")).done();
    shell(&format!("minisign -V -H -p theirs.pub -m {archive}"));
}
