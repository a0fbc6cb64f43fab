//! Runs Compose's own commands on a project that is a workload. Its database notices if a second container uses its
//! data.

use std::{fs, path::PathBuf, thread::sleep, time::Duration};

use postroad_test_support::engines::{
    EngineEnv,
    engine::{Engine, compose_tool},
    image::Image,
};

/// Claims the data, and records in `/data/conflicts` if another container claims it too. Like a real database, it takes
/// a moment to shut down.
const DATABASE: &str = r#"me=$(cat /proc/sys/kernel/random/uuid)
check() { read -r owner </data/owner; [ "$owner" = "$me" ] || echo "$me $owner" >>/data/conflicts; }
echo $me >/data/owner
trap 'sleep 0.3; check; exit 0' TERM
while true; do check; sleep 0.1 & wait $!; done"#;

/// `web` ignores its stop signal, so Compose is busy with it long after it has replaced `db`.
const PROJECT: &str = "services:
  db: { image: 'db:1', restart: always, environment: { VERSION: 'NUMBER' }, volumes: ['DATA:/data'], NETWORK }
  web:
    image: 'web:1'
    command: [httpd, -f, -p, '80', -h, /www]
    stop_grace_period: 3s
    environment: { VERSION: 'NUMBER' }
  vpn: { image: 'web:1', command: [sleep, '9999'], stop_signal: SIGKILL }
volumes: { data: {} }
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Added,
    Adopted,
    /// It has a lease, and its data is on a path that all hosts share.
    Leased,
    /// Its data is copied to a second host.
    WithStandby,
    /// `db` uses the network namespace of another service.
    SharedNetwork,
}

pub(super) struct Shop {
    pub(super) env: EngineEnv,
    kind: Kind,
    /// The host that runs the project.
    host: usize,
    /// The commands so far, for failure messages.
    pub(super) story: String,
}

impl Shop {
    pub(super) fn new(kind: Kind) -> Option<Self> {
        let has_one_host = !matches!(kind, Kind::Leased | Kind::WithStandby);
        let mut env = compose_tool().and_then(|_| EngineEnv::new(if has_one_host { 1 } else { 3 }))?;
        env.start_fleet();
        env.load(&Image::web("web:1", "one"));
        env.load(&Image::busybox("db:1").script(DATABASE));
        fs::create_dir_all(env.hosts.path("shop/shared")).unwrap();
        let shop = Self { env, kind, host: usize::from(!has_one_host), story: format!("{kind:?}:") };
        shop.write(0);
        let add = format!("add shop --compose {}", shop.file());
        let line = match kind {
            Kind::Adopted => {
                shop.compose("up --detach").unwrap();
                "adopt shop --yes".to_owned()
            }
            Kind::Added | Kind::SharedNetwork => format!("{add} --on ams-1"),
            Kind::Leased => format!("{add} --on fra-1 --on par-1 --mount {}=host", shop.data().display()),
            Kind::WithStandby => format!("{add} --on fra-1 --on par-1 --copy-every 2 --max-pause 10"),
        };
        shop.workload(&format!("{line} --service web --port 80 --prove-after 1"));
        shop.recovers();
        Some(shop)
    }

    pub(super) fn file(&self) -> String {
        self.env.hosts.path("shop/compose.yaml").display().to_string()
    }

    pub(super) fn engine(&self) -> &Engine {
        self.env.engine(self.host)
    }

    fn data(&self) -> PathBuf {
        if self.kind == Kind::Leased {
            self.env.hosts.path("shop/shared")
        } else {
            self.engine().path("data/volumes/shop_data/_data")
        }
    }

    /// Writes a version of the file. Each version changes both `db` and `web`.
    pub(super) fn write(&self, version: usize) {
        let data = if self.kind == Kind::Leased { self.data().display().to_string() } else { "data".to_owned() };
        let network = if self.kind == Kind::SharedNetwork { "network_mode: 'service:vpn'" } else { "" };
        let text = PROJECT.replace("DATA", &data).replace("NUMBER", &version.to_string()).replace("NETWORK", network);
        fs::write(self.file(), text).unwrap();
    }

    pub(super) fn compose(&self, words: &str) -> Result<String, String> {
        self.engine().try_run(&format!("docker-compose --file {} {words}", self.file()))
    }

    #[track_caller]
    pub(super) fn workload(&self, line: &str) {
        let mut output = self.env.hosts.cli(0, &format!("workload {line}"));
        if output.exit != 0 {
            output.text = format!("{}\n{}\n{}", output.text, self.story, self.env.logs());
        }
        output.done();
    }

    #[track_caller]
    fn reports(&self, words: &str) {
        let mut status = String::new();
        self.env.eventually(&format!("the status has {words:?}, in {}", self.story), || {
            let now = self.env.hosts.cli(0, "status").json["data"]["problems"].to_string();
            if now != status {
                eprintln!("{now}");
            }
            status = now;
            sleep(Duration::from_millis(200));
            status.contains(words)
        });
    }

    /// The names of the containers of `db` that Compose created, including originals.
    fn foreign(&self) -> Vec<String> {
        let mut all = self.engine().containers();
        all.retain(|container| {
            container["Labels"]["com.docker.compose.service"] == "db" && container["Labels"]["postroad.owner"].is_null()
        });
        all.iter().map(|container| container["Names"][0].as_str().unwrap().trim_start_matches('/').to_owned()).collect()
    }

    /// Waits until the workload runs under Compose's names, and checks that the data never had two writers.
    #[track_caller]
    pub(super) fn recovers(&self) {
        self.env.eventually(&format!("the shop runs, in {}", self.story), || {
            sleep(Duration::from_millis(300));
            self.had_one_writer();
            let status = self.env.hosts.cli(0, "workload show shop").json["data"]["status"].take();
            let is_stopped = status.to_string().contains("was stopped by hand");
            status["state"] == "running"
                && !is_stopped
                && self.engine().running() == ["shop-db-1", "shop-vpn-1", "shop-web-1"]
        });
    }

    #[track_caller]
    pub(super) fn had_one_writer(&self) {
        let conflicts = fs::read_to_string(self.data().join("conflicts")).unwrap_or_default();
        assert!(conflicts.is_empty(), "two containers ran on the data, in {}\n{}", self.story, self.env.logs());
    }

    /// Waits until Postroad's own container of `db` has replaced the one from Compose.
    #[track_caller]
    fn await_replacement(&self) {
        self.env.eventually(&format!("Postroad runs its own database, in {}", self.story), || {
            self.had_one_writer();
            let db = self.engine().inspect("shop-db-1");
            db["State"]["Running"] == true && db["Config"]["Labels"]["postroad.workload"] == "shop"
        });
        self.recovers();
    }

    fn run(&mut self, words: &str) {
        let outcome = self.compose(words);
        self.story = format!("{}\n{words}: {outcome:?}", self.story);
    }
}

fn survives_up_restart_and_down(kind: Kind) {
    let Some(mut shop) = Shop::new(kind) else { return };
    shop.write(1);
    shop.run("up --detach");
    shop.await_replacement();
    shop.reports("a container that Postroad did not create");
    for words in ["restart", "start", "up --detach"] {
        shop.run(words);
        sleep(Duration::from_secs(3));
        shop.await_replacement();
    }

    shop.compose("down").unwrap();
    shop.reports("to start it: postroad workload restart shop");
    // This is longer than any delay after which the node creates or starts containers.
    sleep(Duration::from_secs(18));
    assert_eq!(shop.engine().run("docker ps --all --quiet --filter label=com.docker.compose.project=shop"), "");
    shop.workload("restart shop");
    shop.await_replacement();

    shop.compose("down").unwrap();
    shop.run("up --detach");
    shop.await_replacement();

    // The checks above are only worth something if the database notices a second writer.
    shop.engine().run(&format!("docker run --detach --pull never --volume {}:/data db:1", shop.data().display()));
    shop.env.eventually("the conflict is recorded", || shop.data().join("conflicts").exists());
}

#[test]
fn an_added_project_keeps_one_writer() {
    survives_up_restart_and_down(Kind::Added);
}

#[test]
fn an_adopted_project_keeps_one_writer() {
    survives_up_restart_and_down(Kind::Adopted);
}

#[test]
fn a_project_with_a_lease_keeps_one_writer() {
    survives_up_restart_and_down(Kind::Leased);
}

#[test]
fn a_leftover_keeps_its_files_and_cannot_start_until_the_workload_is_removed() {
    let Some(mut shop) = Shop::new(Kind::Added) else { return };
    shop.workload("stop shop");
    shop.write(1);
    shop.compose("up --detach db").unwrap();
    shop.engine().run("docker exec shop-db-1 sh -c 'echo kept >/note; sync'");
    shop.workload("start shop");
    shop.await_replacement();
    let [leftover] = &shop.foreign()[..] else { panic!("{:?}", shop.foreign()) };
    shop.reports(&format!("docker rm {leftover}"));

    shop.engine().run("sync");
    shop.env.power_off(0);
    shop.env.power_on(0);
    for _ in 0..2 {
        let error = shop.engine().try_run(&format!("docker start {leftover}")).unwrap_err();
        assert!(error.contains("blocked-by-postroad-workload.shop"), "{error}");
    }
    shop.env.hosts.start(0);
    shop.await_replacement();
    assert_eq!(shop.engine().run(&format!("docker cp {leftover}:/note - | tar -xO")), "kept");

    shop.workload("stop shop");
    shop.workload("remove shop --yes");
    shop.compose("up --detach").unwrap();
    shop.had_one_writer();
}

#[test]
fn a_leftover_that_cannot_be_blocked_is_saved_in_an_image() {
    let Some(mut shop) = Shop::new(Kind::SharedNetwork) else { return };
    shop.write(1);
    shop.run("up --detach --no-deps db");
    shop.reports("was saved as postroad-saved:");
    shop.await_replacement();
    assert_eq!(shop.foreign(), [""; 0]);
    assert_ne!(shop.engine().run("docker images --quiet postroad-saved"), "");
}

#[test]
fn a_leftover_on_a_standby_does_not_block_a_move() {
    let Some(mut shop) = Shop::new(Kind::WithStandby) else { return };
    shop.env.hosts.until(0, "workload data shop", |data| data["copy"].is_object());
    shop.host = 2;
    shop.compose("create").unwrap();
    shop.workload("move shop par-1");
    shop.await_replacement();
    shop.run("restart");
    shop.await_replacement();
}

#[test]
fn a_deploy_starts_a_project_that_was_taken_down() {
    let Some(shop) = Shop::new(Kind::Added) else { return };
    shop.compose("down").unwrap();
    shop.reports("to start it: postroad workload restart shop");
    let text = fs::read_to_string(shop.file()).unwrap();
    fs::write(shop.file(), text.replace("stop_grace_period: 3s", "stop_grace_period: 2s")).unwrap();
    let output = shop.env.hosts.cli(0, &format!("workload set shop --compose {}", shop.file()));
    assert!(output.exit == 0 && output.text.contains("all of its services start again"), "{}", output.text);
    assert_eq!(shop.engine().running(), ["shop-db-1", "shop-vpn-1", "shop-web-1"]);
}

#[test]
fn restart_recovers_from_compose_down_during_rollout() {
    let Some(shop) = Shop::new(Kind::Added) else { return };
    shop.write(1);
    shop.workload(&format!("set shop --compose {} --prove-after 600 --detach", shop.file()));
    shop.env.eventually("the new version runs", || {
        shop.engine().try_run("docker exec shop-web-1 sh -c 'echo $VERSION'").as_deref() == Ok("1")
    });
    shop.recovers();
    shop.compose("down").unwrap();
    shop.reports("to start it: postroad workload restart shop");
    shop.workload("restart shop");
    shop.await_replacement();
}

#[test]
fn disable_keeps_a_project_running_if_compose_removed_one_of_its_originals() {
    let Some(shop) = Shop::new(Kind::Adopted) else { return };
    let text = fs::read_to_string(shop.file()).unwrap();
    fs::write(shop.file(), text.replacen("VERSION: '0'", "VERSION: '1'", 1)).unwrap();
    shop.workload(&format!("set shop --compose {}", shop.file()));
    shop.compose("rm --force").unwrap();
    shop.env.hosts.until(0, "workload show shop", |shown| shown["status"]["original"]["found"] == "lost");
    shop.workload("disable shop --on ams-1 --yes");
    shop.recovers();
}
