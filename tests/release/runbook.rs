//! Runs the commands from docs/recovery.md and from the manual recovery procedure, in order, on a real fleet. Commands
//! that need ssh are indented in the docs, and are tested separately.

mod hints;

use std::{
    collections::VecDeque,
    fs,
    io::Write as _,
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use postroad_test_support::{
    archives::Key,
    clients::{Flow, echo_server, eventually},
    hosts::{CommandOutput, Hosts},
    ports::{free_address, free_port},
    programs,
};
use rustix::process::Signal;
use serde_json::Value;

const AMS: usize = 0;
const FRA: usize = 1;
const WEB: usize = 2;
const DB: usize = 3;
const AMS_2: usize = 4;
const SPARE: usize = 5;

/// The suffixes of the file names on the page.
const FILES: [&str; 6] = [".backup", ".json", ".key", ".authority", ".tar.gz", "new-password"];

struct Runbook {
    hosts: Hosts,
    /// The commands of the page that have not run yet.
    left: VecDeque<&'static str>,
}

impl Runbook {
    fn new() -> Self {
        let (before, after) = include_str!("../../docs/recovery.md").split_once("## Remove a stolen host").unwrap();
        let parts = [before, include_str!("../../docs/reference/recovery-by-hand.md"), after];
        let blocks = parts.into_iter().flat_map(|part| part.split("```sh").skip(1));
        let lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines());
        Self { hosts: Hosts::new(6), left: lines.map(str::trim).filter(|line| !line.is_empty()).collect() }
    }

    fn path(&self, name: &str) -> String {
        self.hosts.path(name).display().to_string()
    }

    /// Returns the page's next command, with this test's files and addresses substituted. It must start with `begins`.
    #[track_caller]
    fn next(&mut self, begins: &str) -> String {
        let line = self.left.pop_front().unwrap_or_default().trim_start_matches("postroad ");
        assert!(line.starts_with(begins), "the next command on the page is {line:?}, but the test expects {begins:?}");
        let word = |word: &str| match word {
            "harbour.authority" => self.path("authority"),
            "ams-1.example.com:9443" => self.hosts.address(AMS),
            "ams-2.example.com:9443" => self.hosts.address(AMS_2),
            _ if FILES.iter().any(|end| word.ends_with(end)) => self.path(word),
            _ => word.to_owned(),
        };
        line.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    /// Runs the next command. `answers` are the flags that replace its interactive prompts.
    #[track_caller]
    fn run(&mut self, host: usize, begins: &str, answers: &str) -> Value {
        let line = self.next(begins);
        self.hosts.cli(host, &format!("{line} {answers}")).done()
    }

    /// Runs the join command that was printed with a token.
    fn join(&self, host: usize, token: &Value) -> CommandOutput {
        self.hosts.cli(host, &token["command"].as_str().unwrap().replace(" postroad ", " "))
    }

    fn reinstall(&mut self, host: usize) {
        self.hosts.signal(host, Signal::TERM);
        fs::remove_dir_all(self.hosts.path(&format!("data-{host}"))).unwrap();
    }

    /// Stops a node and takes its stores out of the data directory, as the page does for a new authority.
    fn remove_stores(&mut self, host: usize) {
        self.hosts.signal(host, Signal::TERM);
        shell(&format!("rm {}/*.redb", self.path(&format!("data-{host}"))));
    }

    fn back_up(&mut self) {
        let passphrase = self.path("passphrase");
        let file = self.path("harbour.backup");
        let passphrase_flag = format!("--passphrase-file {passphrase}");
        self.run(AMS, "backup", &passphrase_flag);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        self.hosts.cli(AMS, &format!("backup {file} {passphrase_flag}")).failed(3, "BACKUP_EXISTS");
        self.hosts.cli(AMS, "control restore-report").failed(3, "NOT_RESTORED");
        let checked =
            self.run(AMS_2, "restore", &format!("{passphrase_flag} --authority-passphrase-file {passphrase}"));
        assert_eq!([&checked["nodes"], &checked["links"], &checked["secrets"]], [4, 1, 1]);

        // The age program reads a passphrase only from a terminal.
        let decrypt = format!("age --decrypt --output {} {file}", self.path("plain"));
        let mut script = Command::new("script");
        let mut child =
            script.args(["-qec", &decrypt, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let mut terminal = child.stdin.take().unwrap();
        terminal.write_all(&fs::read(&passphrase).unwrap()).unwrap();
        assert!(child.wait().unwrap().success());
        drop(terminal);

        let key = self.path("backup.key");
        let public = self.back_up_to_new_key(AMS, "backup.key");
        shell(&self.next("age --decrypt"));
        for plain in ["plain", "nightly.json"] {
            let document: Value = serde_json::from_slice(&fs::read(self.path(plain)).unwrap()).unwrap();
            assert_eq!(document["cluster"], "harbour");
        }
        let theirs = self.path("theirs");
        shell(&format!("age --recipient {public} --output {theirs} {}", self.path("nightly.json")));
        self.hosts.cli(AMS_2, &format!("restore {theirs} --check --identity {key}")).done();
    }

    /// Returns the public key.
    fn back_up_to_new_key(&mut self, host: usize, key: &str) -> String {
        shell(&self.next("age-keygen"));
        let public = shell(&format!("age-keygen -y {}", self.path(key)));
        let line = self.next("backup").replace("PUBLIC-KEY", &public);
        // Cron runs it every night.
        for _ in 0..if key == "backup.key" { 2 } else { 1 } {
            self.hosts.cli(host, &line).done();
        }
        public
    }

    fn bad_files_change_nothing(&self) {
        let good = fs::read(self.path("nightly.backup")).unwrap();
        let bad = self.path("bad");
        let rest = format!("--authority {} --advertise {} --yes", self.path("authority"), self.hosts.address(AMS));
        let mut altered = good.clone();
        altered[good.len() - 40] ^= 1;
        for damaged in [&good[..good.len() - 1], &good[..30], &altered[..], &[][..]] {
            fs::write(&bad, damaged).unwrap();
            let line = format!("restore {bad} --identity {} {rest}", self.path("backup.key"));
            self.hosts.cli(AMS, &line).failed(3, "BACKUP_DAMAGED");
        }
        let line =
            format!("restore {} --passphrase-file {} {rest}", self.path("harbour.backup"), self.path("new-password"));
        self.hosts.cli(AMS, &line).failed(3, "BACKUP_PASSPHRASE");
        assert!(!self.hosts.path("data-0").exists());
        let file = self.path("nightly.backup");
        let key = self.path("backup.key");
        let checked = self.hosts.command(AMS, &["restore", &file, "--check", "--identity", &key]).output().unwrap();
        let checked = String::from_utf8(checked.stdout).unwrap();
        assert!(
            checked.contains("ams-1 at 127.") && checked.contains("intact, and the authority was not"),
            "{checked}"
        );
        let passphrase_flag = format!("--authority-passphrase-file {}", self.path("passphrase"));
        let as_other =
            self.hosts.cli(AMS, &format!("restore {file} --identity {key} --name web-1 {passphrase_flag} {rest}"));
        assert!(as_other.failed(3, "NAME_TAKEN").contains("--name ams-1"));
    }

    fn restore(&mut self) {
        let passphrase = self.path("passphrase");
        self.run(
            AMS,
            "restore",
            &format!("--passphrase-file {passphrase} --authority-passphrase-file {passphrase} --yes"),
        );
        self.hosts.start(AMS);
        // The control node notifies the relay.
        let connect = self.next("control connect");
        self.hosts.until(DB, &connect, |_| true);
        let is_alive = |nodes: &Value, name: &str| {
            nodes["nodes"].as_array().unwrap().iter().any(|node| node["name"] == name && node["alive"] == true)
        };
        let list = self.next("node list");
        self.hosts.until(AMS, &list, |nodes| is_alive(nodes, "fra-1") && is_alive(nodes, "db-1"));
        let report = self.next("control restore-report");
        let report = self.hosts.until(AMS, &report, |report| report["compared"].as_array().unwrap().len() == 2);
        assert_eq!(report["findings"][0]["subject"], "link later", "{report}");
        assert_eq!(self.run(AMS, "control restore-report --accept", "")["is_accepted"], true);
    }

    fn reenrol(&mut self) {
        self.hosts.cli(AMS, "node re-enroll ams-1 --force").failed(3, "REENROLL_CONTROL");
        let line = self.next("node re-enroll");
        let mut token = self.hosts.until(AMS, &line, |_| true);
        let minutes = (token["expires"].as_u64().unwrap() - postroad::output::format::now().0) / 60_000;
        assert!((7 * 24 * 60 - 10..=7 * 24 * 60).contains(&minutes), "it is valid for {minutes} min");
        let command = token["command"].take();
        token["command"] = format!("{}0", command.as_str().unwrap()).into();
        self.join(WEB, &token).failed(3, "REENROLL_RELEASE");
        token["command"] = command;
        self.join(WEB, &token).done();
        self.hosts.start(WEB);
    }

    fn replace_keys_of_nodes(&mut self) {
        eventually("re-enrolling a healthy relay is rejected", || {
            (self.hosts.cli(AMS, "relay re-enroll fra-1").json["error"]["code"] == "REENROLL_NOT_NEEDED").then_some(())
        });
        let elsewhere = self.hosts.cli(AMS, "relay re-enroll fra-1 --force --from 192.0.2.1").done();
        assert!(self.join(FRA, &elsewhere).failed(3, "REENROLL_OTHER_HOST").contains("--from 127.0.0.1"));
        let token = self.run(AMS, "relay re-enroll", "");
        self.join(FRA, &token).done();
        self.join(FRA, &token).failed(3, "TOKEN_USED");

        let token = self.run(AMS, "token create", "");
        self.join(AMS_2, &token).done();
        self.hosts.start(AMS_2);
        let promote = format!("{} --passphrase-file {}", self.next("control promote"), self.path("passphrase"));
        self.hosts.until(AMS_2, &promote, |_| true);
        // Nodes must learn of the new control node before the only one that they know is removed.
        let address = self.hosts.address(AMS_2);
        for host in [FRA, DB] {
            self.hosts.until(host, "status", |status| status["controls"].to_string().contains(&address));
        }
        let removed = self.run(AMS_2, "node remove", "--yes");
        assert_eq!(removed["secrets"], serde_json::json!(["db-password"]));
        self.hosts.until(AMS_2, "audit", |audit| audit.to_string().contains("it could read (1): db-password"));
    }

    fn replace_key_of_backups(&mut self) {
        self.back_up_to_new_key(AMS_2, "backup-2.key");
        self.run(AMS_2, "restore", "");
        let with_old =
            format!("restore {} --check --identity {}", self.path("rekeyed.backup"), self.path("backup.key"));
        self.hosts.cli(AMS_2, &with_old).failed(3, "BACKUP_PASSPHRASE");
    }

    fn replace_key_of_releases(&mut self) {
        let old = Key::generate(&self.hosts.path(""));
        let archive = self.hosts.path("postroad.tar.gz");
        fs::rename(old.release(&self.hosts.path(""), "9.0.0"), &archive).unwrap();
        old.sign(&archive);
        let trust = |hosts: &Hosts, key: &str| hosts.configure(AMS_2, &format!("[update]\nkeys = [{key:?}]\n"));
        let verify = format!("update verify {}", archive.display());
        trust(&self.hosts, &old.public);
        self.hosts.cli(AMS_2, &verify).done();

        let output = self.run(AMS_2, "update keygen", "--no-passphrase");
        trust(&self.hosts, output["public_key"].as_str().unwrap());
        self.run(AMS_2, "node reload", "");
        assert_eq!(self.hosts.cli(AMS_2, &verify).json["error"]["code"], "RELEASE_KEY_UNKNOWN");
        self.run(AMS_2, "update sign", "");
        assert_eq!(self.run(AMS_2, "update verify", "")["key"], output["key"]);
    }

    fn replace_token_of_console(&mut self) {
        let old = self.hosts.cli(AMS_2, "console --make-token ann").done();
        let file = old["file"].as_str().unwrap();
        let hash = fs::read_to_string(file).unwrap();
        self.run(AMS_2, "console --revoke-token", "");
        self.run(AMS_2, "console --make-token", "");
        let now = fs::read_to_string(file).unwrap();
        assert!(now.starts_with("ann ") && !now.contains(&hash), "{now}");
    }

    fn replace_authority(&mut self) {
        let passphrase = self.path("passphrase");
        let new = self.path("harbour-2.authority");
        fs::remove_file(self.path("authority")).unwrap();
        let backup = format!("{} --passphrase-file {passphrase}", self.next("backup"));
        self.hosts.until(AMS_2, &backup, |_| true);
        let before = self.hosts.until(AMS_2, "status", |_| true)["fingerprint"].clone();
        let answers = format!("--passphrase-file {passphrase} --authority-passphrase-file {passphrase} --yes");
        let restore = format!("{} {answers}", self.next("restore"));
        // The restore is rejected, because two clusters could each run a replica of a strict workload.
        self.hosts.cli(SPARE, &restore).failed(3, "RECOVERY_REFUSED");
        assert!(!fs::exists(&new).unwrap());
        self.remove_stores(AMS_2);
        let restored = self.hosts.cli(AMS_2, &restore).done();
        assert!(restored["fingerprint"].is_string() && restored["fingerprint"] != before, "{restored}");
        self.hosts.start(AMS_2);

        let line = self.next("node re-enroll");
        for (host, name) in [(FRA, "fra-1"), (DB, "db-1")] {
            let token = self.hosts.until(AMS_2, &line.replace("fra-1", name), |_| true);
            assert!(self.join(host, &token).failed(3, "TOKEN_OTHER_NAME").contains("*.redb files"));
            self.remove_stores(host);
            self.join(host, &token).done();
            self.hosts.start(host);
        }
        self.run(AMS_2, "control restore-report --accept", "");
        self.run(AMS_2, "backup", &format!("--passphrase-file {passphrase}"));
        let check = format!("restore {} --check --authority {new} {answers}", self.path("first.backup"));
        assert_eq!(self.hosts.cli(AMS_2, &check).done()["secrets"], 1);
    }
}

/// Runs a shell command that is not a Postroad command, and returns its output.
#[track_caller]
fn shell(line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn runbook_recovers_fleet_from_every_loss() {
    if programs::find(&["age", "age-keygen", "script"]).is_none() {
        return;
    }
    let mut book = Runbook::new();
    book.hosts.init_cluster();
    let relay = format!("--advertise {}", book.hosts.address(FRA));
    for (host, role, name, more) in
        [(FRA, "relay", "fra-1", &*relay), (WEB, "node", "web-1", ""), (DB, "node", "db-1", "")]
    {
        book.hosts.cli(host, &format!("{} {more}", Hosts::join(&book.hosts.token(role), name))).done();
        book.hosts.start(host);
    }
    let target = echo_server();
    let [on_web, on_fra, later] = [(); 3].map(|()| free_address());
    book.hosts.cli(AMS, &format!("link add db --from web-1={on_web} --from fra-1={on_fra} --to db-1={target}")).done();
    fs::write(book.path("new-password"), "another password\n").unwrap();
    book.hosts.cli(AMS, &format!("secret set db-password --file {}", book.path("passphrase"))).done();
    book.run(AMS, "diagnose --bundle", "");
    book.back_up();

    book.hosts.cli(AMS, &format!("link add later --from fra-1={later} --to db-1={target}")).done();
    Flow::open(later);
    book.reinstall(WEB);
    book.reinstall(AMS);
    book.hosts.ports[AMS] = free_port();
    book.bad_files_change_nothing();
    book.restore();
    book.reenrol();
    let mut stolen = Flow::open(on_web);

    book.hosts.cli(AMS, "node remove web-1 --yes").failed(3, "NODE_HAS_LINKS");
    let asked = book.hosts.cli(AMS, "node remove web-1 --force").failed(3, "NOT_CONFIRMED");
    assert!(asked.contains("link db has one consumer less"), "{asked}");
    assert_eq!(book.run(AMS, "node remove", "--yes")["links"], serde_json::json!(["db"]));
    // The node stops automatically once it learns of its removal.
    eventually("the removed node has lost its access", || TcpStream::connect(on_web).err());
    assert!(!stolen.echoes());
    book.run(AMS, "secret set", "");
    let audit = book.run(AMS, "audit", "").to_string();
    assert!(audit.contains("forcibly removed and its certificates revoked; link db has one consumer less"), "{audit}");
    let again = book.hosts.cli(AMS, "node remove web-1 --force --yes").failed(3, "NODE_UNKNOWN");
    assert!(again.contains(r#"\"web-1\" was removed"#), "{again}");
    for list in ["node list", "link list", "workload list"] {
        assert!(!book.run(AMS, list, "").to_string().contains("web-1"), "{list}");
    }

    book.replace_keys_of_nodes();
    book.replace_key_of_backups();
    book.replace_key_of_releases();
    book.replace_token_of_console();
    Flow::open(on_fra);
    book.replace_authority();
    let test = book.next("link test");
    let status = book.next("status");
    Flow::open(on_fra);
    book.hosts.until(FRA, &test, |_| true);
    book.hosts.until(AMS_2, &status, |status| status["severity"] == "at-risk");
    assert_eq!(book.left, [] as [&str; 0], "these commands of the page were not run");
}
