//! Makes random changes to a project on real engines, and compares each plan with what happened. Everything in the plan
//! must be in effect when the command exits, and no container may restart unless the plan lists it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    thread::sleep,
    time::Duration,
};

use postroad_test_support::engines::{EngineEnv, engine::compose_tool, image::Image, node_name};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

const HOSTS: usize = 3;

/// `worker` restarts with `cache`, and `mailer` restarts with `worker`.
const SERVICES: [(&str, Option<&str>); 4] =
    [("cache", None), ("mailer", Some("worker")), ("web", None), ("worker", Some("cache"))];

/// How long to wait for a restart that follows the command. The leader plans one step per second.
const QUIET: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// Changes a variable of one service in the Compose file.
    Variable,
    /// Changes a variable of all services with `--env`.
    SharedVariable,
    /// Changes the tag of one service, with `--image` unless the file changes too.
    Image,
    Nodes,
    Replicas,
    Mode,
}

const CHANGES: [Change; 6] =
    [Change::Variable, Change::SharedVariable, Change::Image, Change::Nodes, Change::Replicas, Change::Mode];

/// The state that the operator has asked for.
#[derive(Clone, Debug, Default)]
struct DesiredState {
    variables: [u32; SERVICES.len()],
    tags: [u32; SERVICES.len()],
    shared_variable: Option<u32>,
    hosts: Vec<usize>,
    replicas: usize,
    is_available: bool,
}

impl DesiredState {
    /// Applies random changes of these kinds, and returns the flags other than `--compose`.
    fn change(&mut self, changes: &[Change], random: &mut StdRng) -> String {
        let mut flags = String::new();
        for change in changes {
            let service = random.random_range(0..SERVICES.len());
            match change {
                Change::Variable => self.variables[service] += 1,
                Change::SharedVariable => {
                    let value = self.shared_variable.unwrap_or(0) + 1;
                    self.shared_variable = Some(value);
                    write!(flags, " --env SHARED={value}").unwrap();
                }
                Change::Image => {
                    self.tags[service] ^= 1;
                    if !changes.contains(&Change::Variable) {
                        write!(flags, " --image {}:{}", SERVICES[service].0, self.tags[service]).unwrap();
                    }
                }
                Change::Nodes => {
                    let mut free: Vec<usize> = (0..HOSTS).collect();
                    let count = random.random_range(self.replicas..=HOSTS);
                    self.hosts = (0..count).map(|_| free.remove(random.random_range(0..free.len()))).collect();
                }
                Change::Replicas => {
                    self.replicas = (self.replicas + random.random_range(0..HOSTS - 1)) % HOSTS + 1;
                    self.is_available = false;
                    let missing = self.replicas.saturating_sub(self.hosts.len());
                    let added: Vec<usize> =
                        (0..HOSTS).filter(|host| !self.hosts.contains(host)).take(missing).collect();
                    self.hosts.extend(added);
                }
                Change::Mode => {
                    self.is_available = !self.is_available;
                    self.replicas = 1;
                }
            }
        }
        flags
    }

    fn policy_flags(&self) -> String {
        let nodes: Vec<String> = self.hosts.iter().map(|host| format!("--on {}", node_name(*host))).collect();
        let mode = if self.is_available { "available" } else { "strict" };
        format!("--on any {} --replicas {} --mode {mode}", nodes.join(" "), self.replicas)
    }

    /// Writes the Compose file, and returns its path.
    fn write(&self, env: &EngineEnv) -> String {
        let mut text = "services:\n".to_owned();
        for (index, (name, followed)) in SERVICES.iter().enumerate() {
            let tag = self.tags[index];
            let variable = self.variables[index];
            writeln!(text, "  {name}:\n    image: {name}:{tag}\n    environment: {{ OWN: '{variable}' }}").unwrap();
            if let Some(other) = followed {
                writeln!(text, "    depends_on: {{ {other}: {{ condition: service_started, restart: true }} }}")
                    .unwrap();
            }
        }
        let file = env.hosts.path("shop/compose.yaml");
        fs::create_dir_all(env.hosts.path("shop")).unwrap();
        fs::write(&file, text).unwrap();
        file.display().to_string()
    }

    /// What the container of a service reports in [`observe`].
    fn version(&self, index: usize) -> String {
        let shared = self.shared_variable.map_or_default(|value| value.to_string());
        format!("{}:{} own={} shared={shared}", SERVICES[index].0, self.tags[index], self.variables[index])
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Run {
    /// The container's ID and start time.
    identity: String,
    version: String,
}

/// The running containers by service, on each host that has any.
type Observed = BTreeMap<usize, BTreeMap<String, Run>>;

fn observe(env: &EngineEnv) -> Observed {
    let script = r#"for id in $(docker ps --quiet --filter label=com.docker.compose.project=shop); do
        about=$(docker inspect --format '{{index .Config.Labels "com.docker.compose.service"}}|{{.Id}} {{.State.StartedAt}}' $id)
        echo "$about|$(docker exec $id sh -c 'echo $(cat /www/index.html) own=$OWN shared=$SHARED')"
    done"#;
    let mut observed = Observed::new();
    for host in 0..HOSTS {
        for line in env.engine(host).run(script).lines() {
            let [service, identity, version] = line.split('|').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let run = Run { identity: identity.to_owned(), version: version.to_owned() };
            let other = observed.entry(host).or_default().insert(service.to_owned(), run);
            assert_eq!(other, None, "{service} runs twice on host {host}");
        }
    }
    observed
}

/// What a plan says about restarts and moves.
#[derive(Debug, Default)]
struct Plan {
    /// The lines that the fields below were read from.
    lines: Vec<String>,
    restarted: BTreeSet<String>,
    vacated: BTreeSet<usize>,
    /// By how much the number of replicas grows.
    growth: isize,
    /// Whether a replica may be replaced by one on another node.
    may_move: bool,
}

impl Plan {
    fn read(env: &EngineEnv, lines: &Value) -> Self {
        let mut plan = Self::default();
        for line in lines.as_array().unwrap().iter().map(|line| line.as_str().unwrap()) {
            let words: Vec<&str> = line.split([' ', ',']).filter(|word| !word.is_empty()).collect();
            match words[..] {
                ["!", service, "has", "downtime", ..] => plan.restarted.extend([service.to_owned()]),
                ["~", "it", "recreates", ref services @ ..] => {
                    plan.restarted.extend(services.iter().map(|service| (*service).to_owned()));
                }
                ["it", "moves", "off", ref nodes @ ..] => {
                    plan.vacated.extend(nodes.iter().take_while(|word| **word != "and").map(|node| env.host_of(node)));
                }
                ["it", "starts", count, _] => plan.growth = count.parse().unwrap(),
                ["it", "stops", count, _] => plan.growth = -count.parse::<isize>().unwrap(),
                ["if", "another", "node", ..] => plan.may_move = true,
                _ => continue,
            }
            plan.lines.push(line.to_owned());
        }
        plan
    }

    fn compare(&self, before: &Observed, after: &Observed, story: &str) {
        let story = format!("{story}\n{self:#?}\nbefore: {before:#?}\nafter: {after:#?}");
        assert_eq!(
            before.len().checked_add_signed(self.growth),
            Some(after.len()),
            "wrong number of replicas in {story}"
        );
        assert!(self.vacated.iter().all(|host| !after.contains_key(host)), "a replica did not move, in {story}");
        let stopped = before.keys().filter(|host| !after.contains_key(host)).count();
        let announced = self.vacated.len().max(self.growth.min(0).unsigned_abs());
        assert!(stopped == announced || self.may_move, "{stopped} replicas stopped, in {story}");
        for (host, old) in before {
            let Some(new) = after.get(host) else { continue };
            let has_restarted = |service: &&String| old[*service].identity != new[*service].identity;
            let restarted: BTreeSet<String> = old.keys().filter(has_restarted).cloned().collect();
            assert_eq!(restarted, self.restarted, "wrong restarts on host {host}, in {story}");
        }
    }
}

struct Shop {
    env: EngineEnv,
    wanted: DesiredState,
    /// The seed and the commands so far, for failure messages.
    story: String,
}

impl Shop {
    /// A project without volumes on one node.
    fn start(is_adopted: bool, story: String) -> Option<Self> {
        let env = compose_tool().and_then(|_| EngineEnv::fleet())?;
        for image in SERVICES.iter().flat_map(|(name, _)| [format!("{name}:0"), format!("{name}:1")]) {
            env.load(&Image::web(&image, &image));
        }
        let wanted = DesiredState { hosts: vec![1], replicas: 1, ..DesiredState::default() };
        let file = wanted.write(&env);
        let how = if is_adopted {
            env.engine(1).run(&format!("docker-compose --file {file} up --detach --pull never"));
            "adopt shop --yes".to_owned()
        } else {
            format!("add shop --compose {file} --on {}", node_name(1))
        };
        env.hosts.cli(0, &format!("workload {how} --service web --port 80 --prove-after 1")).done();
        env.hosts.cli(0, "workload wait shop").done();
        Some(Self { env, wanted, story })
    }

    /// Plans and makes a change. `self.wanted` must already include it.
    fn set(&mut self, flags: &str) -> Plan {
        let env = &self.env;
        let command = format!("workload set shop {flags}");
        write!(self.story, "\n{command}").unwrap();
        let story = &self.story;
        let before = observe(env);
        let plan = Plan::read(env, &env.hosts.cli(0, &format!("{command} --dry-run")).done()["plan"]);
        assert_eq!(observe(env), before, "the dry run changed containers, in {story}");

        let output = env.hosts.cli(0, &format!("{command} --timeout 120"));
        assert_eq!(output.exit, 0, "{story}\n{}\n{}", output.text, env.logs());
        let after = observe(env);
        for line in &plan.lines {
            assert!(output.text.contains(line), "the command did not print {line:?}, in {story}\n{}", output.text);
        }
        assert_eq!(after.len(), self.wanted.replicas, "{story}\n{after:#?}");
        let expected: Vec<String> = (0..SERVICES.len()).map(|index| self.wanted.version(index)).collect();
        for (host, runs) in &after {
            let versions: Vec<String> = runs.values().map(|run| run.version.clone()).collect();
            assert!(self.wanted.hosts.contains(host), "a replica runs on host {host}, in {story}");
            assert_eq!(versions, expected, "on host {host}, in {story}");
        }
        plan.compare(&before, &after, story);
        sleep(QUIET);
        assert_eq!(observe(env), after, "containers changed after the command, in {story}\n{}", env.logs());
        plan
    }
}

/// Makes each kind of change twice: first by itself, and then together with a random other kind.
fn make_random_changes(seed: u64, is_adopted: bool) {
    let Some(mut shop) = Shop::start(is_adopted, format!("seed {seed}:")) else { return };
    let mut random = StdRng::seed_from_u64(seed);
    for is_combined in [false, true] {
        let mut left = CHANGES.to_vec();
        while !left.is_empty() {
            let mut changes = vec![left.remove(random.random_range(0..left.len()))];
            if is_combined {
                changes.push(CHANGES[random.random_range(0..CHANGES.len())]);
                changes.dedup();
            }
            let mut flags = shop.wanted.change(&changes, &mut random);
            if changes.contains(&Change::Variable) {
                write!(flags, " --compose {}", shop.wanted.write(&shop.env)).unwrap();
            }
            let policy = shop.wanted.policy_flags();
            shop.set(&format!("{policy}{flags}"));
        }
    }
}

#[test]
fn random_changes_to_an_added_project_happen_as_planned() {
    make_random_changes(1, false);
}

#[test]
fn random_changes_to_an_adopted_project_happen_as_planned() {
    make_random_changes(2, true);
}

#[test]
fn an_adopted_project_gets_its_lease_and_changes_its_mode_without_a_restart() {
    let Some(mut shop) = Shop::start(true, String::new()) else { return };
    shop.wanted.hosts.push(2);
    for (flags, has_lease) in [("--on par-1", true), ("--mode available", false), ("--mode strict", true)] {
        assert_eq!(shop.set(flags).lines, Vec::<String>::new());
        let shown = shop.env.hosts.cli(0, "workload show shop").done();
        assert_eq!(shown["status"]["voters"].as_array().unwrap().len(), if has_lease { HOSTS } else { 0 }, "{flags}");
    }
}
