//! Runs the commands of 0.3.0 to 0.5.0 against this release's nodes, on workloads that use every feature of their
//! release. Each release is tested on a new cluster, and on a cluster that was upgraded after the workloads were added.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
};

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Setup, compose_tool},
        image::Image,
    },
    hosts::CommandOutput,
    releases::{Release, switch},
};
use serde_json::{Value, json};

/// Has every kind of mount, a port that the ingress uses, and a key that 0.3.0 ignores.
const SHOP: &str = "services:
  web:
    image: web:1
    container_name: storefront
    restart: unless-stopped
    environment: { STEP: '1', PASSWORD: '${PASSWORD}' }
    depends_on: { migrate: { condition: service_completed_successfully }, db: { condition: service_healthy } }
    volumes: ['./conf:/conf:ro', './uploads:/uploads:z', 'cache:/cache', '/etc/passwd:/accounts:ro']
    secrets: [token]
    configs: [motd]
    deploy: { update_config: { order: start-first } }
  db:
    image: db:1
    ports: ['80:80', '5432:80']
    healthcheck: { test: [CMD, 'true'], interval: 1s }
    volumes: ['data:/data']
    tmpfs: [/scratch]
  migrate: { image: 'web:1', command: ['true'] }
  tools: { image: 'web:1', profiles: [tools] }
volumes: { data: {}, cache: {} }
secrets: { token: { environment: PASSWORD } }
configs: { motd: { file: ./conf/site } }
";

/// Docker ignores these `ports`, and the server binds the port itself.
const BARE: &str = "services:
  web:
    image: web:1
    network_mode: host
    ports: ['8090:8090']
    stop_grace_period: 1s
    environment: { STEP: '1' }
    command: [httpd, -f, -p, '8090', -h, /www]
";

const WIKI: &str = "services:
  web: { image: 'web:1', ports: ['8091:80'], environment: { STEP: '1' }, volumes: ['pages:/pages'] }
volumes: { pages: {} }
";

const PROJECTS: [(&str, &str); 3] = [("shop", SHOP), ("bare", BARE), ("wiki", WIKI)];

/// The command that creates each workload in 0.3.0, and the flags that 0.4.0 adds to it.
const WORKLOADS: [(&str, &str); 7] = [
    (
        "add app --run DIR/app --on fra-1 --on par-1 --user root --group root --workdir / --env-file DIR/app.env \
         --env A=1 --secret-env KEY=key --secret-file key --stop-signal TERM --reload-signal HUP --stop-timeout 1 \
         --restart-delay 1 --restart-delay-max 2 --health-command /bin/true --health-interval 1 --health-timeout 5 \
         --health-threshold 3 --health-start-period 30 --memory 64M --cpu 50 --tasks 50 --failover slow \
         --data-in /srv/data --copy-every 60 --max-pause 10 --promote-after 120 --max-loss 300",
        "--keep-earlier none",
    ),
    (
        "add shop --compose DIR/fleet/workloads/shop/compose.yaml --on ams-1 --service web --port 80 \
         --url http://shop.test --mount cache=scratch",
        "--url http://db.test#service=db#port=80 --secret-env web:KEY=key",
    ),
    ("add bare --compose DIR/fleet/workloads/bare/compose.yaml --on fra-1", ""),
    (
        "add many --image web:1 --host fra-1 --on fra-1 --on par-1 --unordered on --replicas 2 --replace-after 20 \
         --max-unavailable 1 --surge 1 --drain 0 --port 80 --health / --url http://many.test --protocol auto \
         --request-buffer 1M --reserved on --tie off --link shop=store:81",
        "--loopback on",
    ),
    (
        "add slots --image web:1 --kind deployment --mode available --on par-1 --on fra-1 --failback 60 --drain 0 \
         --port 80 --health-tcp --from ams-1=127.0.0.1:8001 --before-rollout true",
        "",
    ),
    ("adopt store --on par-1 --yes", ""),
    ("adopt wiki --on par-1 --yes", ""),
];

/// The flags of `add` that leave no trace in the workload, and the global flags.
const NOT_STORED: &str = "--build --push --detach --yes --help --json --data --config --context --node";

struct Fleet {
    env: EngineEnv,
    earlier: Release,
}

impl Fleet {
    fn start(earlier: Release, nodes: Release) -> Option<Self> {
        compose_tool()?;
        let setup = Setup { at_boot: Some("mkdir -p srv/data; mount --bind srv /srv"), ..Setup::default() };
        let mut env = EngineEnv::with(&vec![setup; 3])?;
        env.hosts.programs.fill(nodes.program());
        env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
        env.start_fleet();
        env.load(&Image::web("web:1", "one"));
        env.load(&Image::web("db:1", "db").set("Volumes", json!({ "/anonymous": {} })));
        let fleet = Self { env, earlier };
        fleet.write("app", "#!/bin/sh\necho started\nexec sleep 3600\n");
        fs::set_permissions(fleet.env.hosts.path("app"), Permissions::from_mode(0o755)).unwrap();
        fleet.write("app.env", "B=2\n");
        fleet.write("fleet/workloads/shop/.env", "PASSWORD=hush\n");
        fleet.write("fleet/workloads/shop/conf/site", "a setting");
        fleet.write("fleet/workloads/shop/uploads/first", "a file");
        for (name, text) in PROJECTS {
            fleet.write_project(name, text);
        }
        Some(fleet)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.env.hosts.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn write_project(&self, name: &str, text: &str) {
        self.write(&format!("fleet/workloads/{name}/compose.yaml"), text);
    }

    /// Runs a command of `release` on the control node. `DIR` stands for the directory of the test's files.
    fn run(&mut self, release: Release, line: &str) -> CommandOutput {
        self.env.hosts.programs[0] = release.program();
        let directory = self.env.hosts.path("");
        let mut output = self.env.hosts.cli(0, &line.replace("DIR/", directory.to_str().unwrap()));
        output.text = format!("{release:?}: {line}\n{}", output.text);
        output
    }

    #[track_caller]
    fn run_earlier(&mut self, line: &str) -> Value {
        self.run(self.earlier, line).done()
    }

    fn add_workloads(&mut self) {
        self.env.engine(0).run("printf hush | postroad secret set key");
        self.run_earlier("health server add outside --address 127.0.0.1:1 --route web --zone a");
        let wiki = self.env.hosts.path("fleet/workloads/wiki/compose.yaml");
        self.env.engine(2).run(&format!("docker-compose --file {} up --detach --pull never", wiki.display()));
        self.env.engine(2).run("docker run --detach --name store --volume store:/data --publish 8092:80 web:1");
        for line in commands_of(self.earlier) {
            self.run_earlier(&format!("workload {line} --prove-after 0"));
        }
    }

    fn upgrade(&mut self) {
        for host in [2, 1, 0] {
            switch(&mut self.env.hosts, host, Release::This);
        }
        self.env.hosts.until(0, "node raise-level --yes", |_| true);
    }

    fn await_workloads(&self) {
        for name in names() {
            let line = format!("workload show {name}");
            self.env.hosts.until(0, &line, |workload| workload["status"]["state"] == "running");
        }
    }

    #[track_caller]
    fn assert_nothing_to_apply(&mut self, release: Release) {
        assert_eq!(self.run(release, "plan DIR/fleet --prune").done()["changes"], json!([]));
        assert_eq!(self.run(release, "apply DIR/fleet --yes").done()["applied"], 0);
    }

    /// Checks that the workloads survive this release's `export` and `apply` unchanged.
    fn assert_current_commands_change_nothing(&mut self) {
        let ignores_start_first = self.earlier == Release::Fourth;
        let plan = self.run(Release::This, "plan DIR/fleet");
        let explains_consent = plan.json["warnings"].to_string().contains("postroad workload set shop --compose");
        assert_eq!((plan.exit, explains_consent), (0, ignores_start_first), "{}", plan.text);
        self.assert_nothing_to_apply(Release::This);
        self.run(Release::This, "export DIR/fleet --yes").done();
        self.assert_nothing_to_apply(Release::This);
        assert_eq!(self.run(Release::This, "export DIR/fleet").done()["changed"], json!([]));

        let before = self.run(Release::This, "workload show shop").done();
        let file = fs::read_to_string(self.env.hosts.path("fleet/workloads/shop.toml")).unwrap();
        assert_eq!(before["status"]["loopback"], file.contains("loopback = true"), "{file}");
        let after = self.run(Release::This, "workload apply DIR/fleet/workloads/shop.toml --yes").done();
        assert_eq!(after["spec"], before["spec"]);
    }

    fn update_workloads(&mut self) {
        for name in names() {
            let change = match PROJECTS.iter().find(|(project, _)| *project == name) {
                Some((_, text)) => {
                    self.write_project(name, &text.replace("STEP: '1'", "STEP: '2'"));
                    format!("--compose DIR/fleet/workloads/{name}/compose.yaml")
                }
                None => "--env STEP=2".to_owned(),
            };
            let before = self.run_earlier(&format!("workload history {name}"))["current"].as_u64();
            let updated = self.run_earlier(&format!("workload set {name} {change}"));
            assert!(updated["status"]["revision"].as_u64() > before, "{updated}");
            for verb in ["show", "explain"] {
                self.run_earlier(&format!("workload {verb} {name}"));
            }
        }
        assert_eq!(self.env.engine(1).run("docker exec bare-web-1 sh -c 'echo $STEP'"), "2");
        for line in
            ["logs app", "exec shop -- true", "run shop -- true", "data app", "rollback shop", "restart shop", "list"]
        {
            self.run_earlier(&format!("workload {line}"));
        }
        self.run_earlier("health server set outside --zone b");
    }
}

fn commands_of(release: Release) -> Vec<String> {
    let command = |(line, newer): (&str, &str)| match release {
        Release::Fourth => line.to_owned(),
        _ => format!("{line} {newer}"),
    };
    WORKLOADS.map(command).to_vec()
}

fn names() -> [&'static str; 7] {
    WORKLOADS.map(|(line, _)| line.split(' ').nth(1).unwrap())
}

fn assert_scripts_keep_working(earlier: Release, first_nodes: Release) {
    let Some(mut fleet) = Fleet::start(earlier, first_nodes) else { return };
    fleet.add_workloads();
    fleet.run_earlier("export DIR/fleet");
    if first_nodes != Release::This {
        fleet.upgrade();
    }
    fleet.await_workloads();
    let shop = fleet.run_earlier("workload show shop");
    assert_eq!(shop["spec"]["containers"]["mounts"][0]["selinux"], "", "{shop}");
    fleet.assert_nothing_to_apply(earlier);
    assert_eq!(fleet.run_earlier("export DIR/fleet")["changed"], json!([]));
    fleet.assert_current_commands_change_nothing();
    fleet.update_workloads();
}

#[test]
fn the_workloads_use_every_flag_of_their_release() {
    for release in [Release::Fourth, Release::Fifth, Release::Sixth] {
        let help = std::process::Command::new(release.program()).args(["workload", "add", "--help"]).output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let used = format!("{} --prove-after {NOT_STORED}", commands_of(release).join(" "));
        let flags: Vec<&str> =
            help.lines().filter_map(|line| line.strip_prefix("      --")?.split(' ').next()).collect();
        assert!(flags.contains(&"compose"), "{help}");
        for flag in flags {
            assert!(used.split(' ').any(|word| word == format!("--{flag}")), "{release:?} has --{flag}");
        }
    }
}

#[test]
fn scripts_for_0_3_0_work_on_a_new_cluster() {
    assert_scripts_keep_working(Release::Fourth, Release::This);
}

#[test]
fn scripts_for_0_3_0_work_after_an_upgrade() {
    assert_scripts_keep_working(Release::Fourth, Release::Fourth);
}

#[test]
fn scripts_for_0_4_0_work_on_a_new_cluster() {
    assert_scripts_keep_working(Release::Fifth, Release::This);
}

#[test]
fn scripts_for_0_4_0_work_after_an_upgrade() {
    assert_scripts_keep_working(Release::Fifth, Release::Fifth);
}

#[test]
fn scripts_for_0_5_0_work_on_a_new_cluster() {
    assert_scripts_keep_working(Release::Sixth, Release::This);
}

#[test]
fn scripts_for_0_5_0_work_after_an_upgrade() {
    assert_scripts_keep_working(Release::Sixth, Release::Sixth);
}

#[test]
fn release_0_3_0_does_not_revert_files_that_a_later_release_deployed() {
    let Some(mut fleet) = Fleet::start(Release::Fourth, Release::Sixth) else { return };
    let source = "site --compose DIR/fleet/workloads/site/compose.yaml";
    fleet.write_project("site", "services: { web: { image: 'web:1', volumes: ['./pages:/pages'] } }");
    fleet.write("fleet/workloads/site/pages/index", "first");
    fleet.run_earlier(&format!("workload add {source} --on ams-1 --prove-after 0"));
    fleet.write("fleet/workloads/site/pages/index", "second");
    fleet.run(Release::Sixth, &format!("workload set {source} --yes")).done();
    fleet.upgrade();
    fleet.env.hosts.until(0, "workload show site", |site| site["status"]["state"] == "running");

    fleet.run(Release::Fourth, &format!("workload set {source}")).failed(3, "COMMAND_TOO_OLD");
    fleet.run_earlier("workload set site --env STEP=2");
    assert_eq!(fleet.run_earlier("workload exec site -- cat /pages/index")["stdout"], "second");
}
