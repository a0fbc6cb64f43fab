//! Runs the same scenario under plain Compose and under Postroad. Each service records in a journal when it starts,
//! what configuration it received, and which signal stops it. `days` does the same with random sequences of operator
//! actions. `manual_commands` runs Compose's commands on a workload, and `races` runs them at random times.

mod days;
mod manual_commands;
mod races;

use std::{fs, path::PathBuf, thread::sleep, time::Duration};

use postroad_test_support::engines::{EngineEnv, engine::compose_tool, image::Image};

/// The pause before the last journal line reveals a service that stops while another still depends on it.
const SERVICE: &str = r#"note() { echo "$NAME $*" >>/journal/all; }
for signal in TERM QUIT USR1; do trap "sleep 0.3; note got $signal; exit 0" $signal; done
note starts: version $(cat /version), user $(id -u), host $(hostname), files $(ulimit -n), $(pwd), $COLOR
[ $NAME != migrate ] || exit 0
touch /tmp/ready
until status=$(cat /journal/exit-$NAME 2>/dev/null); do sleep 0.1 & wait $!; done
rm /journal/exit-$NAME; note exits with $status; exit $status"#;

const PROJECT: &str = "x-all: &all
  image: app:1
  volumes: ['./journal:/journal']
  hostname: shop
services:
  db:
    <<: *all
    environment: { NAME: db }
    restart: unless-stopped
    stop_signal: SIGQUIT
    healthcheck: { test: [CMD, test, -e, /tmp/ready], interval: 1s }
  migrate:
    <<: *all
    environment: { NAME: migrate }
    depends_on: { db: { condition: service_healthy } }
  web:
    <<: *all
    image: WEB
    environment: { NAME: web, COLOR: $$red }
    restart: always
    user: '65534'
    working_dir: /tmp
    ulimits: { nofile: 777 }
    stop_signal: SIGUSR1
    healthcheck: { test: [CMD, test, -e, /tmp/ready], interval: 1s }
    depends_on: { migrate: { condition: service_completed_successfully }, db: { condition: service_healthy } }
  worker:
    <<: *all
    environment: { NAME: worker }
    restart: on-failure
    depends_on: { web: { condition: service_healthy } }
";

/// Who runs the project.
#[derive(Clone, Copy, PartialEq)]
enum Owner {
    Compose,
    Postroad,
}

struct Scenario<'a> {
    env: &'a EngineEnv,
    owner: Owner,
    directory: PathBuf,
    /// The number of journal lines that have been consumed.
    taken: usize,
}

impl Scenario<'_> {
    fn write(&self, image: &str) {
        fs::write(self.directory.join("compose.yaml"), PROJECT.replace("WEB", image)).unwrap();
    }

    fn compose(&self, words: &str) {
        self.env.engine(0).run(&format!("cd {}; docker-compose {words}", self.directory.display()));
    }

    /// Runs the equivalent command with whichever tool owns the project.
    fn order(&self, compose: &str, postroad: &str) {
        match self.owner {
            Owner::Compose if compose.is_empty() => {}
            Owner::Compose => self.compose(compose),
            Owner::Postroad => drop(self.env.hosts.cli(0, &format!("workload {postroad}")).done()),
        }
    }

    fn exit(&self, service: &str, status: u8) {
        let draft = self.directory.join("journal/draft");
        fs::write(&draft, status.to_string()).unwrap();
        fs::rename(draft, self.directory.join(format!("journal/exit-{service}"))).unwrap();
    }

    /// Returns the journal's new lines, after waiting for `count` of them and for any restart that might follow.
    fn lines(&mut self, count: usize) -> Vec<String> {
        let read = || fs::read_to_string(self.directory.join("journal/all")).unwrap();
        self.env.eventually("the journal has grown", || read().lines().count() >= self.taken + count);
        sleep(Duration::from_secs(3));
        let lines: Vec<String> = read().lines().skip(self.taken).map(str::to_owned).collect();
        self.taken += lines.len();
        lines
    }
}

fn journal(env: &EngineEnv, owner: Owner, name: &str) -> Vec<Vec<String>> {
    let mut scenario = Scenario { env, owner, directory: env.hosts.path(name), taken: 0 };
    env.engine(0)
        .run(&format!("mkdir -p -m 777 {0}/journal; umask 0; touch {0}/journal/all", scenario.directory.display()));
    scenario.write("app:1");
    scenario.compose("up --detach --pull never");
    let mut steps = vec![scenario.lines(4)];
    scenario.order("", &format!("adopt {name} --service web --prove-after 1 --yes"));
    steps.push(scenario.lines(0));
    for (service, status, count) in [("worker", 1, 2), ("web", 0, 2), ("web", 7, 2)] {
        scenario.exit(service, status);
        steps.push(scenario.lines(count));
    }
    scenario.write("app:2");
    let file = scenario.directory.join("compose.yaml");
    // A plain `up` would also run the migration again.
    scenario.order("up --detach --pull never --no-deps web", &format!("set {name} --compose {}", file.display()));
    steps.push(scenario.lines(2));
    scenario.order("stop", &format!("stop {name}"));
    steps.push(scenario.lines(3));
    scenario.order("up --wait --pull never --no-deps db", &format!("start {name}"));
    if owner == Owner::Compose {
        scenario.compose("up --wait --pull never --no-deps web");
        scenario.compose("up --wait --pull never --no-deps worker");
    }
    steps.push(scenario.lines(3));
    scenario.exit("worker", 0);
    steps.push(scenario.lines(1));
    scenario.order("stop", &format!("stop {name}"));
    steps.push(scenario.lines(2));
    steps
}

#[test]
fn services_start_restart_and_stop_as_under_compose() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    for version in ["1", "2"] {
        env.load(&Image::busybox(&format!("app:{version}")).layer(&[("/version", version)]).script(SERVICE));
    }
    let expected = journal(&env, Owner::Compose, "alone");
    assert_eq!(expected[6], ["worker got TERM", "web got USR1", "db got QUIT"], "{expected:#?}");
    assert_eq!(journal(&env, Owner::Postroad, "adopted"), expected);
}
