//! Tests the Compose behavior that users and their scripts rely on: persistent containers, container names,
//! `docker stop`, and a seeding job that runs only once.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::engines::{
    EngineBed,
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

fn bed(hosts: usize) -> Option<EngineBed> {
    let mut bed = compose_tool().and_then(|_| EngineBed::new(hosts))?;
    bed.start_fleet();
    bed.load(&Image::web("web:1", "one"));
    Some(bed)
}

#[track_caller]
fn workload(bed: &EngineBed, line: &str) -> Value {
    let mut said = bed.hosts.say(0, &format!("workload {line}"));
    if said.exit != 0 {
        said.text += &bed.logs();
    }
    said.done()
}

/// Writes the file of the project `blog`, and returns its path.
fn write(bed: &EngineBed, text: &str) -> String {
    let path = bed.hosts.path("blog/compose.yaml");
    fs::create_dir_all(bed.hosts.path("blog")).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn add(bed: &EngineBed, text: &str) {
    workload(bed, &format!("add blog --compose {} --on ams-1 {SERVED}", write(bed, text)));
}

/// One host that runs [`BLOG`], as originals or as clones.
fn blog(is_adopted: bool) -> Option<EngineBed> {
    let bed = bed(1)?;
    if is_adopted {
        let up = format!("docker-compose --file {} up --detach --pull never", write(&bed, BLOG));
        bed.engine(0).run(&format!("{up}; docker wait blog-seed-1"));
        workload(&bed, &format!("adopt blog {SERVED} --yes"));
    } else {
        add(&bed, BLOG);
    }
    settles(&bed, 0);
    Some(bed)
}

/// Waits until [`BLOG`] is running on a host, and then for as long as the seeding job would take.
#[track_caller]
fn settles(bed: &EngineBed, host: usize) {
    bed.eventually("the blog runs", || {
        let shown = bed.hosts.say(0, "workload show blog").json;
        shown["data"]["status"]["state"] == "running" && bed.engine(host).running() == ["blog-db", "blog-web-1"]
    });
    sleep(Duration::from_secs(3));
}

fn rows(bed: &EngineBed, host: usize) -> String {
    let mut rows = Err(String::new());
    // The containers are paused for each copy of their data.
    bed.eventually("the rows are read", || {
        rows = bed.engine(host).try_run("docker exec blog-db cat /data/rows");
        rows.is_ok()
    });
    rows.unwrap()
}

/// Stops and restarts the replica in every way that keeps it on its host, and runs `check` after each.
fn after_each_restart(bed: &mut EngineBed, check: impl Fn(&EngineBed, &str)) {
    bed.engine(0).restart();
    settles(bed, 0);
    check(bed, "a restart of the engine");
    bed.reboot(0);
    settles(bed, 0);
    check(bed, "a reboot");
    workload(bed, "stop blog");
    workload(bed, "start blog");
    settles(bed, 0);
    check(bed, "a stop");
}

fn remove(bed: &EngineBed, engine: &Engine) {
    workload(bed, "stop blog");
    workload(bed, "remove blog --yes");
    let left = "docker ps --all --quiet; docker network ls --quiet --filter name=blog_default";
    bed.eventually("its containers and its network are gone", || engine.run(left).is_empty());
}

#[test]
fn seed_service_reruns_only_on_request_on_change_or_on_new_volume() {
    let Some(mut bed) = blog(false) else { return };
    after_each_restart(&mut bed, |bed, after| assert_eq!(rows(bed, 0), "seeded", "after {after}"));

    let engine = bed.engine(0);
    engine.run("docker start blog-seed-1; docker wait blog-seed-1");
    settles(&bed, 0);
    let changed = BLOG.replace("seeded", "changed");
    workload(&bed, &format!("set blog --compose {}", write(&bed, &changed)));
    settles(&bed, 0);
    for (between, expected) in [("true", "seeded\nseeded\nchanged"), ("docker volume rm blog_data", "changed")] {
        remove(&bed, engine);
        engine.run(between);
        add(&bed, &changed);
        settles(&bed, 0);
        assert_eq!(rows(&bed, 0), expected, "after {between}");
    }
}

#[test]
fn a_database_stays_stopped_for_its_backup_and_starts_again() {
    for is_adopted in [false, true] {
        let Some(bed) = blog(is_adopted) else { return };
        let engine = bed.engine(0);
        let id = engine.inspect("blog-db")["Id"].clone();
        engine.run("docker stop blog-db");
        bed.eventually("the status says so", || bed.hosts.say(0, "status").text.contains("was stopped by hand"));
        bed.hosts.say(0, "node reload").done();
        sleep(Duration::from_secs(10));
        assert_eq!(engine.running(), ["blog-web-1"], "adopted: {is_adopted}");

        engine.run("docker start blog-db");
        bed.eventually("the status is well", || !bed.hosts.say(0, "status").text.contains("was stopped by hand"));
        let process = || engine.inspect("blog-db")["State"]["Pid"].as_u64().unwrap();
        let first = process();
        engine.run(&format!("kill -KILL {first}"));
        bed.eventually("it returns after a crash", || ![0, first].contains(&process()));
        assert_eq!(engine.inspect("blog-db")["Id"], id);

        engine.run("docker stop blog-db");
        bed.eventually("the status says so", || bed.hosts.say(0, "status").text.contains("was stopped by hand"));
        engine.run("docker container prune --force");
        bed.eventually("the hint works after a prune", || engine.try_run("docker start blog-db").is_ok());
        settles(&bed, 0);
    }
}

// AV-64
#[test]
fn files_outside_volumes_survive_engine_restart_reboot_and_stop() {
    for is_adopted in [false, true] {
        let Some(mut bed) = blog(is_adopted) else { return };
        bed.engine(0).run("docker exec blog-web-1 sh -c 'echo kept >/plugin; sync'");
        after_each_restart(&mut bed, |bed, after| {
            let found = bed.engine(0).try_run("docker exec blog-web-1 cat /plugin");
            assert_eq!(found.as_deref(), Ok("kept"), "after {after}, adopted: {is_adopted}");
        });
    }
}

#[test]
fn scripts_find_containers_and_networks_by_compose_names_and_labels() {
    for is_adopted in [false, true] {
        let Some(bed) = blog(is_adopted) else { return };
        // This change gives each service a new container.
        workload(&bed, "set blog --env COLOR=red");
        settles(&bed, 0);
        let compose = format!("docker-compose --file {}", write(&bed, BLOG));
        let labels = "--filter label=com.docker.compose.project=blog --filter label=postroad.workload=blog";
        for (script, expected) in [
            ("docker exec blog-db sh -c 'echo $COLOR'".to_owned(), "red"),
            (format!("{compose} exec -T web sh -c 'echo $COLOR'"), "red"),
            (format!("docker ps {labels} --format {{{{.Names}}}} | sort"), "blog-db\nblog-web-1"),
            (format!("{compose} run --rm -T web true 2>/dev/null; docker exec blog-db sh -c 'echo $COLOR'"), "red"),
            ("docker run --rm --pull never --network blog_default web:1 wget -qO- http://db/".to_owned(), "one"),
        ] {
            assert_eq!(bed.engine(0).run(&script), expected, "{script}, adopted: {is_adopted}");
        }
    }
}

// AV-63
#[test]
fn after_a_move_disable_leaves_an_ordinary_project_with_the_data() {
    const AWAY: usize = 2;
    let Some(bed) = bed(3) else { return };
    let hosts = "--on fra-1 --on par-1 --copy-every 2 --max-pause 10";
    workload(&bed, &format!("add blog --compose {} {hosts} {SERVED}", write(&bed, BLOG)));
    settles(&bed, 1);
    bed.hosts.until(0, "workload data blog", |data| data["copy"].is_object());
    workload(&bed, "move blog par-1");
    settles(&bed, AWAY);
    assert_eq!(rows(&bed, AWAY), "seeded", "the record of the seed has moved with the data");

    let disabled = bed.hosts.command(0, &["workload", "disable", "blog", "--yes"]).output().unwrap();
    let steps = String::from_utf8_lossy(&disabled.stdout);
    let file = steps.split_whitespace().find(|word| word.ends_with("compose.yaml"));
    let file = file.unwrap_or_else(|| panic!("no file is named: {disabled:?}"));
    let away = bed.engine(AWAY);
    remove(&bed, away);
    away.run(&format!("docker-compose --file {file} up --detach --pull never web"));
    // Without its node, the engine starts only the containers that have a restart policy.
    away.restart();
    bed.eventually("the database is back", || away.running() == ["blog-db"]);
    assert_eq!(rows(&bed, AWAY), "seeded");
}

#[test]
fn a_start_does_not_wait_for_the_interval_of_a_health_check() {
    let Some(bed) = bed(1) else { return };
    let check = json!({ "Test": ["CMD-SHELL", "wget -qO- http://127.0.0.1/"], "Interval": 300_000_000_000_u64 });
    bed.load(&Image::web("rare:1", "one").set("Healthcheck", check));
    workload(&bed, "add single --image rare:1 --on ams-1 --port 80 --prove-after 1");
    let web = "{ image: 'rare:1', depends_on: { db: { condition: service_healthy } } }";
    add(&bed, &format!("services: {{ db: {{ image: 'rare:1' }}, web: {web} }}"));
    for name in ["single", "blog"] {
        assert_eq!(workload(&bed, &format!("show {name}"))["status"]["state"], "running");
    }
    let verdict = &bed.engine(0).inspect("blog-db-1")["State"]["Health"]["Status"];
    assert_eq!(verdict, "starting", "the engine has not run the check yet");
}

#[test]
fn service_can_share_network_of_another_service_or_hostname_of_host() {
    let Some(bed) = bed(1) else { return };
    bed.load(&Image::web("exposed:1", "two").set("ExposedPorts", json!({ "80/tcp": {} })));
    let idle = "image: 'web:1', command: [sleep, '600'], stop_grace_period: 1s";
    add(
        &bed,
        &format!(
            "services:
  vpn: {{ {idle} }}
  web: {{ image: 'exposed:1', network_mode: 'service:vpn' }}
  agent: {{ {idle}, network_mode: host, uts: host }}"
        ),
    );
    assert_eq!(bed.engine(0).run("docker exec blog-vpn-1 wget -qO- http://127.0.0.1/"), "two");
    assert_eq!(bed.engine(0).running(), ["blog-agent-1", "blog-vpn-1", "blog-web-1"]);
}

#[test]
fn container_logs_are_size_limited_unless_project_configures_logging() {
    let Some(bed) = bed(1) else { return };
    let own = "{ image: 'web:1', logging: { driver: json-file, options: { max-size: 1g } } }";
    add(&bed, &format!("services: {{ db: {own}, web: {{ image: 'web:1' }} }}"));
    let settings = |name: &str| bed.engine(0).inspect(name)["HostConfig"]["LogConfig"]["Config"].clone();
    assert_eq!(settings("blog-web-1"), json!({ "max-size": "10m", "max-file": "3" }));
    assert_eq!(settings("blog-db-1"), json!({ "max-size": "1g" }));
}

#[test]
fn a_one_off_runs_once_in_each_deploy_that_changes_it_and_never_in_a_rollback() {
    let Some(bed) = bed(1) else { return };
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
    let runs = || bed.engine(0).run("xargs <$(docker volume inspect -f '{{.Mountpoint}}' blog_site)/runs");
    let set = |text: &str| format!("set blog --compose {}", write(&bed, text));

    // There is no revision to roll back to yet.
    let added = bed.hosts.say(0, &format!("workload add blog --compose {} --on ams-1 {SERVED}", write(&bed, &broken)));
    assert!(added.exit != 0 && added.text.contains("exit status 1"), "{}", added.text);
    assert_eq!(runs(), "x");
    for text in [&first, &second, &first] {
        workload(&bed, &set(text));
    }
    assert_eq!(runs(), "x 1 2 1");
    for revision in [3, 2, 3] {
        workload(&bed, &format!("rollback blog {revision}"));
    }
    assert_ne!(bed.hosts.say(0, &format!("workload {}", set(&broken))).exit, 0);
    workload(&bed, "restart blog");
    assert_eq!(runs(), "x 1 2 1 x");
}

#[test]
fn the_config_files_of_earlier_revisions_are_removed() {
    let Some(bed) = bed(1) else { return };
    let text = "services:
  db: { image: 'web:1', volumes: ['./db.conf:/db.conf:ro'] }
  web: { image: 'web:1', volumes: ['./web.conf:/web.conf:ro'] }";
    let file = write(&bed, text);
    let configure = |name: &str, content: &str| fs::write(bed.hosts.path("blog").join(name), content).unwrap();
    configure("db.conf", "db");
    configure("web.conf", "0");
    add(&bed, text);
    for content in ["1", "2", "3"] {
        configure("web.conf", content);
        workload(&bed, &format!("set blog --compose {file}"));
    }
    let engine = bed.engine(0);
    assert_eq!(engine.run("ls -d /run/postroad-gates/*/open/config/* | wc -l"), "2");
    workload(&bed, "rollback blog");
    assert_eq!(engine.run("docker exec blog-web-1 cat /web.conf; docker exec blog-db-1 cat /db.conf"), "2db");
}
