//! Starts a second container on a workload's data, in the ways that do not go through the workload's own project.

use std::fs;

use postroad_test_support::{
    data_hosts::problem,
    engines::{
        EngineEnv,
        engine::{Product, Setup, compose_tool},
        image::Image,
    },
    programs,
};
use rustix::process::Signal;

use super::bank;

/// Like a database, it writes to its data when it shuts down cleanly.
const DATABASE: &str = "trap 'echo checkpoint >>/data/shutdowns; exit 0' TERM
while true; do sleep 0.1 & wait $!; done";

const NAMED_VOLUME: &str = "services: { db: { image: 'db:1', pull_policy: never, volumes: ['data:/data'] } }
volumes: { data: { name: orders } }";

const POSTGRES: &str = "services:
  db:
    image: 'bank:1'
    pull_policy: never
    command: postgres
    stop_signal: SIGINT
    volumes: ['/usr:/usr:ro', 'data:/data/postgres']
volumes: { data: { name: orders } }";

fn one_host(product: Product) -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::with(&[Setup { product, ..Setup::default() }]))?;
    env.load(&Image::busybox("db:1").script(DATABASE));
    env.start_fleet();
    Some(env)
}

/// Writes a project into a new directory, and returns the path of its file.
fn write_project(env: &EngineEnv, directory: &str, text: &str) -> String {
    let directory = env.engine(0).path(directory);
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("compose.yaml"), text).unwrap();
    directory.join("compose.yaml").display().to_string()
}

#[track_caller]
fn workload(env: &EngineEnv, line: &str) {
    env.hosts.cli(0, &format!("workload {line}")).done();
}

fn is_running(env: &EngineEnv, container: &str) -> bool {
    env.engine(0).inspect(container)["State"]["Running"] == true
}

/// Waits until `status` reports the container, with a severity that does not change its exit status.
#[track_caller]
fn await_report(env: &EngineEnv, words: &str) {
    env.hosts.until(0, "status", |status| {
        problem(status, "WORKLOAD_DATA_SHARED")
            .is_some_and(|found| found["severity"] == "at-risk" && found["message"].to_string().contains(words))
    });
}

fn shutdowns(env: &EngineEnv) -> String {
    env.engine(0).run("docker run --rm --pull never --volume orders:/data:ro --entrypoint ls db:1 /data")
}

fn compose_fails_in_a_directory_with_another_name(product: Product) {
    let Some(env) = one_host(product) else { return };
    let engine = env.engine(0);
    let data = engine.path("orders");
    fs::create_dir(&data).unwrap();
    let text =
        format!("services: {{ db: {{ image: 'db:1', pull_policy: never, volumes: ['{}:/data'] }} }}", data.display());
    let file = write_project(&env, "shop-deploy", &text);
    workload(&env, &format!("add shop --compose {file} --on ams-1 --prove-after 1"));
    let own = engine.running();

    let up = format!("docker-compose --file {file} up --detach");
    let created = "docker ps --all --quiet --filter label=com.docker.compose.project=shop-deploy";
    assert!(engine.try_run(&up).is_err());
    assert_eq!((engine.run(created).as_str(), engine.running()), ("", own));

    // Compose's error suggests removing the container that has the name.
    engine.run("docker rm shop-deploy-db-1");
    env.eventually("the name is reserved again", || engine.try_run("docker inspect shop-deploy-db-1").is_ok());

    workload(&env, "stop shop");
    workload(&env, "remove shop --yes");
    env.eventually("the name is free", || engine.try_run("docker container inspect shop-deploy-db-1").is_err());
    engine.run(&format!("docker-compose --file {file} create"));
}

#[test]
fn compose_fails_in_a_directory_with_another_name_on_docker() {
    compose_fails_in_a_directory_with_another_name(Product::Docker);
}

#[test]
fn compose_fails_in_a_directory_with_another_name_on_podman() {
    compose_fails_in_a_directory_with_another_name(Product::Podman);
}

#[test]
fn only_a_second_instance_of_the_database_is_stopped() {
    let Some(env) = one_host(Product::Docker) else { return };
    let engine = env.engine(0);
    let file = write_project(&env, "shop", NAMED_VOLUME);
    workload(&env, &format!("add shop --compose {file} --on ams-1 --prove-after 1"));
    let started = engine.inspect("shop-db-1")["State"]["StartedAt"].take();

    let copy = write_project(&env, "copy", NAMED_VOLUME);
    engine.run(&format!("docker-compose --file {copy} run --detach --name once db"));
    engine.run("docker run --detach --pull never --name backup --volume orders:/data --entrypoint sleep db:1 999");
    await_report(&env, "can write to the data of workload shop: backup, once");

    // The start fails if the node blocks the container in time.
    let _ = engine.try_run(&format!("docker-compose --file {copy} up --detach"));
    await_report(&env, "keeps copy-db-1 from running");
    env.eventually("the copy cannot start", || {
        engine.inspect("copy-db-1")["NetworkSettings"]["Networks"].to_string().contains("blocked-by-postroad")
    });
    assert_eq!(engine.running(), ["backup", "once", "shop-db-1"]);
    assert_eq!(engine.inspect("shop-db-1")["State"]["StartedAt"], started);
    assert_eq!(shutdowns(&env), "");
}

#[test]
fn postgres_keeps_its_rows_when_compose_runs_in_a_copy_of_the_directory() {
    let Some(env) = programs::find(&["initdb"]).and_then(|_| one_host(Product::Docker)) else { return };
    let engine = env.engine(0);
    env.load(&bank::image());
    let file = write_project(&env, "shop", POSTGRES);
    workload(&env, &format!("add shop --compose {file} --on ams-1 --prove-after 1"));
    let query = |sql: &str| {
        let psql = "/usr/lib/postgresql/15/bin/psql --host /tmp --username postgres --no-align --tuples-only";
        engine.try_run(&format!("docker exec shop-db-1 {psql} --command '{sql}'"))
    };
    let insert = || query("insert into orders select generate_series(1, 1000)").unwrap();
    env.eventually("PostgreSQL responds", || query("create table orders (id int)").is_ok());
    insert();

    let copy = write_project(&env, "copy", POSTGRES);
    let _ = engine.try_run(&format!("docker-compose --file {copy} up --detach"));
    insert();
    await_report(&env, "keeps copy-db-1 from running");
    env.eventually("the copy stops", || !is_running(&env, "copy-db-1"));
    insert();

    workload(&env, "stop shop");
    workload(&env, "start shop");
    env.eventually("PostgreSQL responds again", || query("select 1").is_ok());
    assert_eq!(query("select count(*) from orders").unwrap(), "3000");
}

/// The duplicate starts while the node is down, so the node finds it running.
fn a_duplicate_of_a_single_container_is_killed(product: Product) {
    let Some(mut env) = one_host(product) else { return };
    let run = |name: &str| format!("docker run --detach --pull never --name {name} --volume orders:/data db:1");
    env.engine(0).run(&run("shop"));
    workload(&env, "adopt shop --on ams-1 --prove-after 1 --yes");
    env.hosts.signal(0, Signal::TERM);
    env.engine(0).run(&run("second"));
    env.hosts.start(0);
    await_report(&env, "keeps second from running");
    env.eventually("the duplicate stops", || !is_running(&env, "second"));
    assert!(is_running(&env, "shop"));
    assert_eq!(shutdowns(&env), "");

    workload(&env, "stop shop");
    env.engine(0).run(&run("third"));
    workload(&env, "start shop");
    assert!(!is_running(&env, "third"));

    workload(&env, "stop shop");
    workload(&env, "remove shop --yes");
    env.eventually("the duplicate is released", || env.engine(0).try_run("docker start second").is_ok());
}

#[test]
fn a_duplicate_of_a_single_container_is_killed_on_docker() {
    a_duplicate_of_a_single_container_is_killed(Product::Docker);
}

#[test]
fn a_duplicate_of_a_single_container_is_killed_on_podman() {
    a_duplicate_of_a_single_container_is_killed(Product::Podman);
}
