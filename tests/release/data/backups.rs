//! Tests backups that outlive their cluster, and backup storage that is full.

use std::fs;

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts, await_restore_point, texts},
    engines::{EngineEnv, image::Image},
};
use rustix::process::Signal;
use serde_json::json;

const FRA: usize = 1;
const PAR: usize = 2;

const APP: &str = "#!/bin/sh\necho started >>/srv/starts\nexec sleep 1000\n";

#[test]
fn new_cluster_restores_data_from_bucket_after_losing_all_servers() {
    let Some(mut fleet) = DataHosts::start() else { return };
    let Some(storage) = Storage::bucket(fleet.hosts()) else { return };
    let add = format!("workload add app --run {} --data-in {DATA} --on fra-1", fleet.program("app", APP));
    fs::write(fleet.create_data(FRA).join("ledger"), "all that there is").unwrap();
    let whole = texts(&fleet.data(FRA));
    fleet.hosts().cli(0, &format!("{add} --on par-1 --max-pause 10")).done();

    let env_file = storage.env_file.as_ref().unwrap();
    let credentials = fs::read_to_string(env_file).unwrap();
    fs::write(env_file, credentials.replace("SECRET_ACCESS_KEY=", "SECRET_ACCESS_KEY=not-")).unwrap();
    let refused = fleet.hosts().cli(0, &storage.set_line());
    assert_eq!(refused.json["error"]["details"]["cause"], "denied", "{}", refused.text);
    fs::write(env_file, credentials).unwrap();
    fleet.hosts().cli(0, &storage.set_line()).done();

    for host in [0, FRA, PAR] {
        fleet.kill(host);
        fs::remove_dir_all(fleet.hosts().path(&format!("data-{host}"))).unwrap();
        if host != 0 {
            fleet.wipe(host);
        }
        fleet.bed.power_on(host);
    }
    fs::remove_file(fleet.hosts().path("authority")).unwrap();
    fleet.bed.start_fleet();

    let hosts = fleet.hosts();
    hosts.cli(0, &storage.set_line()).done();
    fleet.create_data(FRA);
    hosts.cli(0, &add).done();
    await_restore_point(hosts, "app", "backup");
    hosts.cli(0, "workload restore app --at latest --yes").done();
    assert_eq!(texts(&fleet.data(FRA)), whole);
    hosts.cli(0, "backups run app").done();
}

#[test]
fn restore_recovers_volume_and_image_that_is_in_no_registry() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    let Some(storage) = Storage::directory(&env.hosts) else { return };
    env.load(&Image::web("db:1", "db").layer(&[("/db/seed", "image")]).set("Volumes", json!({ "/db": {} })));
    env.start_fleet();
    env.hosts.cli(0, "workload add blog --image db:1 --on ams-1 --prove-after 1").done();
    let row = env.engine(0).path("data/volumes/blog_.db/_data/row");
    fs::write(&row, "kept").unwrap();
    env.hosts.cli(0, &storage.set_line()).done();

    env.hosts.cli(0, "workload stop blog").done();
    env.hosts.signal(0, Signal::TERM);
    let engine = env.engine(0);
    engine.run("docker rm --force $(docker ps --all --quiet); docker system prune --all --force");
    assert_eq!(engine.run("docker volume rm blog_.db >/dev/null; docker images --quiet"), "");
    env.hosts.start(0);

    await_restore_point(&env.hosts, "blog", "backup");
    env.hosts.cli(0, "workload restore blog --at latest --yes").done();
    env.hosts.cli(0, "workload start blog").done();
    assert_eq!(fs::read_to_string(row).unwrap(), "kept");
}

#[test]
fn stateless_site_restores_its_image_on_every_host() {
    let Some(mut env) = EngineEnv::fleet() else { return };
    let Some(storage) = Storage::bucket(&env.hosts) else { return };
    env.engine(FRA).load(&Image::web("site:1", "only here"));
    let add = "workload add site --image site:1 --port 80 --replicas 2 --on fra-1 --on par-1 --prove-after 1";
    env.hosts.cli(0, add).done();
    let backup = env.hosts.cli(0, &storage.set_line()).done()["workloads"]["site"].take();
    assert!(backup["last"]["bytes"].as_u64().unwrap() > 1_000_000, "{backup}");
    let running = || [FRA, PAR].map(|host| env.engine(host).running());
    let before = running();
    env.hosts.cli(0, "workload restore site --at latest").done();
    assert_eq!(running(), before);
    env.hosts.cli(0, "workload restore site --at latest --to /srv/restored").failed(3, "DATA_NO_COPY");

    for host in [FRA, PAR] {
        env.power_off(host);
        env.power_on(host);
        let engine = env.engine(host);
        engine.run("docker rm --force $(docker ps --all --quiet); docker system prune --all --force");
        assert_eq!(engine.run("docker images --quiet"), "");
    }
    for host in [FRA, PAR] {
        env.hosts.start(host);
    }
    await_restore_point(&env.hosts, "site", "backup");
    let failed = env.hosts.cli(0, "backups run site");
    assert!(failed.exit == 1 && failed.text.contains("does not include the image site:1"), "{}", failed.text);

    let restored = env.hosts.cli(0, "workload restore site --at latest").done();
    let first = backup["last"]["snapshot"].as_str().unwrap();
    assert!(restored["moment"]["snapshot"].as_str().unwrap().starts_with(first), "{restored}");
    env.hosts.until(0, "workload show site", |site| site["status"]["state"] == "running");
    assert_eq!([FRA, PAR].map(|host| env.engine(host).running().len()), [1, 1]);
    env.hosts.cli(0, "backups run site").done();
}

#[test]
fn full_repository_reports_cause_and_keeps_last_backup() {
    let Some(fleet) = DataHosts::start_with(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let engine = fleet.bed.engine(0);
    engine.run(&format!("mount -t tmpfs -o size=8m small {}", storage.location));
    let run = fleet.program("app", APP);
    fs::write(fleet.create_data(0).join("ledger"), "small").unwrap();
    hosts.cli(0, &format!("workload add app --run {run} --data-in {DATA} --on ams-1")).done();
    let first = hosts.cli(0, &storage.set_line()).done()["workloads"]["app"]["last"]["snapshot"].take();

    engine.run("head -c 20000000 /dev/urandom >/srv/data/large");
    let failed = hosts.cli(0, "backups run app");
    let backup = &failed.json["data"]["workloads"]["app"];
    assert!(failed.exit == 1 && backup["failure"]["cause"] == "full", "{}", failed.text);
    assert_eq!(backup["last"]["snapshot"], first);
    assert_eq!(engine.run("cat /srv/starts"), "started");

    hosts.cli(0, "workload restore app --at latest --to /srv/restored").done();
    assert_eq!(engine.run("cat /srv/restored/srv/data/*"), "small");
    engine.run(&format!("mount -o remount,size=64m {}", storage.location));
    hosts.cli(0, "backups run app").done();
}
