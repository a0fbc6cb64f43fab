//! Tests that a change which takes data away from a service needs confirmation, and what a dry run says about data.

use std::fs;

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};
use serde_json::json;

/// The images declare the same volumes as PostgreSQL 17 and 18, under shorter paths.
fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.start_fleet();
    env.load(&Image::web("pg:17", "17").set("Volumes", json!({ "/pg/data": {} })));
    env.load(&Image::web("pg:18", "18").set("Volumes", json!({ "/pg": {} })));
    Some(env)
}

/// The flag for a project whose only service has this image and these volumes.
fn project(env: &EngineEnv, image: &str, volumes: &str) -> String {
    let path = env.hosts.path("compose.yaml");
    let services = format!("{{ db: {{ image: '{image}', volumes: [{volumes}] }} }}");
    fs::write(&path, format!("services: {services}\nvolumes: {{ pg: {{}}, dumps: {{}} }}")).unwrap();
    format!("--compose {}", path.display())
}

fn workload(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

#[test]
fn every_change_that_takes_data_from_a_service_needs_confirmation() {
    let Some(env) = new_env() else { return };
    workload(&env, &format!("add shop {} --on ams-1 --prove-after 0", project(&env, "pg:17", "'pg:/pg'"))).done();
    env.engine(0).run("docker exec shop-db-1 sh -c 'echo rows >/pg/data/table'");
    let table = || env.engine(0).run("docker exec shop-db-1 sh -c 'cat /pg/data/table 2>/dev/null; true'");
    let assert_asks = |line: &str, loss: &str| {
        let output = workload(&env, line);
        assert!(output.text.contains(loss), "{line}: {}", output.text);
        output.failed(3, "NOT_CONFIRMED");
    };

    let loss = "/pg/data of db will no longer mount the volume shop_db.pg-data";
    // Without the files, the volume stays mounted, but the new image does not look there.
    let unused = "/pg/data of db is not a volume of the new image";
    assert_asks("set shop --image pg:18", unused);
    assert_asks(&format!("set shop {}", project(&env, "pg:18", "'pg:/pg'")), loss);
    let file = env.hosts.path("shop.toml");
    fs::write(&file, "[workload]\nname = 'shop'\ncompose = 'compose.yaml'\nprove_after_seconds = 0\n").unwrap();
    assert_asks(&format!("apply {}", file.display()), loss);
    assert!(workload(&env, "set shop --image pg:18 --dry-run").done()["plan"].to_string().contains(unused));
    assert_asks(&format!("set shop {}", project(&env, "pg:17", "")), "/pg of db will no longer mount");
    assert_asks("set shop --mount /pg/data=scratch", "will use a scratch mount instead of the volume");
    let anchored = workload(&env, "set shop --replicas 2").failed(3, "AVAILABILITY_HAS_MOUNTS");
    assert!(!anchored.contains("pg=scratch"), "the hint should not suggest discarding the database: {anchored}");
    assert_eq!(table(), "rows");

    let confirmed = workload(&env, &format!("set shop {} --yes", project(&env, "pg:18", "'pg:/pg'")));
    assert!(confirmed.json["warnings"].to_string().contains(loss), "{}", confirmed.text);
    assert_eq!(table(), "");
    assert_asks("rollback shop", "will hide that part of the volume shop_pg");
    workload(&env, "rollback shop --yes").done();
    assert_eq!(table(), "rows");
}

#[test]
fn changed_data_directory_needs_confirmation() {
    let Some(env) = new_env() else { return };
    for version in ["19", "20"] {
        let variables = json!(["PATH=/bin", format!("PGDATA=/pg/{version}")]);
        env.load(&Image::web(&format!("pg:{version}"), version).set("Env", variables));
    }
    let files = |image: &str, variables: &str| {
        let path = env.hosts.path("compose.yaml");
        let db = format!("{{ image: '{image}', volumes: ['pg:/pg'], environment: [{variables}] }}");
        fs::write(&path, format!("services: {{ db: {db} }}\nvolumes: {{ pg: {{}} }}")).unwrap();
        format!("--compose {}", path.display())
    };
    let assert_asks = |line: &str, loss: &str| {
        let error = workload(&env, line).failed(3, "NOT_CONFIRMED");
        assert!(error.contains(&format!("PGDATA of db will {loss}")), "{line}: {error}");
    };
    workload(&env, &format!("add shop {} --on ams-1 --prove-after 0", files("pg:19", ""))).done();

    assert_asks("set shop --image pg:20", "point to /pg/20 instead of /pg/19");
    assert_asks("set shop --env PGDATA=/tmp", "no longer point to /pg/19");
    assert_asks(&format!("set shop {}", files("pg:19", "PGDATA=/pg/own")), "point to /pg/own instead of /pg/19");
    // The variable keeps the data where it is, whatever the image says.
    workload(&env, &format!("set shop {}", files("pg:19", "PGDATA=/pg/19"))).done();
    workload(&env, "set shop --image pg:20").done();
    assert_asks(&format!("set shop {}", files("pg:20", "")), "point to /pg/20 instead of /pg/19");
    workload(&env, &format!("set shop {} --yes", files("pg:20", ""))).done();
    assert_asks("rollback shop", "point to /pg/19 instead of /pg/20");
}

#[test]
fn dry_run_says_that_a_new_volume_will_be_created() {
    let Some(env) = new_env() else { return };
    workload(&env, &format!("add shop {} --on ams-1 --prove-after 0", project(&env, "pg:18", "'pg:/pg'"))).done();
    let files = project(&env, "pg:18", "'pg:/pg', 'dumps:/dumps'");
    // A change of the mode is checked without the current status.
    for flags in ["", "--mode available"] {
        let output = workload(&env, &format!("set shop {files} --dry-run {flags}"));
        assert!(!output.text.contains("Put the data back"), "{}", output.text);
        let plan = output.done()["plan"].to_string();
        assert!(plan.contains("+ the volume shop_dumps will be created") && !plan.contains("shop_pg will"), "{plan}");
    }
    assert_eq!(env.engine(0).run("docker volume ls --quiet"), "shop_pg");
}
