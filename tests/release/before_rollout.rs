//! Tests the command that runs before a rollout as a one-off container on real engines.

use std::fs;

use postroad_test_support::{
    containers::{ContainerSite, FRONT, PRIMARY, SITES},
    engines::{EngineEnv, engine::compose_tool, image::Image},
};
use rustix::process::Signal;
use serde_json::Value;

/// The command prints what it can reach, and then acts according to the workload's `THEN` variable.
const MIGRATE: &str = r#"#!/bin/sh
echo "page $(cat /www/index.html), db $(wget -qO- http://db/), alias $(wget -qO- http://database/), epoch $POSTROAD_EPOCH"
echo "key $(cat /run/secrets/key)"
echo "migrated $THEN" >>/data/history
case $THEN in fail) echo "no such table" >&2; exit 3;; wait) sleep 600;; esac
"#;

const PROJECT: &str = "services:
  web:
    image: IMAGE
    container_name: shop-web
    hostname: www
    restart: always
    ports: ['8003:80']
    links: ['db:database']
    networks: [front, back]
    secrets: [key]
    volumes: [uploads:/data]
    depends_on: [db]
  db:
    image: db:1
    restart: always
    networks: [back]
networks: { front: {}, back: {} }
volumes: { uploads: {} }
secrets: { key: { file: ./key.txt } }
";

fn one_offs(env: &EngineEnv, site: ContainerSite) -> Vec<Value> {
    let is_one_off = |container: &Value| container["Labels"]["postroad.epoch"].as_str().unwrap().parse::<u32>().is_ok();
    site.containers(env.engine(PRIMARY)).into_iter().filter(is_one_off).collect()
}

fn has_logged(env: &EngineEnv, site: ContainerSite, line: &str) {
    env.eventually(line, || site.cli(env, "logs", "").text.contains(&format!("before-rollout | {line}")));
}

#[test]
fn a_migration_reaches_the_running_database_and_leaves_nothing_behind() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::fleet()) else { return };
    for (name, page) in [("web:1", "one"), ("web:2", "two"), ("db:1", "rows")] {
        env.load(&Image::web(name, page).layer(&[("/bin/migrate", MIGRATE)]));
    }
    let single = SITES[0];
    let site = SITES[2];
    let file = env.hosts.path("shop/compose.yaml");
    fs::create_dir(env.hosts.path("shop")).unwrap();
    fs::write(env.hosts.path("shop/key.txt"), "opens").unwrap();
    fs::write(&file, PROJECT.replace("IMAGE", "web:1")).unwrap();
    env.engine(PRIMARY).run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
    let placement = "--service web --port 80 --from ams-1=127.0.0.1:8003 --prove-after 1";
    site.cli(&env, "adopt", &format!("{placement} --before-rollout migrate --yes")).done();
    site.serves(&env, "one");
    let original = site.original(&env)["State"].clone();

    // The command runs alongside the adopted project, on the same networks.
    fs::write(&file, PROJECT.replace("IMAGE", "web:2")).unwrap();
    let update = format!("--compose {} --timeout 200", file.display());
    let failed = site.cli(&env, "set", &format!("{update} --env THEN=fail"));
    let output = failed.json["data"]["output"].as_str().unwrap_or_default();
    assert!(failed.exit == 1 && failed.text.contains("exited with status 3"), "{}", failed.text);
    for line in ["page two, db rows, alias rows", "key opens", "no such table"] {
        assert!(output.contains(line), "{output}");
    }
    assert_eq!(site.original(&env)["State"], original);
    env.eventually("the one-off is removed", || one_offs(&env, site).is_empty());
    site.cli(&env, "set", &update).done();
    site.serves(&env, "two");

    // An operator's command runs alongside a clone and an original.
    let script = "cat - /data/history; wget -qO- http://db/; exit 7";
    let mut run = env.hosts.command(FRONT, &["workload", "run", "shop", "-i", "--", "sh", "-c", script]);
    let ran = run.stdin(fs::File::open(env.hosts.path("shop/key.txt")).unwrap()).output().unwrap();
    let expected = "opensmigrated fail\nmigrated \nrows";
    assert_eq!((ran.status.code(), String::from_utf8_lossy(&ran.stdout)), (Some(7), expected.into()), "{ran:?}");
    env.eventually("the one-off is removed", || one_offs(&env, site).is_empty());

    // The node crashes while the command is running.
    let epoch = site.epoch(&env).unwrap();
    site.cli(&env, "set", "--env THEN=wait --detach").done();
    has_logged(&env, site, &format!("page two, db rows, alias rows, epoch {epoch}"));
    let has_migrated = |env: &EngineEnv| site.cli(env, "exec", "-- cat /data/history").text.contains("migrated wait");
    env.eventually("it has written to the volume", || has_migrated(&env));
    let running = one_offs(&env, site).into_iter().find(|container| container["State"] == "running").unwrap();
    let seen = env.engine(PRIMARY).inspect(running["Id"].as_str().unwrap());
    let networks = seen["NetworkSettings"]["Networks"].as_object().unwrap();
    let mut aliases =
        networks.values().filter_map(|network| network["Aliases"].as_array()).flatten().filter_map(Value::as_str);
    assert!(networks.len() == 2 && aliases.all(|alias| seen["Id"].as_str().unwrap().starts_with(alias)), "{seen}");
    assert!(running["Ports"].as_array().unwrap().iter().all(|port| port["PublicPort"].is_null()), "{running}");
    env.hosts.signal(PRIMARY, Signal::KILL);
    env.hosts.start(PRIMARY);
    let unknown = site.cli(&env, "wait", "--timeout 120");
    assert!(unknown.exit == 1 && unknown.text.contains("unknown outcome"), "{}", unknown.text);
    env.eventually("the one-off is removed", || one_offs(&env, site).is_empty());
    env.eventually("the replica has resumed", || site.epoch(&env) == Some(epoch));
    assert!(has_migrated(&env), "the volume should be kept");

    // The command runs before the first start of a project's main service, which depends on it.
    let web = "image: 'web:1', command: \"sh -c 'test -e /data/history && httpd -f -h /www'\", restart: 'no'";
    let services = format!("web: {{ {web}, volumes: [/data], depends_on: [db] }}, db: {{ image: 'db:1' }}");
    fs::write(&file, format!("services: {{ {services} }}")).unwrap();
    let flags = "--on fra-1 --service web --port 80 --prove-after 1 --before-rollout migrate";
    env.hosts.cli(FRONT, &format!("workload add blog --compose {} {flags}", file.display())).done();
    assert!(env.hosts.cli(FRONT, "workload logs blog").text.contains("page one, db rows"));

    // The command runs before the first replica of a single container.
    let absent = single.cli(&env, "add", &format!("--image web:1 {} --before-rollout absent", single.placement()));
    assert!(absent.exit == 5 && absent.text.contains("could not start"), "{}", absent.text);
    single.cli(&env, "set", "--before-rollout migrate").done();
    single.serves(&env, "one");
    has_logged(&env, single, "page one");
    env.eventually("the one-off is removed", || one_offs(&env, single).is_empty());
}

#[test]
fn rollback_after_reload_does_not_rerun_earlier_one_off_service() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    let project = "services:
      web: { image: 'web:1', depends_on: { migrate: { condition: service_completed_successfully } } }
      migrate: { image: 'web:1', command: echo schema-NUMBER }";
    let file = env.hosts.path("shop.yaml");
    for (number, verb) in [("1", "add shop --on ams-1 --prove-after 1"), ("2", "set shop")] {
        fs::write(&file, project.replace("NUMBER", number)).unwrap();
        env.hosts.cli(0, &format!("workload {verb} --compose {}", file.display())).done();
        env.hosts.cli(0, "workload wait shop").done();
    }
    let runs = || env.hosts.cli(0, "workload logs shop").text.matches("schema-1").count();
    let before = runs();
    env.hosts.cli(0, "node reload").done();
    env.hosts.cli(0, "workload rollback shop").done();
    assert!(before > 0 && runs() == before, "{}", env.hosts.cli(0, "workload logs shop").text);
}
