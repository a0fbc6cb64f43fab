//! Applies random sequences of operator actions ("days") to the same project under Compose and under Postroad, on one
//! host. Any difference after a step must have been reported beforehand by `workload check --compose`.

use std::{
    collections::BTreeSet,
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::engines::{EngineEnv, engine::compose_tool, image::Image};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

/// The names of the project under Compose, and under Postroad.
const ALONE: &str = "alone";
const MANAGED: &str = "managed";

const SERVICE: &str = r"echo $NAME >>/journal/starts
[ $NAME != seed ] || exit 0
trap 'exit 0' TERM
while true; do sleep 1 & wait $!; done";

const PROJECT: &str = "x-all: &all
  image: app:1
  volumes: ['JOURNAL:/journal']
  labels: { backup: nightly }
services:
  cache: { <<: *all, environment: { NAME: cache }, restart: on-failure }
  db: { <<: *all, environment: { NAME: db }, restart: unless-stopped }
  seed: { <<: *all, environment: { NAME: seed }, restart: 'no' }
  web:
    <<: *all
    environment: { NAME: web, DEPLOY: 'VERSION' }
    restart: always
    volumes: ['JOURNAL:/journal', 'spool:/spool']
  worker: { <<: *all, environment: { NAME: worker } }
volumes: { spool: {} }
";

/// The services that keep running.
const SERVERS: [&str; 4] = ["cache", "db", "web", "worker"];

const LABELS: [&str; 7] = [
    "backup",
    "com.docker.compose.container-number",
    "com.docker.compose.oneoff",
    "com.docker.compose.project",
    "com.docker.compose.project.config_files",
    "com.docker.compose.project.working_dir",
    "com.docker.compose.service",
];

/// How long everything must stay unchanged before a step counts as finished. A restart would happen sooner.
const QUIET: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Reboot,
    RestartEngine,
    Stop(&'static str),
    Start(&'static str),
    /// Writes a file outside the volumes.
    Exec(&'static str),
    Prune,
    Update,
}

/// Every day has each kind of step twice. The random seed determines their order and their services.
fn draw_day(seed: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut day = Vec::new();
    for _ in 0..2 {
        let stopped = SERVERS[random.random_range(0..SERVERS.len())];
        let written = SERVERS[random.random_range(0..SERVERS.len())];
        let mut left = vec![Step::Reboot, Step::RestartEngine, Step::Stop(stopped), Step::Update];
        day.push(Step::Exec(written));
        while !left.is_empty() {
            day.push(left.remove(random.random_range(0..left.len())));
        }
        // Start the service first, because a prune would remove a stopped container, which then could not be started.
        day.extend([Step::Start(stopped), Step::Prune]);
    }
    day
}

struct Pair {
    env: EngineEnv,
    /// The differences that `check` reported.
    named: Vec<Value>,
    version: u32,
    /// The seed and the steps so far, for failure messages.
    story: String,
}

impl Pair {
    /// Writes a project's file, and returns its path.
    fn write(&self, project: &str) -> String {
        let directory = self.env.hosts.path(project);
        fs::create_dir_all(directory.join("journal")).unwrap();
        let journal = directory.join("journal").display().to_string();
        let text = PROJECT.replace("VERSION", &self.version.to_string()).replace("JOURNAL", &journal);
        fs::write(directory.join("compose.yaml"), text).unwrap();
        directory.join("compose.yaml").display().to_string()
    }

    fn compose_up(&self, words: &str) {
        self.env
            .engine(0)
            .run(&format!("docker-compose --file {} up --detach --pull never {words}", self.write(ALONE)));
    }

    #[track_caller]
    fn workload(&self, verb: &str, flags: &str) -> Value {
        let mut output =
            self.env.hosts.cli(0, &format!("workload {verb} {MANAGED} --compose {} {flags}", self.write(MANAGED)));
        output.text += &self.story;
        output.done()
    }

    /// Runs a command on both containers of a service, like a script that relies on Compose's container names.
    fn for_both(&self, service: &str, verb: &str, rest: &str) {
        for project in [ALONE, MANAGED] {
            self.env.engine(0).run(&format!("docker {verb} {project}-{service}-1 {rest}"));
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Reboot => self.env.reboot(0),
            Step::RestartEngine => self.env.engine(0).restart(),
            Step::Stop(service) => self.for_both(service, "stop", ""),
            Step::Start(service) => self.for_both(service, "start", ""),
            Step::Exec(service) => self.for_both(service, "exec", "sh -c 'echo written >>/outside; sync'"),
            Step::Prune => drop(self.env.engine(0).run("docker system prune --force")),
            Step::Update => {
                self.version += 1;
                self.compose_up("--no-deps web");
                self.workload("set", "");
            }
        }
    }

    /// The names of a project's running containers, without the project prefix.
    fn running(&self, project: &str) -> BTreeSet<String> {
        let names = self.env.engine(0).running();
        names.iter().filter_map(|name| name.strip_prefix(project)).map(str::to_owned).collect()
    }

    /// A line for each start of a service since the last comparison.
    fn starts(&self, project: &str) -> String {
        fs::read_to_string(self.env.hosts.path(project).join("journal/starts")).unwrap_or_default()
    }

    /// Waits until Postroad runs at least what Compose runs, and nothing changes any more.
    fn settle(&self) {
        self.env.hosts.until(0, &format!("workload show {MANAGED}"), |shown| {
            shown["status"]["state"].as_str().is_some_and(|state| state != "unknown")
        });
        let look = || [ALONE, MANAGED].map(|project| (self.running(project), self.starts(project)));
        let mut seen = look();
        let mut since = Instant::now();
        self.env.eventually(&format!("both have settled, in {}", self.story), || {
            sleep(Duration::from_millis(200));
            let now = look();
            if now != seen {
                seen = now;
                since = Instant::now();
            }
            let [(expected, _), (found, _)] = &seen;
            expected.is_subset(found) && since.elapsed() >= QUIET
        });
    }

    /// Whether `check` reported a difference of this kind, for this service or for the whole project.
    fn is_named(&self, kind: &str, service: &str) -> bool {
        self.named.iter().any(|named| {
            let services = named["services"].as_array().unwrap();
            named["kind"] == kind && (services.is_empty() || services.iter().any(|listed| listed == service))
        })
    }

    /// Compares which containers are running, and how often each has started. If Postroad was allowed to start an
    /// additional one, it is also started under Compose, so that the next step starts from equal projects.
    fn compare_runs(&self, is_shutdown: bool, stopped: Option<&str>) {
        let expected = self.running(ALONE);
        let found = self.running(MANAGED);
        let mut behind = Vec::new();
        for service in SERVERS.into_iter().chain(["seed"]) {
            let [under_compose, under_postroad] =
                [ALONE, MANAGED].map(|project| self.starts(project).lines().filter(|line| *line == service).count());
            let name = format!("-{service}-1");
            let is_only_here = found.contains(&name) && !expected.contains(&name);
            if under_compose == under_postroad && !is_only_here {
                continue;
            }
            let kind = match service {
                "seed" => "runs-again",
                _ if stopped == Some(service) => "stop-ends",
                _ => "returns",
            };
            assert!(
                is_shutdown && (under_compose, under_postroad) == (0, 1) && self.is_named(kind, service),
                "{service} started {under_postroad} times, expected {under_compose}, in {}\n{}",
                self.story,
                self.env.logs()
            );
            if is_only_here {
                behind.push(service);
            }
        }
        for service in behind {
            self.env.engine(0).run(&format!("docker start {ALONE}-{service}-1"));
            self.env.eventually("the program has started", || self.starts(ALONE).lines().any(|line| line == service));
        }
        assert_eq!(self.running(MANAGED), self.running(ALONE), "the names differ in {}", self.story);
        for project in [ALONE, MANAGED] {
            fs::write(self.env.hosts.path(project).join("journal/starts"), "").unwrap();
        }
    }

    /// Compares the labels of two running containers, and their files outside volumes.
    fn compare_containers(&self, service: &str, is_shutdown: bool) {
        let engine = self.env.engine(0);
        let [expected, found] = [ALONE, MANAGED].map(|project| engine.inspect(&format!("{project}-{service}-1")));
        for label in LABELS {
            let value = |container: &Value| container["Config"]["Labels"][label].to_string().replace(MANAGED, ALONE);
            let word = label.rsplit('.').next().unwrap();
            let is_named =
                self.named.iter().any(|named| named["kind"] == "labels" && named["message"].to_string().contains(word));
            assert!(is_named || value(&found) == value(&expected), "{label} of {service} differs in {}", self.story);
        }
        // The two files have different journal paths, and therefore different hashes.
        let hashed = engine.run(&format!("docker-compose --file {} config --hash {service}", self.write(MANAGED)));
        let hash = found["Config"]["Labels"]["com.docker.compose.config-hash"].as_str();
        assert_eq!(hash, hashed.split_whitespace().last(), "the hash of {service} differs in {}", self.story);
        let [expected, found] = [ALONE, MANAGED]
            .map(|project| engine.run(&format!("docker exec {project}-{service}-1 sh -c 'cat /outside || true'")));
        if found != expected {
            let may_be_lost = is_shutdown && self.is_named("files-lost", service);
            assert!(may_be_lost && found.is_empty(), "{service} has {found:?}, not {expected:?}, in {}", self.story);
            engine.run(&format!("docker exec {ALONE}-{service}-1 rm /outside"));
        }
    }
}

fn simulate_day(seed: u64, mounts: &str) {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    env.load(&Image::busybox("app:1").script(SERVICE));
    let mut pair = Pair { env, named: Vec::new(), version: 1, story: format!("the day of seed {seed}:") };
    let flags = format!("--on ams-1 --service web {mounts}");
    let checked = pair.workload("check", &flags);
    pair.named.clone_from(checked["differences"].as_array().unwrap());
    assert_eq!(pair.is_named("files-lost", "web"), !mounts.is_empty(), "{:?}", pair.named);
    pair.compose_up("");
    pair.workload("add", &format!("{flags} --prove-after 1"));
    pair.settle();
    pair.compare_runs(false, None);
    let mut stopped = None;
    for step in draw_day(seed) {
        pair.story = format!("{} {step:?}", pair.story);
        if let Step::Stop(service) = step {
            stopped = Some(service);
        }
        pair.take(step);
        pair.settle();
        let is_shutdown = matches!(step, Step::Reboot | Step::RestartEngine);
        pair.compare_runs(is_shutdown, stopped);
        let running = pair.running(ALONE);
        for service in SERVERS.into_iter().filter(|service| running.contains(&format!("-{service}-1"))) {
            pair.compare_containers(service, is_shutdown);
            if stopped == Some(service) {
                stopped = None;
            }
        }
    }
}

#[test]
fn random_actions_on_one_host_match_compose_except_as_check_reports() {
    for seed in [1, 2] {
        simulate_day(seed, "");
    }
}

// Like a lease, a scratch mount gives each replica new containers, but it needs no failover on a reboot.
#[test]
fn random_actions_with_new_containers_match_compose_except_as_check_reports() {
    simulate_day(3, "--mount spool=scratch");
}
