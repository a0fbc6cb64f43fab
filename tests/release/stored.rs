//! Boots this release on the disk of a container host that an earlier release left after a power loss.
//! `tests/fixtures/make_host.py` shows what ran there.

use std::{collections::BTreeMap, env::consts::ARCH, fs, path::Path};

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Setup, compose_tool},
    },
    paths,
    skip::note,
};
use serde_json::{Value, json};

const WORKLOADS: [&str; 3] = ["shop", "single", "store"];

/// The files that each container must see.
const FILES: [(&str, &str, &str); 9] = [
    ("shop/web", "conf/site", "a setting\n"),
    ("shop/web", "pages/index", "second\n"),
    ("shop/web", "pages/upload", "written by web\n"),
    ("shop/web", "run/secrets/token", "hush"),
    ("shop/db", "rows/row", "written by db\n"),
    ("shop/db", "anonymous/row", "written by db\n"),
    ("shop/db", "outside-any-volume", "written by db\n"),
    ("shop/db", "archive/old", "archived\n"),
    ("store", "data/note", "adopted\n"),
];

/// The output of `docker inspect`, by workload and service.
type Containers = BTreeMap<String, Value>;

fn by_service(containers: impl IntoIterator<Item = Value>) -> Containers {
    let mut found = Containers::new();
    for container in containers {
        let labels = &container["Config"]["Labels"];
        if labels["postroad.holder"].is_string() {
            continue;
        }
        // An adopted container has no labels.
        let name = container["Name"].as_str().unwrap().trim_start_matches('/');
        let workload = labels["postroad.workload"].as_str().unwrap_or(name);
        let key = match labels["com.docker.compose.service"].as_str() {
            None | Some("") => workload.to_owned(),
            Some(service) => format!("{workload}/{service}"),
        };
        found.insert(key, container);
    }
    found
}

/// The settings that an upgrade must not change.
fn settings(container: &Value) -> Value {
    let mut mounts = BTreeMap::new();
    for mount in container["Mounts"].as_array().unwrap() {
        let source = mount["Source"].as_str().unwrap();
        let target = mount["Destination"].as_str().unwrap();
        // Secrets and `config` mounts are in the gate, whose path may differ for each replica.
        let source = if source.starts_with("/run/postroad-gates/") { "the gate" } else { source };
        // An adopted container does not mount the gate itself, but its clone does.
        if !target.starts_with("/.postroad") {
            mounts.insert(target, json!([source, mount["RW"]]));
        }
    }
    let config = &container["Config"];
    let mut variables: Vec<_> = config["Env"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    variables.retain(|variable| ["A=", "KEY=", "PASSWORD="].iter().any(|name| variable.starts_with(name)));
    variables.sort_unstable();
    json!({
        "image": container["Image"],
        "user": config["User"],
        "variables": variables,
        "stop_timeout": config["StopTimeout"],
        "ports": container["HostConfig"]["PortBindings"],
        "tasks": container["HostConfig"]["PidsLimit"],
        "mounts": mounts,
    })
}

struct StoredHost {
    env: EngineEnv,
    /// The containers that ran when the host lost power.
    stored: Containers,
}

impl StoredHost {
    fn boot(archive: &Path) -> Option<Self> {
        compose_tool()?;
        let arguments = ["--data-root", "/srv/docker", "--storage-driver", "vfs"].map(str::to_owned).to_vec();
        let setup = Setup { at_boot: Some("mkdir -p srv; mount --bind srv /srv"), arguments, ..Setup::default() };
        let env = EngineEnv::with(&[setup])?;
        let engine = env.engine(0);
        engine.stop();
        // Docker leaves a mount on its data directory, so only the contents can be removed.
        engine.run("rm -r /srv/docker/*");
        engine.run(&format!("tar --xattrs --numeric-owner -xzf {} -C /srv", archive.display()));
        engine.run(&format!("ln -s /srv/postroad {}", env.hosts.path("data-0").display()));
        engine.start();
        let stored: Vec<Value> = serde_json::from_str(&engine.run("cat /srv/containers.json")).unwrap();
        let mut host = Self { env, stored: by_service(stored) };
        host.start_node();
        Some(host)
    }

    /// The stored mounts have absolute paths, so the node needs its original data directory.
    fn start_node(&mut self) {
        let usual = self.env.hosts.command(0, &[]);
        let mut command = self.env.engine(0).command(paths::program());
        command.envs(usual.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.args(["--data", "/srv/postroad", "node"]);
        self.env.hosts.run(0, command);
    }

    fn running(&self) -> Containers {
        let engine = self.env.engine(0);
        by_service(engine.running().iter().map(|name| engine.inspect(name)).filter(Value::is_object))
    }

    fn read(container: &Value, path: &str) -> Vec<u8> {
        let file = Path::new("/proc").join(container["State"]["Pid"].to_string()).join("root").join(path);
        fs::read(file).unwrap_or_else(|error| panic!("{path} in {}: {error}", container["Name"]))
    }

    /// Waits until every container runs, and checks its settings and files.
    fn assert_intact(&self, stage: &str) -> Containers {
        println!("{stage}");
        for name in WORKLOADS {
            self.env.hosts.until(0, &format!("workload show {name}"), |shown| shown["status"]["state"] == "running");
        }
        self.env.eventually("every container runs", || self.running().keys().eq(self.stored.keys()));
        let running = self.running();
        for (key, stored) in &self.stored {
            assert_eq!(settings(&running[key]), settings(stored), "{key}");
        }
        for (key, path, content) in FILES {
            assert_eq!(Self::read(&running[key], path), content.as_bytes(), "{path} in {key}");
        }
        let photo = fs::read(self.env.engine(0).path("srv/shop/photos/photo")).unwrap();
        assert!(Self::read(&running["shop/web"], "photos/photo") == photo);
        running
    }

    fn revisions(&self) -> [Value; 3] {
        WORKLOADS.map(|name| self.env.hosts.cli(0, &format!("workload history {name}")).done()["current"].clone())
    }
}

#[test]
fn containers_of_0_5_0_keep_their_settings_and_data() {
    if ARCH != "x86_64" {
        return note("the fixture's image runs only on x86-64");
    }
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/af87fb28/host.tar.gz");
    let Some(mut host) = StoredHost::boot(&archive) else { return };
    let running = host.assert_intact("after the upgrade");
    for key in ["shop/web", "shop/db"] {
        assert_eq!(running[key]["Id"], host.stored[key]["Id"], "{key} should be the same container");
    }
    let revisions = host.revisions();

    host.env.hosts.until(0, "node raise-level --yes", |_| true);
    host.env.power_off(0);
    host.env.power_on(0);
    host.start_node();
    host.assert_intact("after a reboot at the new format level");
    assert_eq!(host.revisions(), revisions);

    host.env.hosts.cli(0, "workload set shop --compose /srv/shop/compose.yaml").done();
    host.assert_intact("after a deploy of the same files");

    // Release 0.5.0 would have written the first revision's page into the data mount.
    host.env.hosts.cli(0, "workload rollback shop").done();
    host.assert_intact("after a rollback");
}
