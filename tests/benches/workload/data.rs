//! Benchmarks copies and moves of data against `rsync -aHAXS` over SSH between the same two hosts.
//!
//! Both read the same files from a warm cache, and write to the same file system. A copy counts as done when it is on
//! the standby's disk, so rsync is followed by `sync -f`. Its time without the sync is also shown. Postroad is timed
//! from the command until the status shows the result.

mod backups;
mod database;
mod earlier;
mod files;

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    bench::report::Report,
    data_hosts::{DATA, DataHosts},
    networks::Networks,
    programs,
};
use serde_json::Value;

const STEPS: [&str; 7] = ["first", "later", "pause", "gap", "files", "earlier", "backup"];

const OWNER: usize = 1;
const STANDBY: usize = 2;

const MB: f64 = 1e6;

/// The interval between copies during a measurement, in seconds.
const COPY_INTERVAL_SECONDS: u32 = 10;

/// The high pause limit lets a copy that exceeds the pause goal be measured instead of aborted.
const SETTINGS: &str = "--copy-every 3600 --max-pause 10 --prove-after 1";

/// Far longer than the largest copy takes.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);

pub(crate) fn run(is_named: impl Fn(&str) -> bool) {
    programs::find(&["rsync", "ssh", "sshd", "pgbench"]).expect("the data benchmark needs these programs");
    let is_chosen = |step: &str| is_named(step) || !STEPS.iter().any(|step| is_named(step));
    let divisor = if is_named("quick") { 20 } else { 1 };
    let mut report = Report::default();
    if is_chosen("first") || is_chosen("later") {
        files::copies(&mut report, divisor, is_chosen("later"));
    }
    if is_chosen("pause") || is_chosen("gap") {
        database::run(&mut report, divisor, is_chosen("pause"), is_chosen("gap"));
    }
    if is_chosen("files") {
        files::growth(&mut report, divisor);
    }
    if is_chosen("earlier") {
        earlier::run(&mut report, divisor);
    }
    if is_chosen("backup") {
        backups::run(&mut report, divisor);
    }
    report.finish();
}

/// Fresh nodes, so that their peak memory reflects one measurement, and an sshd on the standby's host.
struct Pair {
    fleet: DataHosts,
}

/// The duration of one rsync in seconds, without and with the subsequent sync.
struct Rsync {
    written: f64,
    synced: f64,
}

impl Pair {
    fn start() -> Self {
        let fleet = DataHosts::start().expect("the data benchmark needs root and Docker");
        fleet.create_data(OWNER);
        let keys = fleet.hosts().path("ssh");
        let address = Networks::address(STANDBY);
        fleet.bed.engine(STANDBY).run(&format!(
            "mkdir {keys} /run/sshd; cd {keys}; for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
             echo {address} $(cat host.pub) >known
             /usr/sbin/sshd -f /dev/null -h $PWD/host -E $PWD/log -o ListenAddress={address} -o PidFile=none \
                 -o AuthorizedKeysFile=$PWD/user.pub -o StrictModes=no -o UsePAM=no -o PasswordAuthentication=no",
            keys = keys.display()
        ));
        Self { fleet }
    }

    /// Runs a shell script on a host without a timeout, and returns its output.
    fn shell(&self, host: usize, script: &str) -> String {
        let output = self.fleet.bed.engine(host).command("bash").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn cli(&self, line: &str) {
        self.fleet.hosts().cli(0, &format!("workload {line}")).done();
    }

    /// Runs `work`, waits for the next copy, and returns that copy's status.
    fn copy_after(&self, work: impl FnOnce()) -> Value {
        let data = || self.fleet.hosts().cli(0, "workload show app").json["data"]["status"]["data"].take();
        let before = data()["copy"]["counter"].as_u64();
        let began = Instant::now();
        work();
        loop {
            let mut now = data();
            if now["copy"]["counter"].as_u64() > before {
                return now["copy"].take();
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for a copy: {now}\n{}", self.fleet.bed.logs());
            sleep(Duration::from_millis(200));
        }
    }

    /// Brings `/srv/rsync` on the standby up to date. The cipher is OpenSSH's fastest.
    fn rsync(&self) -> Rsync {
        let keys = self.fleet.hosts().path("ssh");
        let address = Networks::address(STANDBY);
        let ssh = format!(
            "ssh -F none -c aes128-gcm@openssh.com -i {0}/user -o UserKnownHostsFile={0}/known",
            keys.display()
        );
        let began = Instant::now();
        // Exit status 24 means that files vanished, which is normal for a running database.
        self.shell(OWNER, &format!("rsync -aHAXS --delete -e '{ssh}' {DATA}/ {address}:/srv/rsync || [ $? = 24 ]"));
        let written = began.elapsed().as_secs_f64();
        self.shell(STANDBY, "sync -f /srv");
        Rsync { written, synced: began.elapsed().as_secs_f64() }
    }

    /// The total number of bytes that the standby's network interface has received.
    fn received(&self) -> f64 {
        let devices = fs::read_to_string(format!("/proc/{}/net/dev", self.fleet.bed.engine(STANDBY).host_pid()));
        number_after(&devices.unwrap(), "eth0:")
    }

    /// The higher of the two nodes' peak resident memory, in MB.
    fn peak_memory(&self) -> f64 {
        let peak = |host| {
            let status =
                fs::read_to_string(format!("/proc/{}/status", self.fleet.hosts().worker(host).as_raw_nonzero()));
            number_after(&status.unwrap(), "VmHWM:") * 1024.0 / MB
        };
        peak(OWNER).max(peak(STANDBY))
    }
}

#[track_caller]
fn number_after(text: &str, label: &str) -> f64 {
    let number = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no number follows {label:?} in {text}"))
}
