//! Tests the Compose behavior that users and their scripts rely on: persistent containers, container names,
//! `docker stop`, and a seeding job that runs only once.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::engines::{
    EngineEnv,
    engine::{Engine, compose_tool},
    image::Image,
};
use serde_json::{Value, json};

const BLOG: &str = "services:
  db: { image: 'web:1', container_name: blog-db, restart: unless-stopped, volumes: ['data:/data'] }
  seed: { image: 'web:1', command: [sh, -c, 'echo seeded >>/data/rows'], volumes: ['data:/data'], depends_on: [db] }
  web: { image: 'web:1', depends_on: [db] }
volumes: { data: {} }
";

const SERVED: &str = "--service web --port 80 --prove-after 1";

fn new_env(hosts: usize) -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(hosts))?;
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    Some(env)
}

#[track_caller]
fn workload(env: &EngineEnv, line: &str) -> Value {
    let mut output = env.hosts.cli(0, &format!("workload {line}"));
    if output.exit != 0 {
        output.text += &env.logs();
    }
    output.done()
}

/// Writes the file of the project `blog`, and returns its path.
fn write(env: &EngineEnv, text: &str) -> String {
    let path = env.hosts.path("blog/compose.yaml");
    fs::create_dir_all(env.hosts.path("blog")).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn add(env: &EngineEnv, text: &str) {
    workload(env, &format!("add blog --compose {} --on ams-1 {SERVED}", write(env, text)));
}

/// One host that runs [`BLOG`], as originals or as clones.
fn blog(is_adopted: bool) -> Option<EngineEnv> {
    let env = new_env(1)?;
    if is_adopted {
        let up = format!("docker-compose --file {} up --detach --pull never", write(&env, BLOG));
        env.engine(0).run(&format!("{up}; docker wait blog-seed-1"));
        workload(&env, &format!("adopt blog {SERVED} --yes"));
    } else {
        add(&env, BLOG);
    }
    settles(&env, 0);
    Some(env)
}

/// Waits until [`BLOG`] is running on a host, and then for as long as the seeding job would take.
#[track_caller]
fn settles(env: &EngineEnv, host: usize) {
    env.eventually("the blog runs", || {
        let shown = env.hosts.cli(0, "workload show blog").json;
        shown["data"]["status"]["state"] == "running" && env.engine(host).running() == ["blog-db", "blog-web-1"]
    });
    sleep(Duration::from_secs(3));
}

fn rows(env: &EngineEnv, host: usize) -> String {
    let mut rows = Err(String::new());
    // The containers are paused for each copy of their data.
    env.eventually("the rows are read", || {
        rows = env.engine(host).try_run("docker exec blog-db cat /data/rows");
        rows.is_ok()
    });
    rows.unwrap()
}

/// Stops and restarts the replica in every way that keeps it on its host, and runs `check` after each.
fn after_each_restart(env: &mut EngineEnv, check: impl Fn(&EngineEnv, &str)) {
    env.engine(0).restart();
    settles(env, 0);
    check(env, "a restart of the engine");
    env.reboot(0);
    settles(env, 0);
    check(env, "a reboot");
    workload(env, "stop blog");
    workload(env, "start blog");
    settles(env, 0);
    check(env, "a stop");
}

fn remove(env: &EngineEnv, engine: &Engine) {
    workload(env, "stop blog");
    workload(env, "remove blog --yes");
    let left = "docker ps --all --quiet; docker network ls --quiet --filter name=blog_default";
    assert_eq!(engine.run(left), "", "Compose can start the project only after its containers and network are gone");
}

#[test]
fn changed_network_is_applied_or_the_deploy_fails() {
    let Some(env) = new_env(1) else { return };
    let engine = env.engine(0);
    let project = |web: &str, network: &str| {
        let web = format!("{{ image: 'web:1', networks: [back], {web} }}");
        let db = "{ image: 'web:1', networks: [back] }";
        format!("services: {{ web: {web}, db: {db} }}\nnetworks: {{ back: {{ {network} }} }}")
    };
    let set = |web: &str, network: &str| {
        env.hosts.cli(0, &format!("workload set blog --compose {}", write(&env, &project(web, network))))
    };
    let is_internal = |name: &str| engine.run(&format!("docker network inspect --format {{{{.Internal}}}} {name}"));
    add(&env, &project("", "internal: false"));

    engine.run("docker run --detach --pull never --name outside --network blog_back web:1");
    let failed = set("", "internal: true");
    assert!(failed.exit != 0 && failed.text.contains("until you disconnect outside"), "{}", failed.text);
    engine.run("docker rm --force outside");
    set("", "internal: true").done();
    assert_eq!(is_internal("blog_back"), "true");

    // The old container keeps the network in use.
    let starts_first = "deploy: { update_config: { order: start-first } }";
    set(starts_first, "internal: true").done();
    let failed = set(starts_first, "internal: false");
    assert!(failed.exit != 0 && failed.text.contains("Stop the workload"), "{}", failed.text);

    set("", "name: backend").done();
    let error = set("", "name: backend, internal: true").failed(3, "WORKLOAD_INVALID");
    assert!(error.contains("docker network rm backend"), "{error}");
    workload(&env, "stop blog");
    // A replica has stopped once its processes are gone. The engine disconnects the containers a moment later.
    env.eventually("the engine has recorded the exits", || engine.running().is_empty());
    engine.run("docker network rm backend");
    set("", "name: backend, internal: true").done();
    workload(&env, "start blog");
    assert_eq!(is_internal("backend"), "true");
    assert_eq!(engine.running(), ["blog-db-1", "blog-web-1"]);
}

#[test]
fn changed_volume_options_cause_a_warning() {
    let Some(env) = new_env(1) else { return };
    let project = |directory: &str| {
        let device = env.hosts.path(directory);
        fs::create_dir_all(&device).unwrap();
        let data = format!("{{ driver_opts: {{ type: none, o: bind, device: '{}' }} }}", device.display());
        format!("services: {{ web: {{ image: 'web:1', volumes: ['data:/data'] }} }}\nvolumes: {{ data: {data} }}")
    };
    add(&env, &project("first"));
    for (directory, expected) in [("first", false), ("second", true)] {
        let output = env.hosts.cli(0, &format!("workload set blog --compose {}", write(&env, &project(directory))));
        assert_eq!(output.text.contains("driver_opts of the volume blog_data"), expected, "{}", output.text);
        output.done();
    }
}

#[test]
fn compose_up_for_the_database_does_not_start_the_application() {
    let Some(env) = blog(false) else { return };
    let engine = env.engine(0);
    let compose = format!("docker-compose --file {}", write(&env, BLOG));
    engine.run(&format!("{compose} down"));
    env.eventually("the status reports the manual stop", || {
        env.hosts.cli(0, "status").text.contains("postroad workload restart blog")
    });
    // Compose fails if the node blocks the new container before it starts.
    let _ = engine.try_run(&format!("{compose} up --detach --pull never db"));
    env.eventually("Postroad runs its own database", || {
        engine.try_run("docker ps --quiet --filter label=postroad.workload=blog").is_ok_and(|ids| !ids.is_empty())
    });
    // This is longer than any delay after which the node creates or starts containers.
    sleep(Duration::from_secs(18));
    assert_eq!(engine.running(), ["blog-db"]);
}

#[test]
fn seed_service_reruns_only_on_request_on_change_or_on_new_volume() {
    let Some(mut env) = blog(false) else { return };
    after_each_restart(&mut env, |env, after| assert_eq!(rows(env, 0), "seeded", "after {after}"));

    let engine = env.engine(0);
    engine.run("docker start blog-seed-1; docker wait blog-seed-1");
    settles(&env, 0);
    let changed = BLOG.replace("seeded", "changed");
    workload(&env, &format!("set blog --compose {}", write(&env, &changed)));
    settles(&env, 0);
    for (between, expected) in [("true", "seeded\nseeded\nchanged"), ("docker volume rm blog_data", "changed")] {
        remove(&env, engine);
        engine.run(between);
        add(&env, &changed);
        settles(&env, 0);
        assert_eq!(rows(&env, 0), expected, "after {between}");
    }
}

#[test]
fn a_database_stays_stopped_for_its_backup_and_starts_again() {
    for is_adopted in [false, true] {
        let Some(env) = blog(is_adopted) else { return };
        let engine = env.engine(0);
        let id = engine.inspect("blog-db")["Id"].clone();
        engine.run("docker stop blog-db");
        env.eventually("the status reports the manual stop", || {
            env.hosts.cli(0, "status").text.contains("was stopped by hand")
        });
        env.hosts.cli(0, "node reload").done();
        sleep(Duration::from_secs(10));
        assert_eq!(engine.running(), ["blog-web-1"], "adopted: {is_adopted}");

        engine.run("docker start blog-db");
        env.eventually("the warning is cleared", || !env.hosts.cli(0, "status").text.contains("was stopped by hand"));
        let process = || engine.inspect("blog-db")["State"]["Pid"].as_u64().unwrap();
        let first = process();
        engine.run(&format!("kill -KILL {first}"));
        env.eventually("the container restarts after a crash", || ![0, first].contains(&process()));
        assert_eq!(engine.inspect("blog-db")["Id"], id);

        engine.run("docker stop blog-db");
        env.eventually("the status reports the manual stop", || {
            env.hosts.cli(0, "status").text.contains("was stopped by hand")
        });
        engine.run("docker container prune --force");
        env.eventually("the hint works after a prune", || engine.try_run("docker start blog-db").is_ok());
        settles(&env, 0);
    }
}

// AV-64
#[test]
fn files_outside_volumes_survive_engine_restart_reboot_and_stop() {
    for is_adopted in [false, true] {
        let Some(mut env) = blog(is_adopted) else { return };
        env.engine(0).run("docker exec blog-web-1 sh -c 'echo kept >/plugin; sync'");
        after_each_restart(&mut env, |env, after| {
            let found = env.engine(0).try_run("docker exec blog-web-1 cat /plugin");
            assert_eq!(found.as_deref(), Ok("kept"), "after {after}, adopted: {is_adopted}");
        });
    }
}

#[test]
fn scripts_find_containers_and_networks_by_compose_names_and_labels() {
    for is_adopted in [false, true] {
        let Some(env) = blog(is_adopted) else { return };
        // This change gives each service a new container.
        workload(&env, "set blog --env COLOR=red");
        settles(&env, 0);
        let compose = format!("docker-compose --file {}", write(&env, BLOG));
        let labels = "--filter label=com.docker.compose.project=blog --filter label=postroad.workload=blog";
        for (script, expected) in [
            ("docker exec blog-db sh -c 'echo $COLOR'".to_owned(), "red"),
            (format!("{compose} exec -T web sh -c 'echo $COLOR'"), "red"),
            (format!("docker ps {labels} --format {{{{.Names}}}} | sort"), "blog-db\nblog-web-1"),
            (format!("{compose} run --rm -T web true 2>/dev/null; docker exec blog-db sh -c 'echo $COLOR'"), "red"),
            ("docker run --rm --pull never --network blog_default web:1 wget -qO- http://db/".to_owned(), "one"),
        ] {
            assert_eq!(env.engine(0).run(&script), expected, "{script}, adopted: {is_adopted}");
        }
    }
}

// AV-63
#[test]
fn after_a_move_disable_leaves_an_ordinary_project_with_the_data() {
    const AWAY: usize = 2;
    let Some(env) = new_env(3) else { return };
    let hosts = "--on fra-1 --on par-1 --copy-every 2 --max-pause 10";
    workload(&env, &format!("add blog --compose {} {hosts} {SERVED}", write(&env, BLOG)));
    settles(&env, 1);
    env.hosts.until(0, "workload data blog", |data| data["copy"].is_object());
    workload(&env, "move blog par-1");
    settles(&env, AWAY);
    assert_eq!(rows(&env, AWAY), "seeded", "the record of the seed job should move with the data");

    let disabled = env.hosts.command(0, &["workload", "disable", "blog", "--yes"]).output().unwrap();
    let steps = String::from_utf8_lossy(&disabled.stdout);
    let file = steps.split_whitespace().find(|word| word.ends_with("compose.yaml"));
    let file = file.unwrap_or_else(|| panic!("no file is listed: {disabled:?}"));
    let away = env.engine(AWAY);
    remove(&env, away);
    away.run(&format!("docker-compose --file {file} up --detach --pull never web"));
    // Without its node, the engine starts only the containers that have a restart policy.
    away.restart();
    env.eventually("the database is back", || away.running() == ["blog-db"]);
    assert_eq!(rows(&env, AWAY), "seeded");
}

#[test]
fn a_start_does_not_wait_for_the_interval_of_a_health_check() {
    let Some(env) = new_env(1) else { return };
    let check = json!({ "Test": ["CMD-SHELL", "wget -qO- http://127.0.0.1/"], "Interval": 300_000_000_000_u64 });
    env.load(&Image::web("rare:1", "one").set("Healthcheck", check));
    workload(&env, "add single --image rare:1 --on ams-1 --port 80 --prove-after 1");
    let web = "{ image: 'rare:1', depends_on: { db: { condition: service_healthy } } }";
    add(&env, &format!("services: {{ db: {{ image: 'rare:1' }}, web: {web} }}"));
    for name in ["single", "blog"] {
        assert_eq!(workload(&env, &format!("show {name}"))["status"]["state"], "running");
    }
    let verdict = &env.engine(0).inspect("blog-db-1")["State"]["Health"]["Status"];
    assert_eq!(verdict, "starting", "the engine has not run the check yet");
}

#[test]
fn service_can_share_network_of_another_service_or_hostname_of_host() {
    let Some(env) = new_env(1) else { return };
    env.load(&Image::web("exposed:1", "two").set("ExposedPorts", json!({ "80/tcp": {} })));
    let idle = "image: 'web:1', command: [sleep, '600'], stop_grace_period: 1s";
    add(
        &env,
        &format!(
            "services:
  vpn: {{ {idle} }}
  web: {{ image: 'exposed:1', network_mode: 'service:vpn' }}
  agent: {{ {idle}, network_mode: host, uts: host }}"
        ),
    );
    assert_eq!(env.engine(0).run("docker exec blog-vpn-1 wget -qO- http://127.0.0.1/"), "two");
    assert_eq!(env.engine(0).running(), ["blog-agent-1", "blog-vpn-1", "blog-web-1"]);
}

#[test]
fn container_logs_are_size_limited_unless_project_configures_logging() {
    let Some(env) = new_env(1) else { return };
    let own = "{ image: 'web:1', logging: { driver: json-file, options: { max-size: 1g } } }";
    add(&env, &format!("services: {{ db: {own}, web: {{ image: 'web:1' }} }}"));
    let settings = |name: &str| env.engine(0).inspect(name)["HostConfig"]["LogConfig"]["Config"].clone();
    assert_eq!(settings("blog-web-1"), json!({ "max-size": "10m", "max-file": "3" }));
    assert_eq!(settings("blog-db-1"), json!({ "max-size": "1g" }));
}

#[test]
fn a_one_off_runs_once_in_each_deploy_that_changes_it_and_never_in_a_rollback() {
    let Some(env) = new_env(1) else { return };
    let version = |script: &str| {
        format!(
            "services:
  copy: {{ image: 'web:1', command: [sh, -c, '{script}'], volumes: ['site:/site'] }}
  web: {{ image: 'web:1', volumes: ['site:/site'], depends_on: {{ copy: {{ condition: service_completed_successfully }} }} }}
volumes: {{ site: {{}} }}"
        )
    };
    let [first, second, broken] =
        ["echo 1 >>/site/runs", "echo 2 >>/site/runs", "echo x >>/site/runs; exit 1"].map(version);
    let runs = || env.engine(0).run("xargs <$(docker volume inspect -f '{{.Mountpoint}}' blog_site)/runs");
    let set = |text: &str| format!("set blog --compose {}", write(&env, text));

    // There is no revision to roll back to yet.
    let added = env.hosts.cli(0, &format!("workload add blog --compose {} --on ams-1 {SERVED}", write(&env, &broken)));
    assert!(added.exit != 0 && added.text.contains("exit status 1"), "{}", added.text);
    assert_eq!(runs(), "x");
    for text in [&first, &second, &first] {
        workload(&env, &set(text));
    }
    assert_eq!(runs(), "x 1 2 1");
    for revision in [3, 2, 3] {
        workload(&env, &format!("rollback blog {revision}"));
    }
    assert_ne!(env.hosts.cli(0, &format!("workload {}", set(&broken))).exit, 0);
    workload(&env, "restart blog");
    assert_eq!(runs(), "x 1 2 1 x");
}

#[test]
fn the_config_files_of_earlier_revisions_are_removed() {
    let Some(env) = new_env(1) else { return };
    let text = "services:
  db: { image: 'web:1', volumes: ['./db.conf:/db.conf:ro'] }
  web: { image: 'web:1', volumes: ['./web.conf:/web.conf:ro'] }";
    let file = write(&env, text);
    let configure = |name: &str, content: &str| fs::write(env.hosts.path("blog").join(name), content).unwrap();
    configure("db.conf", "db");
    configure("web.conf", "0");
    add(&env, text);
    for content in ["1", "2", "3"] {
        configure("web.conf", content);
        workload(&env, &format!("set blog --compose {file}"));
    }
    let engine = env.engine(0);
    assert_eq!(engine.run("ls -d /run/postroad-gates/*/open/config/* | wc -l"), "2");
    workload(&env, "rollback blog");
    assert_eq!(engine.run("docker exec blog-web-1 cat /web.conf; docker exec blog-db-1 cat /db.conf"), "2db");
}
