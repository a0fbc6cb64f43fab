//! Tests that a port without an address is opened only after the operator has declared it public.

use std::fs;

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    releases::{self, Release},
    streams::Terminal,
};
use serde_json::json;

const SERVED: &str = "--service web --port 80 --prove-after 0";
const UNDECIDED: &str = "HOST_PORT_UNDECIDED";

fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    Some(env)
}

/// Writes a project with the services `db` and `web`, where `db` has these additional keys. Returns the file's path.
fn project(env: &EngineEnv, keys: &str) -> String {
    let path = env.hosts.path("shop/compose.yaml");
    fs::create_dir_all(env.hosts.path("shop")).unwrap();
    fs::write(&path, format!("services: {{ web: {{ image: 'web:1' }}, db: {{ image: 'web:1', {keys} }} }}")).unwrap();
    path.display().to_string()
}

fn workload(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

/// The IPv4 addresses on which the engine publishes the ports of `db`.
fn bindings(env: &EngineEnv) -> String {
    env.engine(0).run("docker port shop-db-1 | sed -n 's/.* -> \\([0-9]\\)/\\1/p' | sort | xargs")
}

#[test]
fn port_without_an_address_needs_an_answer_which_is_stored_and_exported() {
    let Some(env) = new_env() else { return };
    let file = project(&env, "volumes: [/data], ports: ['5432:80', '127.0.0.1:6000:80']");
    let checked = workload(&env, &format!("check shop --compose {file}"));
    assert!(checked.exit == 0 && checked.text.contains("--publish db:5432=local"), "{}", checked.text);
    let add = format!("add shop --compose {file} {SERVED} --yes");
    let error = workload(&env, &add).failed(3, UNDECIDED);
    assert!(error.contains("--publish db:5432=local") && !error.contains("6000"), "{error}");
    workload(&env, &format!("{add} --publish db:5433=local")).failed(2, "USAGE");
    assert_eq!(env.engine(0).run("docker ps --all --quiet; docker volume ls --quiet"), "");

    workload(&env, &format!("{add} --publish db:5432=local")).done();
    assert_eq!(bindings(&env), "127.0.0.1:5432 127.0.0.1:6000");
    let set = format!("set shop --compose {file}");
    assert_eq!(workload(&env, &set).done()["status"]["revision"], 1);

    // A file without the key keeps the answer, and `export` adds the key.
    let declared = env.hosts.path("fleet/workloads/shop.toml");
    fs::create_dir_all(declared.parent().unwrap()).unwrap();
    let keys = format!("name = 'shop'\ncompose = '{file}'\nservice = 'web'\nport = 80\nprove_after_seconds = 0");
    fs::write(&declared, format!("[workload]\n{keys}\n")).unwrap();
    assert_eq!(workload(&env, &format!("apply {}", declared.display())).done()["status"]["revision"], 1);
    let fleet = env.hosts.path("fleet").display().to_string();
    env.hosts.cli(0, &format!("export {fleet} --yes")).done();
    assert!(fs::read_to_string(&declared).unwrap().contains("db:5432=local"));
    assert_eq!(env.hosts.cli(0, &format!("plan {fleet}")).done()["changes"], json!([]));

    // A port that loses its address is asked about, also in a dry run and in a file.
    project(&env, "volumes: [/data], ports: ['5432:80', '6000:80']");
    for line in [format!("{set} --yes"), format!("{set} --dry-run")] {
        assert!(workload(&env, &line).failed(3, UNDECIDED).contains("publishes db:6000 without"), "{line}");
    }
    let error = env.hosts.cli(0, &format!("apply {fleet} --yes")).failed(1, "CONFIG_INVALID");
    assert!(error.contains(UNDECIDED) && error.contains("db:6000=local") && !error.contains("--publish"), "{error}");
    let mut terminal = Terminal::start(env.hosts.command(0, &["workload", "set", "shop", "--compose", &file]));
    terminal.shows("Type local or public");
    terminal.types("public\n");
    terminal.ends_with(0);
    assert_eq!(bindings(&env), "0.0.0.0:6000 127.0.0.1:5432");

    workload(&env, "set shop --publish db:6000=local").failed(2, "USAGE");
    workload(&env, &format!("{set} --publish db:6000=local")).done();
    assert_eq!(bindings(&env), "127.0.0.1:5432 127.0.0.1:6000");
    assert!(workload(&env, "rollback shop").failed(3, "NOT_CONFIRMED").contains("db:6000 is local"));
}

#[test]
fn port_needs_an_answer_when_another_change_would_publish_it() {
    let Some(env) = new_env() else { return };
    let file = project(&env, "ports: ['5432:80', '22']");
    workload(&env, &format!("add shop --compose {file} {SERVED} --mode available")).done();
    assert_eq!(bindings(&env), "");
    let set = format!("set shop --compose {file} --yes");
    let error = workload(&env, &format!("{set} --on ams-1")).failed(3, UNDECIDED);
    assert!(error.contains("db:22, db:5432"), "{error}");

    workload(&env, "set shop --on ams-1").done();
    workload(&env, &set).failed(3, UNDECIDED);
    project(&env, "ports: ['5432:80'], volumes: [/data]");
    workload(&env, &set).failed(3, UNDECIDED);
    assert_eq!(bindings(&env), "");

    // Plain Compose would publish the port, so the exported project binds it locally.
    workload(&env, "disable shop --yes").done();
    let exported = fs::read_to_string(env.hosts.path("data-0/exported/shop/compose.yaml")).unwrap();
    assert_eq!(exported.matches(r#""host_ip": "127.0.0.1""#).count(), 2, "{exported}");
}

#[test]
fn adopted_project_keeps_its_bindings_and_is_asked_only_about_new_ports() {
    let Some(env) = new_env() else { return };
    let file = project(&env, "ports: ['2222:80']");
    env.engine(0).run(&format!("docker-compose --file {file} up --detach --pull never"));
    workload(&env, &format!("adopt shop --on ams-1 {SERVED} --yes")).done();
    let set = format!("set shop --compose {file}");
    project(&env, "ports: ['2222:80'], environment: [STEP=2]");
    workload(&env, &set).done();
    assert_eq!(bindings(&env), "0.0.0.0:2222");

    project(&env, "ports: ['2222:80', '7000-7002:7000-7002/udp']");
    let error = workload(&env, &set).failed(3, UNDECIDED);
    assert!(error.contains("--publish db:7000-7002/udp=local") && !error.contains("2222"), "{error}");
    workload(&env, &format!("{set} --publish db:7000-7002/udp=local")).done();
    assert_eq!(bindings(&env), "0.0.0.0:2222 127.0.0.1:7000 127.0.0.1:7001 127.0.0.1:7002");
}

#[test]
fn command_of_the_previous_release_cannot_open_a_port_without_an_answer() {
    let Some(mut env) = new_env() else { return };
    let file = project(&env, "ports: ['127.0.0.1:5432:80']");
    workload(&env, &format!("add shop --compose {file} --on ams-1 {SERVED}")).done();
    env.hosts.programs.fill(Release::PREVIOUS.program());
    project(&env, "ports: ['5432:80']");
    assert!(workload(&env, &format!("set shop --compose {file} --yes")).failed(3, UNDECIDED).contains("db:5432"));
    assert_eq!(bindings(&env), "127.0.0.1:5432");
}

#[test]
fn project_from_the_previous_release_keeps_its_bindings_and_can_get_a_local_port_before_the_level_rises() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.hosts.programs.fill(Release::PREVIOUS.program());
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    let file = project(&env, "ports: ['2222:80']");
    workload(&env, &format!("add shop --compose {file} --on ams-1 {SERVED}")).done();
    let set = format!("set shop --compose {file}");

    // Only the command is upgraded.
    env.hosts.programs.fill(Release::This.program());
    assert_eq!(workload(&env, &set).done()["status"]["revision"], 1);
    project(&env, "ports: ['2222:80', '5432:80']");
    workload(&env, &set).failed(3, UNDECIDED);

    releases::switch(&mut env.hosts, 0, Release::This);
    env.hosts.until(0, "workload show shop", |shown| shown["status"]["state"] == "running");
    assert!(!workload(&env, &set).failed(3, UNDECIDED).contains("2222"));
    let changed = workload(&env, &format!("{set} --publish db:5432=local")).done();
    assert!(changed["spec"]["containers"]["port_access"].is_null(), "{changed}");
    assert_eq!(bindings(&env), "0.0.0.0:2222 127.0.0.1:5432");
    workload(&env, &set).failed(3, UNDECIDED);
}
