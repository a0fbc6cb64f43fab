//! Tests volumes and bind mounts on real engines. They stay on their host, and the workload stays with them.

use std::fs;

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Engine, compose_tool},
        image::Image,
    },
    hosts::CommandOutput,
};
use serde_json::{Value, json};

const PROJECT: &str = r#"services:
  web:
    image: web:1
    ports: ["8080:80"]
    env_file: web.env
    volumes: ["./files:/files", "./conf:/conf:ro", "cache:/cache", "outside:/outside", "${PLACE}:/place"]
    depends_on: [db]
  db:
    image: db:1
  backup:
    image: web:1
    volumes_from: ["db:ro"]
    devices: ["/dev/null:/dev/spare"]
    pid: service:db
volumes:
  cache:
  outside: { external: true }
"#;

/// Replicas run on this host, and commands run on host 0.
const HOME: usize = 1;

fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(2))?;
    env.start_fleet();
    env.engine(HOME).load(&Image::web("web:1", "one"));
    env.engine(HOME).load(&Image::web("web:2", "two"));
    env.engine(HOME).load(&Image::web("db:1", "db").set("Volumes", json!({ "/db": {} })));
    env.engine(HOME).load(&Image::web("db:2", "db").set("Volumes", json!({ "/db": {}, "/wal/": {} })));
    Some(env)
}

/// Writes the project into the directory `name`, and returns the flag that refers to it.
fn write(env: &EngineEnv, name: &str, text: &str) -> String {
    let engine = env.engine(HOME);
    let place = env.engine(HOME).path("place");
    engine.run(&format!(
        "mkdir -p {name}/files {name}/conf; cd {name}; echo A=1 >web.env; echo PLACE={} >.env
         echo {name} >files/seed; chown 33:34 files/seed; printf '#!/bin/sh\\necho {name}' >conf/run; chmod +x conf/run",
        place.display()
    ));
    fs::write(engine.path(name).join("compose.yaml"), text).unwrap();
    format!("--compose {}", engine.path(name).join("compose.yaml").display())
}

fn cli(env: &EngineEnv, line: &str) -> CommandOutput {
    let mut output = env.hosts.cli(0, &format!("workload {line}"));
    if output.exit != 0 {
        output.text += &env.logs();
    }
    output
}

/// Runs a script in the container of a service, original or not.
fn inside(env: &EngineEnv, service: &str, script: &str) -> String {
    let list = format!("docker ps --quiet --filter label=com.docker.compose.service={service}");
    env.engine(HOME).run(&format!("docker exec $({list}) sh -ec '{script}'"))
}

fn volumes(engine: &Engine) -> String {
    engine.run("docker volume ls --quiet | sort")
}

fn kinds(workload: &Value) -> Vec<String> {
    let mounts = workload["spec"]["containers"]["mounts"].as_array().unwrap().iter();
    mounts.map(|mount| ["service", "target", "kind"].map(|key| mount[key].as_str().unwrap()).join(" ")).collect()
}

fn remove(env: &EngineEnv, name: &str) {
    cli(env, &format!("stop {name}")).done();
    cli(env, &format!("remove {name} --yes")).done();
    let filter = format!("--filter label=postroad.workload={name}");
    let left = format!(
        "docker ps -aq {filter}; docker ps -aq --filter label=postroad.holder; docker volume ls --quiet {filter}"
    );
    env.eventually("its containers and scratch volumes are gone", || env.engine(HOME).run(&left).is_empty());
}

const WRITE: &str = "for it in files cache outside place; do echo $it >/$it/mark; done";
const READ: &str = "echo $(cat /files/mark /cache/mark /outside/mark /place/mark /files/seed) $(/conf/run)";

#[test]
fn adopted_project_keeps_data_through_updates_and_disable() {
    let Some(env) = new_env() else { return };
    let engine = env.engine(HOME);
    let own = write(
        &env,
        "shop",
        &PROJECT.replace("  db:\n", "  seed:\n    image: web:1\n    command: 'true'\n    restart: 'no'\n  db:\n"),
    );
    fs::write(engine.path("client/config.json"), r#"{"proxies": {"default": {"noProxy": "example.org"}}}"#).unwrap();
    engine
        .run("docker volume create outside; cd shop; docker-compose up --detach --pull never; docker wait shop-seed-1");
    inside(&env, "web", WRITE);
    inside(&env, "db", "echo db >/db/mark");
    let before = volumes(engine);

    let checked = cli(&env, "check shop").done().to_string();
    assert!(checked.contains("mount /db of db: data") && checked.contains("cannot fail over"), "{checked}");
    assert!(
        !checked.contains("hash of the service web") && checked.contains("uses the devices /dev/null"),
        "{checked}"
    );
    cli(&env, "adopt shop --on any --yes").failed(3, "AVAILABILITY_HAS_DEVICES");
    let adopted = cli(&env, "adopt shop --mode available --prove-after 1 --yes").done();
    assert_eq!(adopted["spec"]["on"], json!(["fra-1"]));
    assert!(kinds(&adopted).contains(&"web /conf data".to_owned()), "an adopted bind mount should stay live");
    for line in ["set shop --on ams-1", "move shop ams-1"] {
        cli(&env, line).failed(3, "AVAILABILITY_HAS_DEVICES");
    }
    // Give the shell that runs the commands the same proxy settings.
    fs::create_dir_all(env.hosts.path(".docker")).unwrap();
    for config in [env.hosts.path(".docker/config.json"), env.engine(0).path("client/config.json")] {
        fs::copy(engine.path("client/config.json"), config).unwrap();
    }
    let same = cli(&env, &format!("set shop {own}")).done();
    assert_eq!(same["status"]["revision"], 1, "unchanged files should not start a rollout: {same}");
    cli(&env, "set shop --env B=2").done();
    assert_eq!(inside(&env, "web", "echo $B $NO_PROXY"), "2 example.org");

    let other = write(&env, "other", &PROJECT.replace("web:1", "web:2").replace("db:1", "db:2"));
    let stopped = cli(&env, &format!("set shop {other}")).failed(3, "MOUNT_KIND_REQUIRED");
    assert!(stopped.contains("./conf (run), ./files (seed)"), "{stopped}");
    let updated = cli(&env, &format!("set shop {other} --mount ./conf=data --mount ./files=data"));
    assert!(kinds(&updated.done()).contains(&"backup /wal data".to_owned()));
    assert_eq!(inside(&env, "web", READ), "files cache outside place shop shop");
    assert_eq!(inside(&env, "backup", "cat /db/mark; test -c /dev/spare; ! touch /db/new 2>/dev/null"), "db");
    let moved = write(&env, "other", &PROJECT.replace("cache:/cache", "./cache:/cache"));
    let asked = cli(&env, &format!("set shop {moved}")).failed(3, "NOT_CONFIRMED");
    assert!(asked.contains("instead of the volume shop_cache"), "{asked}");

    cli(&env, "rollback shop --yes").done();
    cli(&env, &format!("set shop {own}")).done();
    inside(&env, "db", "echo later >>/db/mark");
    cli(&env, "disable shop --on fra-1 --yes").done();
    env.eventually("the clones are gone", || engine.run("docker ps -aq --filter label=postroad.workload").is_empty());
    assert_eq!(engine.run("docker exec shop-db-1 cat /db/mark"), "db\nlater");
    assert_eq!(volumes(engine).replace("\nshop_db.wal", ""), before);
}

#[test]
fn project_added_from_files_creates_mount_sources_once_and_reuses_them() {
    let Some(env) = new_env() else { return };
    let engine = env.engine(HOME);
    let text = PROJECT.replace("    devices: [\"/dev/null:/dev/spare\"]\n    pid: service:db\n", "");
    let first = write(&env, "first", &text);
    let second = write(&env, "second", &text);
    engine.run("head -c 3000000 /dev/urandom >first/files/large");
    let options = "--mode available --prove-after 1 --publish web:8080=public";
    let add = |files: &str, more: &str| cli(&env, &format!("add shop {files} {options} {more}"));
    add(&first, "--on any").failed(3, "AVAILABILITY_HAS_MOUNTS");
    cli(&env, "add plain --image db:1 --on any").failed(3, "AVAILABILITY_HAS_MOUNTS");
    add(&first, "--on fra-1 --mount cahce=scratch").failed(2, "USAGE");
    let error = add(&first, "--on fra-1").failed(3, "AVAILABILITY_HAS_MOUNTS");
    assert!(error.contains("the volume outside does not exist on fra-1"), "{error}");
    assert_eq!((volumes(engine).as_str(), &cli(&env, "list").done()["workloads"]), ("", &json!([])));

    engine.run("docker volume create outside");
    let added = add(&first, "--on fra-1").done();
    assert!(kinds(&added).contains(&"web /conf config".to_owned()), "{added}");
    inside(&env, "web", WRITE);
    let filled = inside(&env, "web", "stat -c %u:%g /files/seed; md5sum </files/large");
    assert_eq!(filled, format!("33:34\n{}", engine.run("md5sum <first/files/large")));
    assert_eq!(engine.run("cat place/mark; docker ps --format {{.Ports}} | grep -c :8080"), "place\n1");
    let second = format!("{second} --mount ./files=data");
    let flags = second.split(' ').collect::<Vec<_>>();
    let updated = env.hosts.command(0, &[&["workload", "set", "shop"], &flags[..]].concat()).output().unwrap();
    let output = String::from_utf8_lossy(&[updated.stdout, updated.stderr].concat()).into_owned();
    assert!(output.contains("~ web: volumes./conf") && !output.contains("mounted_files"), "{output}");
    assert_eq!(inside(&env, "web", READ), "files cache outside place first second", "only config should be deployed");

    remove(&env, "shop");
    add(second.split(" --mount").next().unwrap(), "--on fra-1").failed(3, "MOUNT_KIND_REQUIRED");
    let again = add(&second, "--on fra-1");
    assert!(again.text.contains("the volume shop_cache already exists on fra-1"), "{}", again.text);
    again.done();
    assert_eq!(inside(&env, "web", READ), "files cache outside place first second");

    cli(&env, "stop shop").done();
    env.eventually("its containers are pruned", || {
        engine.run("docker container prune --force");
        engine.run("docker ps -aq --filter label=postroad.workload=shop").is_empty()
    });
    // The next worker starts by cleaning up.
    env.hosts.cli(HOME, "node reload").done();
    cli(&env, "check shop");
    let before = volumes(engine);
    // By default, later engines prune only anonymous volumes.
    engine.run("docker volume prune --force; ! docker volume rm shop_cache");
    assert_eq!(volumes(engine), before, "the volumes should survive, as they do when Compose stops a project");
    cli(&env, "start shop").done();

    // Freeze the node while the volume is removed, or it would replace the holder first.
    let worker = env.hosts.worker(HOME).as_raw_nonzero();
    let remove_volume = format!(
        "kill -STOP {worker}; trap 'kill -CONT {worker}' EXIT
         docker ps -aq --filter label=postroad.holder | xargs -r docker rm --force
         docker container prune --force; docker volume rm shop_cache"
    );
    // A start recreates neither a missing volume nor a missing bind source.
    for (away, back, reason) in [
        (remove_volume.as_str(), "docker volume create shop_cache", "shop_cache for /cache of web is missing"),
        (
            "docker container prune --force; mv place away",
            "test ! -e place; mv away place",
            "source path does not exist",
        ),
    ] {
        cli(&env, "stop shop").done();
        env.eventually("the mount source is removed", || engine.try_run(away).is_ok());
        let starting = env.hosts.begin(0, "workload start shop");
        env.eventually(reason, || cli(&env, "show shop").text.contains(reason));
        assert_eq!(engine.running(), [""; 0]);
        assert_eq!(volumes(engine).contains("shop_cache"), away.ends_with("away"));
        engine.run(back);
        starting.end();
        env.eventually("the workload runs again", || {
            cli(&env, "show shop").json["data"]["status"]["state"] == "running"
        });
    }
}

#[test]
fn a_container_keeps_its_volumes_until_they_are_declared_scratch() {
    let Some(env) = new_env() else { return };
    let engine = env.engine(HOME);
    engine.run(
        "docker network create --subnet 10.55.0.0/24 fixed; echo one >conf
         docker run --detach --pull never --name db --network fixed --ip 10.55.0.9 -v $PWD/conf:/conf:ro \
           -v /etc/passwd:/users:ro --health-cmd false --health-interval 100ms --health-retries 1 db:1",
    );
    env.eventually("the workload is unhealthy", || engine.inspect("db")["State"]["Health"]["Status"] == "unhealthy");
    assert!(cli(&env, "check db").done()["notes"].to_string().contains("AVAILABILITY_UNHEALTHY"));
    engine.run(
        "docker rm --force --volumes db
         docker run --detach --pull never --name db --network fixed --ip 10.55.0.9 -v $PWD/conf:/conf:ro \
           -v /etc/passwd:/users:ro db:1; docker exec db sh -c 'echo kept >/db/mark'",
    );
    let adopted = cli(&env, "adopt db --mode available --prove-after 1 --mount /conf=config --yes").done();
    assert_eq!(kinds(&adopted), [" /conf config", " /db data", " /users host"]);
    engine.run("echo two >conf; docker update --restart no db");
    let run = |script: &str| cli(&env, &format!("exec db -- {script}")).done()["stdout"].as_str().unwrap().to_owned();
    cli(&env, "set db --image db:2").done();
    assert_eq!([run("cat /db/mark /conf"), run("hostname -i")], ["kept\none\n", "10.55.0.9\n"]);

    let refused = cli(&env, "set db --on ams-1").failed(3, "AVAILABILITY_HAS_MOUNTS");
    assert!(refused.contains("--mode strict"), "{refused}");
    cli(&env, "set db --mount /db=scratch --mount /wal=scratch --yes").done();
    run("touch /db/new");
    cli(&env, "restart db").done();
    assert_eq!(run("ls /db"), "");
    cli(&env, "set db --on ams-1").done();
    remove(&env, "db");
    assert_eq!(engine.run("docker run --rm --pull never --volumes-from db web:1 cat /db/mark"), "kept");
}

#[test]
fn add_rejects_data_used_by_running_project() {
    let Some(env) = new_env() else { return };
    let engine = env.engine(HOME);
    let file = env.hosts.path("site.yaml");
    engine.load(&Image::web("plain:1", "one"));
    let text = "name: site\nservices:\n  backup: { image: 'plain:1', volumes: ['data:/backup:ro'] }\n  \
        db: { image: 'plain:1', volumes: ['data:/data', /spool] }\nvolumes:\n  data:\n";
    fs::write(&file, text).unwrap();
    engine.run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
    let add = |more| cli(&env, &format!("add site --compose {} --on fra-1 --detach{more}", file.display()));
    let refused = add("");
    assert!(refused.text.contains("postroad workload adopt site"), "{}", refused.text);
    refused.failed(3, "AVAILABILITY_HAS_MOUNTS");
    assert_eq!(engine.running(), ["site-backup-1", "site-db-1"]);

    engine.run("docker stop site-db-1");
    add("").failed(3, "NOT_CONFIRMED");
    let added = add(" --yes");
    assert!(added.exit == 0 && added.text.contains("where site-db-1 stores its data"), "{}", added.text);
}

#[test]
fn services_can_clear_run_or_mount_it_read_only() {
    const PROJECT: &str = r#"services:
  web:
    image: clearing:1
  monitor:
    image: web:1
    volumes: ["./conf:/run:ro"]
"#;
    let Some(env) = new_env() else { return };
    let script = "set -e; mkdir -p /run; rm -rf /run/*; touch /tmp/cleared; trap 'exit 0' TERM; sleep 600 & wait";
    env.engine(HOME).load(&Image::busybox("clearing:1").script(script));
    let files = write(&env, "shop", PROJECT);
    cli(&env, &format!("add shop {files} --service web --on fra-1 --mode available --prove-after 1")).done();
    inside(&env, "web", "test -e /tmp/cleared");
    assert_eq!(inside(&env, "monitor", "ls /run"), "run");
}
