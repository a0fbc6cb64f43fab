//! Tests a single-host cluster with a real engine. A project is adopted in the default mode, updated, rolled back and
//! released, and its containers get aliases and subnets.

use std::fs;

use postroad_test_support::{
    engines::{EngineBed, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};
use serde_json::{Value, json};

const SHOP: &str = "services:
  web: { image: 'web:1', restart: always, environment: { MODE: hush-1 } }
  backup: { image: 'web:1', restart: always, profiles: [backup] }
  restore: { image: 'web:1', profiles: [restore] }
";

const OVERRIDE: &str = "services: { web: { environment: { MODE: hush-2, TOKEN: hush-3 } } }";

fn one_host() -> Option<EngineBed> {
    let mut bed = compose_tool().and_then(|_| EngineBed::new(1))?;
    bed.start_fleet();
    for (image, page) in [("web:1", "one"), ("web:2", "two")] {
        bed.engine(0).load(&Image::web(image, page));
    }
    Some(bed)
}

/// Runs `workload LINE`.
fn say(bed: &EngineBed, line: &str) -> CommandOutput {
    let said = bed.hosts.say(0, &format!("workload {line}"));
    assert!(!said.text.contains("hush"), "{line} shows a value: {}", said.text);
    said
}

/// Writes a file, and returns its path.
fn write(bed: &EngineBed, name: &str, text: &str) -> String {
    let path = bed.hosts.path(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn services(workload: &Value) -> Vec<&str> {
    workload["spec"]["containers"]["images"].as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn single_host_project_shows_and_preserves_its_compose_inputs() {
    let Some(mut bed) = one_host() else { return };
    let base = write(&bed, "shop/compose.yaml", SHOP);
    let more = write(&bed, "shop/compose.override.yaml", OVERRIDE);
    bed.engine(0).run(&format!("docker-compose -f {base} -f {more} --profile backup up --detach --pull never"));
    let original = |bed: &EngineBed| {
        let web = bed.engine(0).inspect("shop-web-1");
        (web["State"]["Pid"].clone(), web["HostConfig"]["RestartPolicy"]["Name"].clone())
    };
    let before = original(&bed);

    say(&bed, "adopt shop --on ams-1 --service web --port 81 --health-start-period 1 --yes")
        .failed(5, "ADOPTION_FAILED");
    assert_eq!(original(&bed), before);
    say(&bed, "show shop").failed(3, "WORKLOAD_UNKNOWN");

    let adopted = say(&bed, "adopt shop --on ams-1 --service web --port 80 --prove-after 1 --yes").done();
    assert_eq!(
        (&adopted["spec"]["policy"]["available_mode"], &adopted["status"]["voters"]),
        (&json!(false), &json!([]))
    );
    assert!(say(&bed, "check shop").done()["promises"][0].as_str().unwrap().contains("no failover"));

    // The same files, from another checkout.
    let base = write(&bed, "new/compose.yaml", SHOP);
    let more = write(&bed, "new/compose.override.yaml", OVERRIDE);
    let same = say(&bed, &format!("set shop --compose {base} --compose {more}")).done();
    assert_eq!((&same["status"]["revision"], original(&bed).0), (&json!(1), before.0));

    write(&bed, "new/compose.yaml", &SHOP.replacen("web:1", "web:2", 1));
    let update = say(&bed, &format!("set shop --compose {base}"));
    for line in ["~ web: environment.MODE", "- web: environment.TOKEN", "~ web: image", "omits compose.override.yaml"] {
        assert!(update.text.contains(line), "{line}: {}", update.text);
    }
    assert!(update.json["warnings"].to_string().contains("web: environment.TOKEN"), "{}", update.text);
    assert_eq!(services(&update.done()), ["backup", "web"]);

    let back = say(&bed, "rollback shop");
    assert!(back.exit == 0 && back.text.contains("data is not rolled back"), "{}", back.text);
    let file = format!(
        "[workload]\nname = 'shop'\non = 'ams-1'\nservice = 'web'\nport = 80\nprove_after_seconds = 1\ncompose = '{base}'"
    );
    let file = write(&bed, "new/shop.toml", &file);
    let asked = say(&bed, &format!("apply {file}"));
    assert!(asked.text.contains("- web: environment.TOKEN") && asked.text.contains("command omits"), "{}", asked.text);
    asked.failed(3, "NOT_CONFIRMED");
    let mut without_profile = bed.hosts.command(0, &["workload", "apply", &file, "--yes"]);
    assert!(without_profile.env("COMPOSE_PROFILES", "").status().unwrap().success());
    assert_eq!(services(&say(&bed, "show shop").done()), ["web"]);

    bed.reboot(0);
    bed.hosts.until(0, "workload show shop", |shown| shown["status"]["state"] == "running");
    let asked = say(&bed, "disable shop");
    assert!(asked.text.contains("web: web:2") && asked.text.contains("instead of web:1"), "{}", asked.text);
    asked.failed(3, "NOT_CONFIRMED");
    say(&bed, "disable shop --yes").done();
    assert_eq!(original(&bed).1, before.1);
}

#[test]
fn two_workloads_on_one_host_each_have_their_own_link_behind_one_alias() {
    let Some(bed) = one_host() else { return };
    for (name, image) in [("one", "web:1"), ("two", "web:2")] {
        say(&bed, &format!("add {name} --image {image} --on ams-1 --port 80")).done();
    }
    let project = write(&bed, "blog/compose.yaml", "services: { app: { image: 'web:1' } }");
    say(&bed, "add shop --image web:1 --on ams-1 --link one=plausible_db:5432").done();
    say(&bed, &format!("add blog --compose {project} --on ams-1 --link two=plausible_db:5432")).done();
    let reaches = |name: &str, page: &str| {
        let ask = format!("exec {name} -- wget -q -O - http://plausible_db:5432/");
        bed.eventually(&format!("{name} reaches {page}"), || say(&bed, &ask).json["data"]["stdout"] == page);
    };
    reaches("shop", "one");
    reaches("blog", "two");

    say(&bed, "set shop --link two=plausible_db").failed(3, "WORKLOAD_INVALID");
    let running = bed.engine(0).running();
    say(&bed, "set shop --no-link one --link two=plausible_db:5432").done();
    reaches("shop", "two");
    assert_eq!(bed.engine(0).running(), running, "nothing restarts");
}

#[test]
fn restart_on_single_host_frees_subnet_that_another_project_requires() {
    let Some(bed) = one_host() else { return };
    let plain = "services: { app: { image: 'web:1' } }\n";
    say(&bed, &format!("add blog --compose {} --on ams-1", write(&bed, "blog/compose.yaml", plain))).done();
    let (_, networks) = bed.engine(0).api("GET", "/networks", &Value::Null);
    let own =
        networks.as_array().unwrap().iter().find(|network| network["Labels"]["postroad.workload"] == "blog").unwrap();
    let subnet = &own["IPAM"]["Config"][0]["Subnet"];
    let fixed = format!("{plain}networks: {{ default: {{ ipam: {{ config: [{{ subnet: {subnet} }}] }} }} }}");
    say(&bed, &format!("add shop --compose {} --on ams-1 --detach", write(&bed, "shop/compose.yaml", &fixed))).done();
    bed.hosts.until(0, "workload show shop", |shown| shown["status"]["candidates"][0]["is_stuck"] == true);

    say(&bed, "restart blog").done();
    bed.eventually("shop runs", || say(&bed, "show shop").json["data"]["status"]["state"] == "running");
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
    let Some(bed) = one_host() else { return };
    let file = write(&bed, "shop/compose.yaml", SLOW_SHOP);
    let added = say(&bed, &format!("add shop --compose {file} --on ams-1 --service web --port 80")).done();
    assert_eq!(added["status"]["state"], "running", "{added}");
}
