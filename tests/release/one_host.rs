//! Tests a single-host cluster with a real engine. A project is adopted in the default mode, updated, rolled back and
//! released, and its containers get aliases and subnets.

use std::fs;

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};
use serde_json::{Value, json};

const SHOP: &str = "services:
  web: { image: 'web:1', restart: always, environment: { MODE: hush-1 } }
  backup: { image: 'web:1', restart: always, profiles: [backup] }
  restore: { image: 'web:1', profiles: [restore] }
";

const OVERRIDE: &str = "services: { web: { environment: { MODE: hush-2, TOKEN: hush-3 } } }";

fn one_host() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.start_fleet();
    for (image, page) in [("web:1", "one"), ("web:2", "two")] {
        env.engine(0).load(&Image::web(image, page));
    }
    Some(env)
}

/// Runs `workload LINE`.
fn cli(env: &EngineEnv, line: &str) -> CommandOutput {
    let output = env.hosts.cli(0, &format!("workload {line}"));
    assert!(!output.text.contains("hush"), "{line} shows a value: {}", output.text);
    output
}

/// Writes a file, and returns its path.
fn write(env: &EngineEnv, name: &str, text: &str) -> String {
    let path = env.hosts.path(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn services(workload: &Value) -> Vec<&str> {
    workload["spec"]["containers"]["images"].as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn single_host_project_shows_and_preserves_its_compose_inputs() {
    let Some(mut env) = one_host() else { return };
    let base = write(&env, "shop/compose.yaml", SHOP);
    let more = write(&env, "shop/compose.override.yaml", OVERRIDE);
    env.engine(0).run(&format!("docker-compose -f {base} -f {more} --profile backup up --detach --pull never"));
    let original = |env: &EngineEnv| {
        let web = env.engine(0).inspect("shop-web-1");
        (web["State"]["Pid"].clone(), web["HostConfig"]["RestartPolicy"]["Name"].clone())
    };
    let before = original(&env);

    cli(&env, "adopt shop --on ams-1 --service web --port 81 --health-start-period 1 --yes")
        .failed(5, "ADOPTION_FAILED");
    assert_eq!(original(&env), before);
    cli(&env, "show shop").failed(3, "WORKLOAD_UNKNOWN");

    let adopted = cli(&env, "adopt shop --on ams-1 --service web --port 80 --prove-after 1 --yes").done();
    assert_eq!(
        (&adopted["spec"]["policy"]["available_mode"], &adopted["status"]["voters"]),
        (&json!(false), &json!([]))
    );
    assert!(cli(&env, "check shop").done()["promises"][0].as_str().unwrap().contains("no failover"));

    // The same files, from another checkout.
    let base = write(&env, "new/compose.yaml", SHOP);
    let more = write(&env, "new/compose.override.yaml", OVERRIDE);
    let same = cli(&env, &format!("set shop --compose {base} --compose {more}")).done();
    assert_eq!((&same["status"]["revision"], original(&env).0), (&json!(1), before.0));

    write(&env, "new/compose.yaml", &SHOP.replacen("web:1", "web:2", 1));
    cli(&env, &format!("set shop --compose {base}")).failed(3, "NOT_CONFIRMED");
    let update = cli(&env, &format!("set shop --compose {base} --yes"));
    for line in ["~ web: environment.MODE", "- web: environment.TOKEN", "~ web: image", "omits compose.override.yaml"] {
        assert!(update.text.contains(line), "{line}: {}", update.text);
    }
    assert!(update.json["warnings"].to_string().contains("web: environment.TOKEN"), "{}", update.text);
    assert_eq!(services(&update.done()), ["backup", "web"]);

    let back = cli(&env, "rollback shop");
    assert!(back.exit == 0 && back.text.contains("data is not rolled back"), "{}", back.text);
    let file = format!(
        "[workload]\nname = 'shop'\non = 'ams-1'\nservice = 'web'\nport = 80\nprove_after_seconds = 1\ncompose = '{base}'"
    );
    let file = write(&env, "new/shop.toml", &file);
    let asked = cli(&env, &format!("apply {file}"));
    assert!(asked.text.contains("- web: environment.TOKEN") && asked.text.contains("command omits"), "{}", asked.text);
    asked.failed(3, "NOT_CONFIRMED");
    let mut without_profile = env.hosts.command(0, &["workload", "apply", &file, "--yes"]);
    assert!(without_profile.env("COMPOSE_PROFILES", "").status().unwrap().success());
    assert_eq!(services(&cli(&env, "show shop").done()), ["web"]);

    env.reboot(0);
    env.hosts.until(0, "workload show shop", |shown| shown["status"]["state"] == "running");
    let asked = cli(&env, "disable shop");
    assert!(asked.text.contains("web: web:2") && asked.text.contains("instead of web:1"), "{}", asked.text);
    asked.failed(3, "NOT_CONFIRMED");
    cli(&env, "disable shop --yes").done();
    assert_eq!(original(&env).1, before.1);
}

#[test]
fn two_workloads_on_one_host_each_have_their_own_link_behind_one_alias() {
    let Some(env) = one_host() else { return };
    for (name, image) in [("one", "web:1"), ("two", "web:2")] {
        cli(&env, &format!("add {name} --image {image} --on ams-1 --port 80")).done();
    }
    let project = write(&env, "blog/compose.yaml", "services: { app: { image: 'web:1' } }");
    cli(&env, "add shop --image web:1 --on ams-1 --link one=plausible_db:5432").done();
    cli(&env, &format!("add blog --compose {project} --on ams-1 --link two=plausible_db:5432")).done();
    let reaches = |name: &str, page: &str| {
        let ask = format!("exec {name} -- wget -q -O - http://plausible_db:5432/");
        env.eventually(&format!("{name} reaches {page}"), || cli(&env, &ask).json["data"]["stdout"] == page);
    };
    reaches("shop", "one");
    reaches("blog", "two");

    cli(&env, "set shop --link two=plausible_db").failed(3, "WORKLOAD_INVALID");
    let running = env.engine(0).running();
    cli(&env, "set shop --no-link one --link two=plausible_db:5432").done();
    reaches("shop", "two");
    assert_eq!(env.engine(0).running(), running, "nothing should restart");
}

#[test]
fn restart_on_single_host_frees_subnet_that_another_project_requires() {
    let Some(env) = one_host() else { return };
    let plain = "services: { app: { image: 'web:1' } }\n";
    cli(&env, &format!("add blog --compose {} --on ams-1", write(&env, "blog/compose.yaml", plain))).done();
    let (_, networks) = env.engine(0).api("GET", "/networks", &Value::Null);
    let own =
        networks.as_array().unwrap().iter().find(|network| network["Labels"]["postroad.workload"] == "blog").unwrap();
    let subnet = &own["IPAM"]["Config"][0]["Subnet"];
    let fixed = format!("{plain}networks: {{ default: {{ ipam: {{ config: [{{ subnet: {subnet} }}] }} }} }}");
    cli(&env, &format!("add shop --compose {} --on ams-1 --detach", write(&env, "shop/compose.yaml", &fixed))).done();
    env.hosts.until(0, "workload show shop", |shown| shown["status"]["candidates"][0]["is_stuck"] == true);

    cli(&env, "restart blog").done();
    env.eventually("shop runs", || cli(&env, "show shop").json["data"]["status"]["state"] == "running");
}

/// The database takes longer to start than the 30 s that a command waits while nothing is starting.
const SLOW_SHOP: &str = "services:
  db:
    image: 'web:1'
    entrypoint: [sh, -c, 'sleep 40; echo >/ready; exec sleep 600']
    stop_signal: SIGKILL
    healthcheck: { test: [CMD-SHELL, 'test -e /ready'], interval: 1s, start_period: 2m }
  web: { image: 'web:1', depends_on: { db: { condition: service_healthy } } }
";

#[test]
fn the_first_add_of_a_project_waits_for_its_slow_database() {
    let Some(env) = one_host() else { return };
    let file = write(&env, "shop/compose.yaml", SLOW_SHOP);
    let added = cli(&env, &format!("add shop --compose {file} --on ams-1 --service web --port 80")).done();
    assert_eq!(added["status"]["state"], "running", "{added}");
}
