//! Tests the services of an adopted project on a real engine. Each service is restarted, changed and rolled back
//! independently.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::{
    containers::{ContainerSite, Kind},
    engines::{EngineEnv, engine::compose_tool, image::Image},
};
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

const SHOP: ContainerSite = ContainerSite { name: "shop", kind: Kind::Compose, port: 8003 };

/// `web` takes a second for its last write, which needs `db`.
const PROJECT: &str = r#"services:
  db:
    image: web:1
    restart: always
    healthcheck: { test: [CMD, "true"], interval: 1s }
  migrate:
    image: web:1
    command: echo migrated
    depends_on: { db: { condition: service_healthy } }
  web:
    image: IMAGE
    restart: always
    depends_on: { migrate: { condition: service_completed_successfully } }
  worker:
    image: web:1
    restart: always
    command: sh -c 'trap exit TERM; until rm /tmp/recycle 2>/dev/null; do sleep 0.1; done'
  side:
    image: web:1
    healthcheck: { test: [CMD, "false"], interval: 1s, retries: 1 }
"#;

const WEB: &str = "trap 'sleep 1; ping -q -c 1 db && echo last write; exit 0' TERM; httpd -f -p 80 -h /www & wait $!";

/// Returns the ID and the main process of the container in which a service runs.
fn running(env: &EngineEnv, service: &str) -> Option<(String, Value)> {
    let engine = env.engine(0);
    let is_own = |container: &Value| {
        container["Labels"]["com.docker.compose.service"] == service && container["State"] == "running"
    };
    let id = engine.containers().into_iter().find(is_own)?["Id"].as_str().unwrap().to_owned();
    let pid = engine.api("GET", &format!("/containers/{id}/json"), &Value::Null).1["State"]["Pid"].clone();
    Some((id, pid)).filter(|(_, pid)| pid.as_u64() > Some(0))
}

fn write(env: &EngineEnv, image: &str) -> String {
    let path = env.hosts.path("shop/compose.yaml");
    fs::create_dir_all(env.hosts.path("shop")).unwrap();
    fs::write(&path, PROJECT.replace("IMAGE", image)).unwrap();
    path.display().to_string()
}

#[test]
fn services_of_adopted_project_restart_and_update_independently() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    let env = &env;
    let engine = env.engine(0);
    engine.load(&Image::web("web:1", "one"));
    engine.load(&Image::web("web:2", "two").script(WEB));
    engine.load(&Image::busybox("web:bad").script("echo the configuration is broken; exit 3"));
    engine.run(&format!("docker-compose --file {} up --detach --pull never", write(env, "web:1")));
    let others = || ["db", "side"].map(|service| running(env, service).unwrap());
    let before = others();
    let first_web = running(env, "web");

    let flags = "--on ams-1 --mode available --service web --port 80 --from ams-1=127.0.0.1:8003 --prove-after 1";
    SHOP.cli(env, "adopt", &format!("{flags} --yes")).done();
    SHOP.serves(env, "one");
    let is_side = |service: &&Value| {
        service["name"] == "side" && service["state"] == "is unhealthy" && service["is_original"] == true
    };
    SHOP.until(env, "reports its unhealthy service", |status| {
        let services = status["copies"][0]["services"].as_array();
        status["state"] == "running" && services.is_some_and(|all| all.iter().any(|service| is_side(&service)))
    });

    // The original worker restarts in its container.
    let first_worker = running(env, "worker").unwrap().0;
    let workers = [(); 2].map(|()| {
        let worker = running(env, "worker").unwrap();
        let _ = engine.try_run(&format!("docker exec {} touch /tmp/recycle", worker.0));
        env.eventually("the worker runs again", || running(env, "worker").is_some_and(|now| now != worker));
        running(env, "worker").unwrap().0
    });
    assert_eq!((workers, running(env, "web")), ([first_worker.clone(), first_worker], first_web));

    let worker = running(env, "worker");
    SHOP.cli(env, "set", &format!("--compose {} --timeout 120", write(env, "web:2"))).done();
    SHOP.serves(env, "two");
    env.hosts.cli(0, "node reload").done();
    let bad = SHOP.cli(env, "set", &format!("--compose {} --timeout 120", write(env, "web:bad")));
    assert_eq!((bad.exit, &bad.json["data"]["rollout"]["state"]), (1, &json!("rolled-back")), "{}", bad.text);
    assert!(bad.text.contains("the configuration is broken"), "{}", bad.text);
    SHOP.serves(env, "two");
    assert_eq!((others(), running(env, "worker")), (before, worker));
    let output = || SHOP.cli(env, "logs", "").text;
    assert!(!output().contains("migrated"), "an unchanged migration should not run again");

    let writes = output().matches("last write").count();
    SHOP.cli(env, "stop", "").done();
    env.eventually("web has stopped before db", || output().matches("last write").count() > writes);
    SHOP.cli(env, "start", "").done();
    SHOP.serves(env, "two");
    assert!(!output().contains("migrated"), "the migration should not run again on start");

    SHOP.cli(env, "disable", "--on ams-1 --yes").done();
    assert_eq!(engine.running(), ["shop-db-1", "shop-side-1", "shop-web-1", "shop-worker-1"]);
}

#[test]
fn disable_works_while_only_some_services_are_clones() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    let env = &env;
    let engine = env.engine(0);
    let file = env.hosts.path("shop.yaml");
    engine.load(&Image::web("web:1", "one"));
    let service = "{ image: 'web:1', restart: always }";
    let write_web = |web: &str| fs::write(&file, format!("name: shop\nservices:\n  db: {service}\n  web: {web}\n"));
    write_web(service).unwrap();
    engine.run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
    let db = running(env, "db");
    let web = running(env, "web").unwrap().0;
    SHOP.cli(env, "adopt", "--service db --prove-after 1 --yes").done();
    write_web("{ image: 'web:1', restart: always, environment: { COLOR: red } }").unwrap();
    SHOP.cli(env, "set", &format!("--compose {}", file.display())).done();
    env.eventually("a clone runs", || running(env, "web").is_some_and(|(id, _)| id != web));
    SHOP.cli(env, "disable", "--on ams-1 --yes").done();
    assert_eq!((running(env, "db"), running(env, "web").unwrap().0), (db, web));
}

#[test]
fn command_right_after_leader_reload_waits_for_host_report() {
    let Some(mut env) = EngineEnv::new(2) else { return };
    env.start_fleet();
    env.engine(1).load(&Image::web("web:1", "one"));
    for line in ["workload add web --image web:1 --on fra-1", "workload exec web -- true"] {
        let host = env.hosts.worker(1);
        kill_process(host, Signal::STOP).unwrap();
        env.hosts.cli(0, "node reload").done();
        let command = env.hosts.begin(0, line);
        sleep(Duration::from_millis(500));
        kill_process(host, Signal::CONT).unwrap();
        command.end().done();
    }
}
