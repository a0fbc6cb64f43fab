//! Tests container data on real engines: what is rejected, and how an adopted project moves to another host and back.

use std::fs;

use postroad_client::{Client, plan::jobs};
use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};
use serde_json::{Value, json};

const PROJECT: &str = r#"services:
  web:
    image: web:1
    ports: ["8080:80"]
    volumes: ["./files:/files", "./motd:/motd:ro", "/srv/place:/place", "cache:/cache", "bound:/bound"]
    depends_on: [db]
  db:
    image: db:1
volumes:
  cache:
  bound: { driver_opts: { type: none, o: bind, device: /srv/bound } }
"#;

const HOME: usize = 1;
const AWAY: usize = 2;

/// Three hosts, each with its own `/srv`.
fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(3))?;
    env.each(|engine| drop(engine.run("mkdir srv; mount --bind srv /srv")));
    env.start_fleet();
    // An engine would copy these files into an empty volume.
    let filled = |name| Image::web(name, name).layer(&[("/cache/seed", "image"), ("/db/seed", "image")]);
    env.engine(HOME).load(&filled("web:1"));
    env.engine(HOME).load(&filled("db:1").set("Volumes", json!({ "/db": {} })));
    Some(env)
}

fn cli(env: &EngineEnv, line: &str) -> CommandOutput {
    let mut output = env.hosts.cli(0, &format!("workload {line}"));
    if output.exit != 0 {
        output.text += &env.logs();
    }
    output
}

fn inside(env: &EngineEnv, host: usize, service: &str, script: &str) -> String {
    let list = format!("docker ps --quiet --filter label=com.docker.compose.service={service}");
    let mut output = Err(String::new());
    // The engine cannot run a command in an adopted container while that container is paused.
    env.eventually(script, || {
        output = env.engine(host).try_run(&format!("docker exec $({list}) sh -ec '{script}'"));
        output.is_ok()
    });
    output.unwrap()
}

/// Adds a word to a file in each writable mount.
fn mark(env: &EngineEnv, host: usize, word: &str) {
    inside(env, host, "web", &format!("for it in files place cache bound; do echo {word} >>/$it/mark; done"));
    inside(env, host, "db", &format!("echo {word} >>/db/mark; rm -f /db/seed"));
}

#[track_caller]
fn assert_marks(env: &EngineEnv, host: usize, words: &str) {
    let script = "for it in files place cache bound; do echo $(cat /$it/mark); done; cat /motd; wget -qO- db";
    assert_eq!(inside(env, host, "web", script), format!("{}hello\ndb:1", format!("{words}\n").repeat(4)));
    assert_eq!(
        inside(env, host, "db", "echo $(cat /db/*)"),
        words,
        "the volume should not be repopulated from the image"
    );
    assert_eq!(env.engine(host).run("docker ps --format {{.Ports}} | grep -c :8080"), "1");
}

fn await_copy(env: &EngineEnv, owner: &str) -> Value {
    env.hosts.until(0, "workload data shop", |data| data["owner"] == owner && data["copy"].is_object())
}

#[test]
fn an_adopted_project_moves_with_all_its_data_and_comes_back() {
    let Some(env) = new_env() else { return };
    let home = env.engine(HOME);
    let away = env.engine(AWAY);
    home.run("mkdir -p /srv/shop/files /srv/place /srv/bound; echo hello >/srv/shop/motd");
    fs::write(home.path("srv/shop/compose.yaml"), PROJECT).unwrap();
    home.run("cd /srv/shop; docker-compose up --detach --pull never");
    mark(&env, HOME, "one");
    let host_name = inside(&env, HOME, "db", "hostname");
    // A trial must leave this empty, or the first copy would find it occupied.
    away.run("docker volume create shop_bound");
    away.load(&Image::web("squatter:1", "here"));
    away.run("docker run --detach --pull never --name squatter --publish 8080:80 squatter:1");

    cli(&env, "adopt shop --on fra-1 --prove-after 1 --yes").done();
    cli(&env, "set shop --on fra-1 --on par-1 --copy-every 2 --max-pause 10").done();
    await_copy(&env, "fra-1");
    let refused = cli(&env, "move shop par-1");
    assert!(refused.exit != 0 && refused.text.contains("could not publish 0.0.0.0:8080"), "{}", refused.text);
    assert_eq!(home.running(), ["shop-db-1", "shop-web-1"], "the original should resume after the pause");
    away.run("docker rm --force squatter");
    away.run("docker volume prune --force; ! docker volume rm shop_cache");
    let labels = away.api("GET", "/volumes/shop_cache", &Value::Null).1["Labels"].clone();
    assert_eq!(labels, json!({ "com.docker.compose.project": "shop", "com.docker.compose.volume": "cache" }));

    cli(&env, "move shop par-1").done();
    assert_marks(&env, AWAY, "one");
    assert_eq!((home.running().len(), inside(&env, AWAY, "db", "hostname")), (0, host_name));
    inside(&env, AWAY, "web", "! echo no 2>/dev/null >/motd");
    mark(&env, AWAY, "two");
    cli(&env, "disable shop --on fra-1 --yes").failed(3, "DATA_IN_THE_WAY");
    // The former owner prepares this revision next to its copy, and receives copies of the clones' data.
    cli(&env, "set shop --env B=2").done();
    env.eventually("the data is copied back to the original host", || {
        fs::read_to_string(home.path("srv/place/mark")).unwrap() == "one\ntwo\n"
    });

    cli(&env, "move shop fra-1").done();
    assert_marks(&env, HOME, "one two");
    mark(&env, HOME, "three");
    cli(&env, "disable shop --on fra-1 --yes").done();
    env.eventually("the original runs", || home.running() == ["shop-db-1", "shop-web-1"]);
    assert_marks(&env, HOME, "one two three");
    // A trial briefly has its own volumes.
    env.eventually("only the copy's volumes are left", || away.run("docker volume ls --quiet | wc -l") == "3");
    assert_eq!(away.run("head -1 /srv/place/mark"), "one");
}

#[test]
fn rejects_data_that_cannot_be_copied_safely_with_reason() {
    let Some(env) = new_env() else { return };
    let home = env.engine(HOME);
    home.run(
        "mkdir -p /srv/fine /srv/memory /srv/shared/inner; mount -t tmpfs none /srv/memory; echo 12345 >/srv/fine/file
         ln -s /etc /srv/link; docker volume create --opt type=tmpfs --opt device=tmpfs memory
         docker run --detach --pull never --name stranger -v taken:/a -v read:/d:ro -v /srv/shared:/b -v /srv:/c:ro web:1
         docker create --pull never --name retired -v /srv/fine:/a web:1",
    );
    cli(&env, "add blog --image db:1 --on fra-1 --mode available --prove-after 1").done();
    let path = |path: &str| json!({ "Path": path });
    let volume = |name: &str| json!({ "Volume": name });
    let cases = [
        (path("/srv/fine"), ""),
        (path("/srv/missing/db"), ""),
        (volume("missing"), ""),
        (volume("read"), ""),
        (path("/srv/memory"), "is on tmpfs"),
        (volume("memory"), "is on an engine-managed mount (tmpfs)"),
        (path("/srv/link"), "is a system path"),
        (path(env.hosts.path("data-1").to_str().unwrap()), "the node's own keys and state"),
        (volume("taken"), "is also used by the container stranger"),
        (path("/srv/shared/inner"), "is also used by the container stranger"),
        (volume("blog_.db"), "is also used by the workload blog"),
    ];
    let roots: Vec<&Value> = cases.iter().map(|(root, _)| root).collect();
    let task = json!({ "storage": { "measure": { "workload": "shop", "roots": roots, "original": [] } } });
    let client = Client::new(env.hosts.path("data-0/api.sock"), String::new());
    let measured: Value = jobs::run(&client, "fra-1", serde_json::from_value(task).unwrap()).unwrap();
    for ((root, reason), found) in cases.iter().zip(measured["roots"].as_array().unwrap()) {
        let refusal = found["refusal"].as_str().unwrap_or_default();
        assert!(refusal.contains(reason) && refusal.is_empty() == reason.is_empty(), "{root}: {refusal}");
    }
    assert_eq!((&measured["roots"][0]["bytes"], &measured["roots"][1]["is_there"]), (&json!(6), &json!(false)));
    home.run("test ! -e /srv/missing; ! docker volume inspect missing");

    // Such a container also prevents copies of a workload's data, but the workload keeps running.
    home.run("docker run --detach --pull never --name writer -v blog_.db:/a --entrypoint sleep web:1 600");
    cli(&env, "set blog --mode strict --on fra-1 --on par-1 --copy-every 1").done();
    env.hosts.until(0, "workload data blog", |data| data["troubles"].to_string().contains("the container writer"));
    cli(&env, "set blog --copy-every 300").done();
    assert_eq!(cli(&env, "data blog").done()["is_stale"], true);
    home.run("docker rm --force writer");
    cli(&env, "set blog --copy-every 1").done();
    env.hosts.until(0, "workload data blog", |data| data["copy"].is_object());

    // Data is not discarded while a container is reading it.
    let away = env.engine(AWAY);
    away.load(&Image::web("rescuer:1", "here"));
    away.run("docker run --detach --pull never --name rescuer -v blog_.db:/a:ro rescuer:1");
    let discard = env.hosts.begin(0, "workload data blog --discard par-1 --yes");
    env.hosts.until(0, "workload data blog", |data| {
        let is_own = |trouble: &Value| trouble["node"] == "par-1" && trouble.to_string().contains("container rescuer");
        data["discarding"] == json!(["par-1"]) && data["troubles"].as_array().unwrap().iter().any(is_own)
    });
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(away.run("docker exec rescuer cat /a/seed"), "image");
    away.run("docker rm --force rescuer");
    discard.end();
    env.hosts.until(0, "workload data blog", |data| data["discarding"] == json!([]));
}

#[test]
fn a_standby_notices_that_its_external_network_was_pruned() {
    let Some(env) = new_env() else { return };
    let home = env.engine(HOME);
    let away = env.engine(AWAY);
    home.run("docker network create outer; mkdir /srv/shop");
    away.run("docker network create outer");
    let project = "services:\n  db:\n    image: db:1\n    networks: [outer]\nnetworks:\n  outer: { external: true }\n";
    fs::write(home.path("srv/shop/compose.yaml"), project).unwrap();
    home.run("cd /srv/shop; docker-compose up --detach --pull never");
    cli(&env, "adopt shop --on fra-1 --prove-after 1 --yes").done();
    cli(&env, "set shop --on fra-1 --on par-1 --copy-every 2 --max-pause 10").done();
    await_copy(&env, "fra-1");
    let obstacle = || cli(&env, "show shop").done()["status"]["candidates"][1]["obstacle"].clone();
    env.eventually("the standby is prepared", || obstacle().is_null());

    away.run("docker network prune --force");
    env.eventually("the standby reports the missing network", || {
        obstacle().to_string().contains("the network outer does not exist")
    });
}

#[test]
fn a_spare_notices_that_its_external_network_was_pruned() {
    let Some(env) = new_env() else { return };
    let home = env.engine(HOME);
    let away = env.engine(AWAY);
    home.run("docker network create outer; mkdir /srv/shop");
    away.run("docker network create outer");
    let project =
        "services:\n  web:\n    image: web:1\n    networks: [outer]\nnetworks:\n  outer: { external: true }\n";
    fs::write(home.path("srv/shop/compose.yaml"), project).unwrap();
    home.run("cd /srv/shop; docker-compose up --detach --pull never");
    cli(&env, "adopt shop --on fra-1 --on par-1 --prove-after 1 --yes").done();
    let obstacle = || cli(&env, "show shop").done()["status"]["candidates"][1]["obstacle"].clone();
    env.eventually("the spare is prepared", || obstacle().is_null());

    away.run("docker network prune --force");
    env.eventually("the spare reports the missing network", || {
        obstacle().to_string().contains("the network outer does not exist")
    });
}
