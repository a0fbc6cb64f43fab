//! Tests managing a fleet with containers through declarative files, on real engines.

use std::{env, fs, process::Command};

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    releases::{self, Release},
};
use serde_json::{Value, json};

const PROJECT: &str = r#"services:
  web:
    image: web:1
    environment: { PASSWORD: "${PASSWORD}" }
    volumes: ["./conf:/conf:ro"]
  db:
    image: web:1
    volumes: ["data:/data"]
volumes:
  data:
"#;

const SECRET: &str = "a-value-that-no-export-has";

/// Replicas run on this host, and commands run on host 0.
const HOME: usize = 1;

fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(2))?;
    env.start_fleet();
    env.engine(HOME).load(&Image::web("web:1", "one"));
    Some(env)
}

/// `DIR` stands for the directory of the test's files.
fn cli(env: &EngineEnv, line: &str) -> CommandOutput {
    let mut output = env.hosts.cli(0, &line.replace("DIR", env.hosts.path("").to_str().unwrap()));
    if output.exit != 0 {
        output.text += &env.logs();
    }
    output
}

fn write(env: &EngineEnv, name: &str, text: &str) {
    let path = env.hosts.path(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn write_project(env: &EngineEnv, folder: &str) {
    write(env, &format!("{folder}/stack.yaml"), PROJECT);
    write(env, &format!("{folder}/.env"), &format!("PASSWORD={SECRET}\n"));
    write(env, &format!("{folder}/conf/site"), "a setting");
}

fn export(env: &EngineEnv, folder: &str) -> Vec<(&'static str, String)> {
    cli(env, &format!("export DIR/{folder}")).done();
    let workloads = ["workloads/shop.toml", "workloads/ping.toml", "workloads/pong.toml", "workloads/old.toml"];
    let names = ["cluster.toml", "needs.txt"].into_iter().chain(workloads);
    names.map(|name| (name, fs::read_to_string(env.hosts.path(folder).join(name)).unwrap())).collect()
}

fn inside(env: &EngineEnv, service: &str, script: &str) -> String {
    let list = format!("docker ps --quiet --filter label=com.docker.compose.service={service}");
    env.engine(HOME).run(&format!("docker exec $({list}) sh -ec '{script}'"))
}

fn adopt(env: &EngineEnv) {
    env.engine(HOME).run(&format!("docker run --detach --name old --env KEY={SECRET} web:1"));
    cli(env, "workload adopt old --on fra-1 --yes").done();
}

fn versions(env: &EngineEnv) -> [Value; 4] {
    ["shop", "ping", "pong", "old"].map(|name| cli(env, &format!("workload show {name}")).done()["changed"].clone())
}

#[test]
fn apply_recreates_projects_and_containers_on_new_fleet_and_data_survives_prune() {
    let Some(old) = new_env() else { return };
    write_project(&old, "checkout");
    for line in [
        "add ping --image web:1 --port 80 --on fra-1 --stop-timeout 1",
        "add pong --image web:1 --port 80 --on fra-1 --stop-timeout 1 --link ping:81",
        "set ping --link pong=other:82",
        "add shop --compose DIR/checkout/stack.yaml --service web --port 80 --on fra-1 --prove-after 0 --link ping:81",
    ] {
        cli(&old, &format!("workload {line}")).done();
    }
    adopt(&old);
    let files = export(&old, "fleet");
    assert!(files.iter().all(|(_, text)| !text.contains(SECRET)), "{files:#?}");
    for need in ["workloads/shop/stack.yaml", "./conf", "the volume shop_data on fra-1", "old is an adopted container"]
    {
        assert!(files[1].1.contains(need), "{need}: {}", files[1].1);
    }
    let error = cli(&old, "plan DIR/fleet").failed(1, "CONFIG_INVALID");
    assert!(error.contains("workload.compose: file ") && error.contains("stack.yaml does not exist"), "{error}");
    write_project(&old, "fleet/workloads/shop");
    assert_eq!(cli(&old, "plan DIR/fleet --prune").done()["changes"], json!([]));
    drop(old);

    let new = new_env().unwrap();
    for (name, text) in &files {
        write(&new, &format!("fleet/{name}"), text);
    }
    write_project(&new, "fleet/workloads/shop");
    assert!(cli(&new, "apply DIR/fleet --yes").failed(1, "CONFIG_INVALID").contains("postroad workload adopt old"));
    adopt(&new);
    // Two workloads link to each other, so one of them gets its link in a second change.
    assert_eq!(cli(&new, "apply DIR/fleet --yes").done()["applied"], 4);
    assert_eq!(export(&new, "again"), files);
    assert_eq!(inside(&new, "web", "echo $PASSWORD; cat /conf/site").trim(), format!("{SECRET}\na setting"));

    // A tag that points to a new image does not count as a change to the files.
    new.engine(HOME).load(&Image::web("web:1", "moved"));
    let before = (versions(&new), cli(&new, "audit").done()["lines"].clone());
    assert_eq!(cli(&new, "apply DIR/fleet --prune").done()["applied"], 0);
    assert_eq!((versions(&new), cli(&new, "audit").done()["lines"].clone()), before);
    assert_eq!(cli(&new, "export DIR/fleet").done()["changed"], json!([]));

    inside(&new, "db", "echo kept >/data/row");
    write(&new, "fleet/workloads/shop/.env", "PASSWORD=another-value\n");
    let plan = cli(&new, "plan DIR/fleet");
    let gap = "! web has downtime, because it has no deploy.update_config.order: start-first";
    let kept = "= db keeps its current image of web:1. To update it: postroad workload set shop --image web:1";
    assert_eq!(plan.exit, 6);
    assert_eq!(plan.json["data"]["changes"][0]["lines"], json!(["~ web: environment.PASSWORD", kept, gap]));
    cli(&new, &format!("apply DIR/fleet --yes --plan {}", plan.json["data"]["plan"].as_str().unwrap())).done();
    assert_eq!(inside(&new, "web", "echo $PASSWORD").trim(), "another-value");
    write(&new, "fleet/workloads/shop/stack.yaml", &PROJECT.replace("data:/data", "data:/data:ro"));
    assert_eq!(cli(&new, "plan DIR/fleet").exit, 6);

    fs::remove_file(new.hosts.path("fleet/workloads/shop.toml")).unwrap();
    assert_eq!(cli(&new, "apply DIR/fleet --prune --yes").done()["applied"], 1);
    assert_eq!(
        new.engine(HOME).run("docker run --rm --volume shop_data:/data --entrypoint cat web:1 /data/row").trim(),
        "kept"
    );
}

#[test]
fn a_machine_without_a_node_applies_a_project_that_only_it_can_build() {
    let Some(env) = new_env() else { return };
    let laptop = EngineEnv::new(1).unwrap();
    let local = laptop.engine(0);
    local.load(&Image::web("base:1", "one"));
    // Real ssh is tested elsewhere. This fake runs the remote command on the control node.
    let ssh = format!(
        "#!/bin/bash\nfor word; do [ \"$word\" != -G ] || exec echo hostname ams-1; done\nexec {} sh -c \"$word\"\n",
        env.engine(0).path("enter").display()
    );
    local.install("ssh", &ssh);
    // The registry is on the host's own loopback, where nothing listens.
    write(&env, "f/workloads/app/compose.yaml", "services:\n  web: { build: ., image: '127.0.0.1:1/app:1' }\n");
    write(&env, "f/workloads/app/Dockerfile", "FROM base:1\nCOPY Dockerfile /built\n");
    write(&env, "f/workloads/app.toml", "[workload]\nname = \"app\"\ncompose = \"app/compose.yaml\"\non = \"fra-1\"\n");
    let run = |line: &str| {
        let mut command = Command::new(&env.hosts.programs[0]);
        command.env_clear().current_dir(env.hosts.path("")).env("HOME", local.path(""));
        command.env("PATH", format!("{}:{}", local.path("bin").display(), env::var("PATH").unwrap()));
        command.env("DOCKER_HOST", format!("unix://{}", local.socket().display()));
        command.env("DOCKER_CONFIG", local.path("client")).env("DOCKER_BUILDKIT", "0");
        let output =
            command.env("POSTROAD_CONTEXT", "root@ams-1").arg("--json").args(line.split(' ')).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
    };
    let refusal = run("apply f --yes").failed(1, "CONFIG_INVALID");
    assert!(refusal.contains("app.toml:3:11: workload.compose") && refusal.contains("add --build"), "{refusal}");
    assert_eq!(run("apply f --yes --build").done()["applied"], 1);
    assert!(inside(&env, "web", "cat /built").starts_with("FROM base:1"));
    assert_eq!(run("plan f --prune").done()["changes"], json!([]));
    assert_eq!(run("export f").done()["changed"], json!([]));
}

#[test]
fn export_writes_the_stop_timeout_of_a_container_from_the_previous_release() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    env.hosts.programs.fill(Release::PREVIOUS.program());
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    env.hosts.cli(0, "workload add box --image web:1 --on ams-1 --prove-after 0").done();
    releases::switch(&mut env.hosts, 0, Release::This);
    env.hosts.until(0, "node raise-level --yes", |_| true);
    let fleet = env.hosts.path("fleet").display().to_string();
    env.hosts.cli(0, &format!("export {fleet}")).done();
    let file = fs::read_to_string(format!("{fleet}/workloads/box.toml")).unwrap();
    assert!(file.contains("stop_timeout_seconds = 30"), "{file}");
    assert_eq!(env.hosts.cli(0, &format!("plan {fleet}")).done()["changes"], json!([]));
    assert_eq!(env.hosts.cli(0, &format!("export {fleet}")).done()["changed"], json!([]));
}
