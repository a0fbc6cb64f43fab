//! Tests data whose disk is missing or is mounted late, and a database that is mounted as a single file. A bind mount
//! stands in for a disk.

use std::fs;

use postroad_test_support::{
    backups::Storage,
    data_hosts::problem,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    releases::Release,
};
use rustix::process::Signal;

const BOUND_VOLUME: &str = "volumes: { db: { driver_opts: { type: none, o: bind, device: HOST/bound } } }";

/// The header of a `SQLite` database in WAL mode.
const WAL_DATABASE: &str = "SQLite format 3\0\x10\0\x02\x02";

fn one_host() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.load(&Image::web("db:1", "db"));
    env.start_fleet();
    Some(env)
}

fn cli(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

/// Adds a project with one service. `HOST` in `volume` and `more` stands for the host's directory.
fn add(env: &EngineEnv, name: &str, volume: &str, more: &str) -> CommandOutput {
    let engine = env.engine(0);
    let text = format!("services: {{ db: {{ image: 'db:1', volumes: ['{volume}'] }} }}\n{more}");
    let file = engine.path(&format!("{name}.yaml"));
    fs::write(&file, text.replace("HOST/", &engine.path("").to_string_lossy())).unwrap();
    cli(env, &format!("add {name} --compose {} --on ams-1 --prove-after 1 --yes", file.display()))
}

fn inside(env: &EngineEnv, workload: &str, script: &str) -> String {
    let container = format!("$(docker ps --quiet --filter label=postroad.workload={workload})");
    env.engine(0).run(&format!("docker exec {container} sh -ec '{script}'"))
}

fn await_running(env: &EngineEnv, workload: &str) {
    env.hosts.until(0, &format!("workload show {workload}"), |shown| shown["status"]["state"] == "running");
}

/// Returns the part of `text` between two markers.
fn between<'a>(text: &'a str, before: &str, after: char) -> &'a str {
    let (_, rest) = text.split_once(before).unwrap_or_else(|| panic!("{before} should be in {text}"));
    rest.split(after).next().unwrap()
}

#[test]
fn workload_waits_for_its_disk_until_the_operator_confirms_a_move() {
    let Some(mut env) = one_host() else { return };
    // The mount points have stale files, and are not in fstab.
    env.engine(0).run(
        "for name in path bound; do
             mkdir $name $name-disk; echo stale >$name/row; echo current >$name-disk/row; mount --bind $name-disk $name
         done",
    );
    add(&env, "path", "HOST/path:/db", "").done();
    add(&env, "bound", "db:/db", BOUND_VOLUME).done();

    env.reboot(0);
    let reason = |name: &str| cli(&env, &format!("show {name}")).json["data"]["status"].to_string();
    for name in ["path", "bound"] {
        env.eventually("the missing disk is reported", || reason(name).contains(&format!("{name} is not mounted")));
    }
    assert_eq!(env.engine(0).running(), [""; 0]);

    env.engine(0).run("mount --bind path-disk path; echo moved >bound/row");
    env.engine(0).run(&format!("rm {}", between(&reason("bound"), "host: rm ", '"').trim_end_matches('\\')));
    for (name, row) in [("path", "current"), ("bound", "moved")] {
        await_running(&env, name);
        assert_eq!(inside(&env, name, "cat /db/row"), row);
    }
}

#[test]
fn bound_volume_does_not_start_on_an_empty_mount_point_from_fstab() {
    let Some(env) = one_host() else { return };
    // The host has its own mount namespace, so only the host sees this table.
    env.engine(0).run("mkdir bound; echo /dev/none $PWD/bound ext4 nofail >fstab; mount --bind fstab /etc/fstab");
    let failed = add(&env, "shop", "db:/db", BOUND_VOLUME);
    assert!(failed.exit != 0 && failed.text.contains("bound is not mounted"), "{}", failed.text);
    assert_eq!(env.engine(0).running(), [""; 0]);
}

#[test]
fn backup_fails_while_a_late_mount_hides_the_files_in_use() {
    let Some(env) = one_host() else { return };
    let Some(storage) = Storage::directory(&env.hosts) else { return };
    let engine = env.engine(0);
    engine.run("mkdir point disk; echo early >point/row; echo disk >disk/row");
    add(&env, "shop", "HOST/point:/db", "").done();
    env.hosts.cli(0, &storage.set_line()).done();

    engine.run("mount --bind disk point");
    inside(&env, "shop", "echo order >>/db/row");
    let failed = env.hosts.cli(0, "backups run shop");
    assert!(failed.exit == 1 && failed.text.contains("writes to a hidden directory"), "{}", failed.text);

    let source = between(&failed.text, "cp -a ", ' ');
    assert_eq!(engine.run(&format!("cp -a {source} rescued; cat rescued/row")), "early\norder");
    cli(&env, "restart shop").done();
    assert_eq!(inside(&env, "shop", "cat /db/row"), "disk");
    env.hosts.cli(0, "backups run shop").done();
}

#[test]
fn single_file_database_is_reported_and_never_restored_under_its_old_log() {
    let Some(env) = one_host() else { return };
    let Some(storage) = Storage::directory(&env.hosts) else { return };
    let database = env.engine(0).path("app.db");
    fs::write(&database, WAL_DATABASE).unwrap();
    add(&env, "shop", "HOST/app.db:/app/app.db", "").done();
    let backup = env.hosts.cli(0, &storage.set_line());
    assert!(backup.exit == 1 && backup.text.contains("its -wal file is not copied"), "{}", backup.text);
    env.hosts.until(0, "status", |status| problem(status, "WORKLOAD_DATA_SINGLE_COPY").is_some());
    let checked = cli(&env, "check shop");
    assert!(checked.text.contains("its -wal file is not copied"), "{}", checked.text);
    env.hosts.until(0, "status", |status| problem(status, "WORKLOAD_COPY_INCOMPLETE").is_some());

    inside(&env, "shop", "echo later >>/app/app.db; echo rows >/app/app.db-wal");
    let failed = cli(&env, "restore shop --at latest --yes");
    assert!(failed.exit != 0 && failed.text.contains("would replay /app/app.db-wal"), "{}", failed.text);
    await_running(&env, "shop");
    assert_eq!(inside(&env, "shop", "cat /app/app.db-wal"), "rows");

    cli(&env, "stop shop").done();
    let container = between(&failed.text, "docker rm ", ')');
    env.engine(0).run(&format!("docker export {container} >saved.tar; docker rm {container}"));
    assert_eq!(env.engine(0).run("tar -xOf saved.tar app/app.db-wal"), "rows");
    cli(&env, "restore shop --at latest --yes").done();
    cli(&env, "start shop").done();
    assert_eq!(inside(&env, "shop", "ls /app"), "app.db");
    assert_eq!(fs::read_to_string(database).unwrap(), WAL_DATABASE);
}

#[test]
fn single_file_database_is_rejected_wherever_a_crash_would_lose_its_log() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(3)) else { return };
    env.load(&Image::web("db:1", "db"));
    env.start_fleet();
    let engine = env.engine(0);
    fs::create_dir(engine.path("db")).unwrap();
    let database = engine.path("db/app.db");
    fs::write(&database, WAL_DATABASE).unwrap();
    let assert_rejected = |line: &str| {
        let output = cli(&env, line);
        assert!(output.text.contains("mount that directory instead of the file"), "{line}: {}", output.text);
        output.failed(3, "AVAILABILITY_HAS_MOUNTS");
    };

    engine.run(&format!("docker run --detach --pull never --name lone --volume {}:/app.db db:1", database.display()));
    assert_rejected("adopt lone --on ams-1 --yes");
    engine.run("docker rm --force lone");

    let file = engine.path("local.yaml");
    fs::write(&file, "services: { db: { image: 'db:1', volumes: ['./db/app.db:/app/app.db'] } }").unwrap();
    assert_rejected(&format!("add local --compose {} --on ams-1 --on fra-1 --yes", file.display()));

    add(&env, "shop", "HOST/db/app.db:/app/app.db", "").done();
    assert_rejected("set shop --on fra-1 --yes");
    inside(&env, "shop", "echo rows >/app/app.db-wal; sync");
    env.reboot(0);
    env.eventually("the container runs again", || env.engine(0).running() == ["shop-db-1"]);
    assert_eq!(inside(&env, "shop", "cat /app/app.db-wal"), "rows");

    let file = env.engine(0).path("shop.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("/db/app.db:/app/app.db", "/db:/app")).unwrap();
    cli(&env, &format!("set shop --compose {} --on fra-1 --yes", file.display())).done();
}

#[test]
fn single_file_database_gets_no_standby_from_an_older_command_or_while_its_owner_is_down() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(3)) else { return };
    env.load(&Image::web("db:1", "db"));
    env.start_fleet();
    let database = env.engine(1).path("app.db");
    fs::write(&database, WAL_DATABASE).unwrap();
    let file = env.hosts.path("shop.yaml");
    fs::write(&file, format!("services: {{ db: {{ image: 'db:1', volumes: ['{}:/app.db'] }} }}", database.display()))
        .unwrap();
    cli(&env, &format!("add shop --compose {} --on fra-1 --prove-after 0 --yes", file.display())).done();
    let line = "set shop --on par-1 --yes --detach";

    env.hosts.programs[0] = Release::PREVIOUS.program();
    assert!(cli(&env, line).failed(3, "AVAILABILITY_HAS_MOUNTS").contains("single SQLite file"));

    env.hosts.programs[0] = Release::This.program();
    env.hosts.signal(1, Signal::KILL);
    let output = cli(&env, line);
    assert!(output.exit != 0 && output.text.contains("could not check whether"), "{}", output.text);
}
