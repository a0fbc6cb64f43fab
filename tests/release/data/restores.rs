//! Tests power cuts on the owner at each step of a restore.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    data_hosts::await_restore_point,
    engines::{
        EngineEnv,
        engine::{Product, Setup},
    },
    hosts::WAIT_TIMEOUT,
    programs,
};

use super::disk;

const OWNER: usize = 1;

/// Logs the checksums of its files when it starts, and takes a second to stop. Power cuts do not affect NOTES.
const APP: &str = "#!/bin/sh
trap 'touch NOTES/stopping; sleep 1; exit 0' TERM
sums=$(cksum /srv/data/*) && echo $sums >>NOTES/starts
while :; do sleep 0.1; done
";

/// Overwrites 40 MB of the data with incompressible content.
const FILL: &str = "for name in $(seq 10 29); do head -c 2000000 /dev/urandom >/srv/data/$name; done; sync -f /srv";

/// More than the size of the data, so a vault of this size also contains part of the fetched restore point.
const LARGER_THAN_DATA_BYTES: u64 = 55_000_000;

/// The externally visible states of the host's restore task.
#[derive(Clone, Copy, Debug)]
enum Step {
    Opening,
    Copying,
    Fetching,
    Verified,
    /// The first file is being written.
    Writing,
    /// The last file is being written, and nothing is synced yet.
    EndOfWriting,
    Restored,
}

struct Owner {
    env: EngineEnv,
}

impl Owner {
    fn start() -> Option<Self> {
        programs::find(&["losetup", "mkfs.ext4"])?;
        let setup = Setup { product: Product::None, ..disk::setup() };
        let mut env = EngineEnv::with(&[Setup { at_boot: None, ..setup.clone() }, setup.clone(), setup])?;
        env.start_fleet();
        let notes = env.hosts.path("notes");
        fs::create_dir(&notes).unwrap();
        let script = notes.join("app");
        fs::write(&script, APP.replace("NOTES", notes.to_str().unwrap())).unwrap();
        let engine = env.engine(OWNER);
        engine.run(&format!("chmod 755 {}; mkdir /srv/data", script.display()));
        engine.run(&format!("head -c 10000000 /dev/urandom >/srv/data/same; {FILL}"));
        let options = "--on fra-1 --on par-1 --failover fast --max-pause 10";
        env.hosts.cli(0, &format!("workload add app --run {} --data-in /srv/data {options}", script.display())).done();
        Some(Self { env })
    }

    fn sums(&self) -> String {
        self.env.engine(OWNER).run("echo $(cksum /srv/data/*)")
    }

    fn note(&self, name: &str) -> PathBuf {
        self.env.hosts.path("notes").join(name)
    }

    fn starts(&self) -> Vec<String> {
        fs::read_to_string(self.note("starts")).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn await_start_on(&self, sums: &str) {
        self.env
            .eventually("the workload starts on those files", || self.starts().last().is_some_and(|last| last == sums));
    }

    fn vault_bytes(&self) -> u64 {
        let copier = disk::reach(&self.env, OWNER, self.env.hosts.path("data-1/copies/app"));
        let entries = fs::read_dir(copier).unwrap().flatten();
        let packs = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("earlier-blocks-"));
        packs.filter_map(|pack| pack.metadata().ok()).map(|pack| pack.len()).sum()
    }

    fn first_bytes(&self, name: &str) -> [u8; 16] {
        let mut bytes = [0; 16];
        File::open(disk::reach(&self.env, OWNER, "/srv/data").join(name)).unwrap().read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Starts a restore with `begin`, waits until it reaches this step, and returns the result of `begin`.
    fn await_step<T>(&self, step: Step, begin: impl FnOnce() -> T) -> T {
        let first = self.first_bytes("10");
        let last = self.first_bytes("29");
        let starts = self.starts().len();
        let _ = fs::remove_file(self.note("stopping"));
        let is_reached = || match step {
            Step::Opening => self.env.hosts.cli(0, "workload show app").json["data"]["status"]["restore"].is_object(),
            Step::Copying => self.vault_bytes() > 0,
            Step::Fetching => self.vault_bytes() > LARGER_THAN_DATA_BYTES,
            Step::Verified => self.note("stopping").exists(),
            Step::Writing => self.first_bytes("10") != first,
            Step::EndOfWriting => self.first_bytes("29") != last,
            Step::Restored => self.starts().len() > starts,
        };
        let begun = begin();
        let began = Instant::now();
        while !is_reached() {
            assert!(began.elapsed() < 2 * WAIT_TIMEOUT, "timed out waiting for {step:?}\n{}", self.env.logs());
            sleep(Duration::from_millis(1));
        }
        begun
    }
}

#[test]
fn restore_completes_and_can_be_undone_after_power_loss_at_any_step() {
    let Some(mut owner) = Owner::start() else { return };
    let earlier = owner.sums();
    owner.await_start_on(&earlier);
    // The first copy keeps its ID when it becomes an earlier copy.
    let restore_point = await_restore_point(&owner.env.hosts, "app", "newest-copy");
    owner.env.engine(OWNER).run(FILL);
    let later = owner.sums();

    for step in [
        Step::Opening,
        Step::Copying,
        Step::Fetching,
        Step::Verified,
        Step::Writing,
        Step::EndOfWriting,
        Step::Restored,
    ] {
        println!("{step:?}");
        let line = format!("workload restore app --at {restore_point} --yes");
        let restoring = owner.await_step(step, || owner.env.hosts.begin(0, &line));
        disk::cut_power(&mut owner.env, OWNER);
        owner.env.power_on(OWNER);
        owner.env.hosts.start(OWNER);
        let output = restoring.end();
        let status = owner.env.hosts.until(0, "workload data app", |data| data["restore"].is_null());
        assert!(status["last_restore"]["failure"].is_null(), "{step:?}: {status:#}\n{}", output.text);
        assert_eq!(owner.sums(), earlier, "{step:?}");
        owner.await_start_on(&earlier);

        let hosts = &owner.env.hosts;
        await_restore_point(hosts, "app", "before-restore");
        hosts.cli(0, "workload restore app --undo --yes").done();
        assert_eq!(owner.sums(), later, "{step:?}");
        owner.await_start_on(&later);
        let starts = owner.starts();
        assert!(
            starts.iter().all(|sums| *sums == earlier || *sums == later),
            "{step:?}: the workload started on a mix of old and new files: {starts:#?}"
        );

        hosts.cli(0, "workload data app --release --yes").done();
        owner.env.eventually("the held copies are deleted", || owner.vault_bytes() == 0);
    }
}
