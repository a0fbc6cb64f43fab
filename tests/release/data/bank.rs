//! A Compose project with four databases and memory-mapped files under write load. The application is in `bank.py`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Setup, compose_tool},
        image::Image,
        node_name,
    },
    hosts::{CommandOutput, WAIT_TIMEOUT},
    programs,
    skip::skip,
};
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

use super::disk;

/// The host that initially has the data, and its standby. Commands and checks run on host 0.
pub(super) const FIRST: usize = 1;
pub(super) const SECOND: usize = 2;

/// The stores, in the order in which a round is committed.
pub(super) const STORES: [&str; 6] = ["postgres", "mariadb", "sqlite", "redis", "mapped", "unsynced"];

/// The file that exists on a standby from the end of a copy until the copy is applied.
pub(super) const JOURNAL: &str = "journal";

/// Uses this machine's programs, to avoid building a gigabyte-sized image. Redis uses its image's anonymous volume.
const PROJECT: &str = "name: bank
x-common: &common { image: 'bank:1', restart: unless-stopped }
services:
  postgres: { <<: *common, command: postgres, stop_signal: SIGINT, volumes: ['/usr:/usr:ro', 'postgres:/data/postgres'] }
  mariadb: { <<: *common, command: mariadb, volumes: ['/usr:/usr:ro', 'mariadb:/data/mariadb'] }
  redis: { <<: *common, image: 'redis:1', command: redis, volumes: ['/usr:/usr:ro'] }
  writer:
    <<: *common
    command: write
    volumes: ['/usr:/usr:ro', 'LOG:/log', '/srv/bank/sqlite:/data/sqlite', 'mapped:/data/mapped']
    depends_on: [postgres, mariadb, redis]
volumes: { postgres: , mariadb: , mapped: }
";

pub(super) struct Bank {
    pub(super) env: EngineEnv,
    /// The directory of each store on [`FIRST`].
    pub(super) sources: BTreeMap<String, String>,
}

/// The round of each store, or what is wrong with it.
#[derive(Debug)]
pub(super) struct StoreRounds(pub(super) Value);

impl StoreRounds {
    /// Returns the last round that all stores have, if all are intact and consistent with a single point in time.
    pub(super) fn consistent_round(&self) -> Option<u64> {
        let rounds: Vec<u64> = STORES.iter().map(|store| self.0[store].as_u64()).collect::<Option<_>>()?;
        let last = *rounds.last()?;
        (rounds.is_sorted_by(|earlier, later| earlier >= later) && rounds[0] <= last + 1).then_some(last)
    }

    #[track_caller]
    pub(super) fn intact_round(&self) -> u64 {
        self.consistent_round()
            .unwrap_or_else(|| panic!("the stores are corrupt or inconsistent with each other: {:#}", self.0))
    }
}

/// A start of the writer.
#[derive(Debug)]
pub(super) struct Start {
    /// The last round that was acknowledged before this start.
    pub(super) acknowledged: u64,
    pub(super) found: StoreRounds,
}

pub(super) fn image() -> Image {
    let mut root = Builder::new(Vec::new());
    let header = |kind, mode| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header
    };
    root.append_data(&mut header(EntryType::Directory, 0o1777), "tmp", &[][..]).unwrap();
    for link in ["bin", "lib", "lib64"] {
        root.append_link(&mut header(EntryType::Symlink, 0o777), link, format!("usr/{link}")).unwrap();
    }
    let users = "root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\nmysql:x:998:998::/:/bin/sh\n";
    Image::of_root("bank:1", root.into_inner().unwrap())
        .layer(&[("/etc/passwd", users), ("/bank.py", include_str!("bank.py"))])
        .set("Entrypoint", json!(["python3", "/bank.py"]))
}

/// Returns the size, change time and name of everything in these directories.
pub(super) fn stamps(directories: &[PathBuf]) -> String {
    let found = Command::new("find").args(directories).args(["-printf", "%s %C@ %P\n"]).output().unwrap();
    String::from_utf8_lossy(&found.stdout).into_owned()
}

impl Bank {
    /// Starts the project with Compose on [`FIRST`], and adopts it with these additional flags.
    pub(super) fn adopt(flags: &str) -> Option<Self> {
        Self::adopt_on(disk::setup(), flags)
    }

    /// Like [`Self::adopt`], on hosts with different disks.
    pub(super) fn adopt_on(setup: Setup, flags: &str) -> Option<Self> {
        programs::find(&["losetup", "mariadbd", "mkfs.ext4", "pg_amcheck", "redis-check-aof"]).and(compose_tool())?;
        let modules = Command::new("/usr/bin/python3").args(["-c", "import psycopg2, pymysql, redis"]).output();
        if !modules.is_ok_and(|output| output.status.success()) {
            skip("python3-psycopg2, python3-pymysql or python3-redis is not installed");
            return None;
        }
        let mut env = EngineEnv::with(&[Setup::default(), setup.clone(), setup])?;
        env.start_fleet();
        env.load(&image());
        env.load(&image().renamed("redis:1").set("Volumes", json!({ "/data/redis": {} })));
        let log = env.hosts.path("bank");
        let file = env.hosts.path("compose.yaml");
        fs::create_dir(&log).unwrap();
        fs::write(&file, PROJECT.replace("LOG", log.to_str().unwrap())).unwrap();
        let engine = env.engine(FIRST);
        engine.run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
        let mounts = engine.containers().into_iter().flat_map(|container| {
            engine.inspect(container["Id"].as_str().unwrap())["Mounts"].as_array().unwrap().clone()
        });
        let source = |mount: Value| {
            let store = mount["Destination"].as_str()?.strip_prefix("/data/")?;
            Some((store.to_owned(), mount["Source"].as_str()?.to_owned()))
        };
        let sources = mounts.filter_map(source).collect();
        let bank = Self { env, sources };
        bank.await_progress();
        // Neither Docker nor a server syncs the directory of a new volume.
        bank.env.engine(FIRST).run("sync -f /srv");
        let mount = format!("--mount {}=host", log.display());
        bank.cli(&format!("adopt bank --on fra-1 --on par-1 {mount} --prove-after 1 --yes {flags}")).done();
        Some(bank)
    }

    /// Runs `workload LINE`.
    pub(super) fn cli(&self, line: &str) -> CommandOutput {
        let mut output = self.env.hosts.cli(0, &format!("workload {line}"));
        if output.exit != 0 {
            output.text += &self.env.logs();
        }
        output
    }

    pub(super) fn status(&self) -> Value {
        self.env.hosts.cli(0, "workload show bank").json["data"]["status"].take()
    }

    /// Waits until the data status satisfies a condition, and returns that status.
    #[track_caller]
    pub(super) fn until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            let mut status = self.status();
            if !status["data"].is_null() && holds(&status["data"]) {
                return status["data"].take();
            }
            assert!(
                began.elapsed() < 4 * WAIT_TIMEOUT,
                "timed out waiting until {what}: {status:#}\n{}",
                self.env.logs()
            );
            sleep(Duration::from_millis(250));
        }
    }

    /// Waits for a copy that is newer than the current copy, and returns the status that shows it.
    #[track_caller]
    pub(super) fn next_copy(&self) -> Value {
        let before = generation(&self.status()["data"]);
        self.until("there is a new copy", |data| generation(data) > before)
    }

    /// Returns the owner's host and the other host.
    pub(super) fn hosts(&self) -> (usize, usize) {
        let data = self.until("no change is in progress", |data| data["change"].is_null());
        if data["owner"] == node_name(FIRST) { (FIRST, SECOND) } else { (SECOND, FIRST) }
    }

    /// Returns the writer's log from all hosts. Power cuts do not affect this file.
    pub(super) fn log(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.env.hosts.path("bank/writes")).unwrap_or_default();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.log().iter().rev().find_map(Value::as_u64).unwrap_or(0)
    }

    /// Returns the writer's starts. Between two starts, no second writer may have acknowledged anything.
    pub(super) fn starts(&self) -> Vec<Start> {
        let mut starts = Vec::new();
        let mut acknowledged = 0;
        let mut is_new = true;
        for line in self.log() {
            if let Some(round) = line.as_u64() {
                assert!(is_new || round == acknowledged + 1, "round {round} follows {acknowledged}");
                acknowledged = round;
                is_new = false;
            } else if line.is_object() {
                starts.push(Start { acknowledged, found: StoreRounds(line) });
                is_new = true;
            }
        }
        starts
    }

    /// Waits until more rounds are acknowledged.
    #[track_caller]
    pub(super) fn await_progress(&self) {
        let before = self.log().len();
        let began = Instant::now();
        while self.log().iter().skip(before).filter(|line| line.is_u64()).count() < 5 {
            assert!(
                began.elapsed() < 4 * WAIT_TIMEOUT,
                "timed out waiting for writes: {:#}\n{}",
                self.status(),
                self.env.logs()
            );
            sleep(Duration::from_millis(100));
        }
    }

    /// Returns the paths through which the test accesses each store's directory on a host.
    pub(super) fn directories(&self, host: usize) -> BTreeMap<String, PathBuf> {
        let [first, own] = [FIRST, host].map(|host| self.env.engine(host).path("").display().to_string());
        let reach = |source: &String| disk::reach(&self.env, host, source.replace(&first, &own));
        self.sources.iter().map(|(store, source)| (store.clone(), reach(source))).collect()
    }

    pub(super) fn stamps(&self, host: usize) -> String {
        stamps(&self.directories(host).into_values().collect::<Vec<_>>())
    }

    /// The copier's own directory on a host.
    pub(super) fn copier(&self, host: usize) -> PathBuf {
        disk::reach(&self.env, host, self.env.hosts.path(&format!("data-{host}/copies/bank")))
    }

    /// Checks the files that a standby has between two copies.
    #[track_caller]
    pub(super) fn check_standby(&self, host: usize) -> StoreRounds {
        let taken = self.env.hosts.path("taken");
        let is_applied = || !self.copier(host).join(JOURNAL).exists();
        self.env.eventually("the standby's files stop changing", || {
            let _ = fs::remove_dir_all(&taken);
            fs::create_dir(&taken).unwrap();
            let before = self.stamps(host);
            let take = |(store, directory): (String, PathBuf)| {
                Command::new("cp").arg("--archive").arg(directory).arg(taken.join(store)).status().unwrap().success()
            };
            is_applied() && self.directories(host).into_iter().all(take) && is_applied() && self.stamps(host) == before
        });
        self.check(&taken)
    }

    /// Starts all stores on the subdirectories of this directory, and runs their integrity checks.
    #[track_caller]
    pub(super) fn check(&self, directory: &Path) -> StoreRounds {
        let mounts = format!("--volume /usr:/usr:ro --volume {}:/data", directory.display());
        let output =
            self.env.engine(0).run(&format!("docker run --rm --pull never --network none {mounts} bank:1 check"));
        StoreRounds(serde_json::from_str(&output).unwrap())
    }
}

/// The term and the counter of the standby's copy.
pub(super) fn generation(data: &Value) -> Option<(u64, u64)> {
    data["copy"]["term"].as_u64().zip(data["copy"]["counter"].as_u64())
}
