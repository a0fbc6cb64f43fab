//! Tests that pruning on a real engine never removes a workload's volumes, and that they can be removed once the
//! workload no longer needs them.

use std::fs;

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Engine, Product, Setup, compose_tool},
        image::Image,
    },
    releases::{Release, switch},
    streams::Terminal,
};
use rustix::process::Signal;
use serde_json::{Value, json};

const FRA: usize = 1;
const PAR: usize = 2;

/// The volume that the workload `blog` gets for its image.
const VOLUME: &str = "blog_.db";

fn image() -> Image {
    Image::web("db:1", "db").layer(&[("/db/seed", "image")]).set("Volumes", json!({ "/db": {} }))
}

#[track_caller]
fn workload(env: &EngineEnv, line: &str) -> Value {
    env.hosts.cli(0, &format!("workload {line}")).done()
}

fn has_label(engine: &Engine, label: &str) -> bool {
    engine.containers().iter().any(|container| container["Labels"][label].is_string())
}

/// Runs `blog` on the only host and stops it, so that no replica container references its volume.
fn add_and_stop(env: &mut EngineEnv) {
    env.load(&image());
    env.start_fleet();
    workload(env, "add blog --image db:1 --on ams-1 --mode available --prove-after 1");
    workload(env, "stop blog");
    let is_replica = |container: &Value| container["Labels"]["postroad.workload"] == "blog";
    env.eventually("the workload's container is removed", || !env.engine(0).containers().iter().any(is_replica));
}

/// Prunes everything that the engine can, and returns the remaining volumes. An unused volume verifies that pruning
/// works.
fn prune(engine: &Engine) -> String {
    let tool = if engine.product() == Product::Podman {
        let config = engine.path("containers.conf");
        format!("CONTAINERS_CONF={} podman --root {}", config.display(), engine.path("data").display())
    } else {
        "docker".to_owned()
    };
    engine.run(&format!("docker volume create unused; {tool} system prune --all --volumes --force"));
    // Docker 23 and later prune named volumes only with this command, which earlier versions reject.
    let _ = engine.try_run("docker volume prune --all --force");
    engine.run("docker volume ls --quiet | sort")
}

fn await_holder(env: &EngineEnv, host: usize) {
    let engine = env.engine(host);
    let state = if engine.product() == Product::Podman { "created" } else { "running" };
    let is_ready =
        |container: &Value| container["Labels"]["postroad.holder"].is_string() && container["State"] == state;
    env.eventually("the volumes have a holder", || engine.containers().iter().any(is_ready));
}

#[test]
fn volume_of_stopped_workload_survives_prune_even_while_node_is_down() {
    for product in [Product::Docker, Product::Podman] {
        let Some(mut env) = EngineEnv::with(&[Setup { product, ..Setup::default() }]) else { return };
        add_and_stop(&mut env);
        await_holder(&env, 0);
        assert_eq!(prune(env.engine(0)), VOLUME);

        env.engine(0).run("docker rm --force $(docker ps --all --quiet)");
        await_holder(&env, 0);
        env.hosts.signal(0, Signal::TERM);
        assert_eq!(prune(env.engine(0)), VOLUME, "the volume should survive while the node is down");
        env.engine(0).restart();
        assert_eq!(prune(env.engine(0)), VOLUME, "the volume should survive an engine restart");
        env.power_off(0);
        env.power_on(0);
        assert_eq!(prune(env.engine(0)), VOLUME, "the volume should survive a reboot");

        env.hosts.start(0);
        env.hosts.until(0, "workload remove blog --yes", |_| true);
        env.eventually("the holder is gone", || env.engine(0).containers().is_empty());
        env.engine(0).run(&format!("docker volume rm {VOLUME}"));
    }
}

#[test]
fn leaving_cluster_removes_all_containers() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    add_and_stop(&mut env);
    await_holder(&env, 0);
    env.hosts.signal(0, Signal::TERM);
    env.hosts.cli(0, "leave --forget").done();
    assert_eq!(env.engine(0).run("docker ps --all --quiet; docker volume ls --quiet"), VOLUME);
}

#[test]
fn fourth_release_volume_holders_are_replaced_seamlessly_and_return_on_downgrade() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    env.hosts.programs.fill(Release::Fourth.program());
    add_and_stop(&mut env);
    assert!(has_label(env.engine(0), "postroad.volumes-of"));

    switch(&mut env.hosts, 0, Release::This);
    env.eventually("the old holder is gone", || {
        let (status, response) = env.engine(0).api("DELETE", &format!("/volumes/{VOLUME}"), &Value::Null);
        assert_eq!(status, 409, "{response}");
        !has_label(env.engine(0), "postroad.volumes-of")
    });
    assert_eq!(prune(env.engine(0)), VOLUME);

    // That release would not make copies while a holder container is running.
    switch(&mut env.hosts, 0, Release::Fourth);
    env.eventually("the new holder is gone", || !has_label(env.engine(0), "postroad.holder"));
    env.eventually("the old holder is back", || has_label(env.engine(0), "postroad.volumes-of"));
}

#[test]
fn readers_do_not_block_copy_or_move_and_former_standby_keeps_copy_until_discard() {
    let Some(env) = EngineEnv::fleet() else { return };
    env.load(&image());
    workload(&env, "add blog --image db:1 --on fra-1 --on par-1 --prove-after 1 --copy-every 1 --max-pause 10");
    env.hosts.until(0, "workload data blog", |data| data["copy"].is_object());
    let mark = |host: usize| env.engine(host).path(&format!("data/volumes/{VOLUME}/_data/mark"));
    let is_marked = |host: usize, word: &str| fs::read_to_string(mark(host)).is_ok_and(|text| text == word);

    for host in [FRA, PAR] {
        env.engine(host).run(&format!("docker run --detach --pull never --name backup -v {VOLUME}:/db:ro db:1"));
    }
    fs::write(mark(FRA), "one").unwrap();
    env.eventually("the standby has the file", || is_marked(PAR, "one"));
    workload(&env, "move blog par-1");
    fs::write(mark(PAR), "two").unwrap();
    env.eventually("the former owner has the file", || is_marked(FRA, "two"));

    env.engine(FRA).run("docker rm --force backup");
    assert_eq!(prune(env.engine(FRA)), VOLUME, "the standby's volume should survive");
    workload(&env, "set blog --off fra-1");
    env.eventually("the host no longer lists the workload", || {
        let stored = fs::read(env.hosts.path("data-1/engine/volumes.json")).unwrap();
        serde_json::from_slice::<Value>(&stored).unwrap()["named"] == json!({})
    });
    assert_eq!(prune(env.engine(FRA)), VOLUME, "the former standby's volume should survive");
    assert!(is_marked(FRA, "two"));

    workload(&env, "data blog --discard fra-1 --yes");
    env.eventually("the volume is free", || env.engine(FRA).try_run(&format!("docker volume rm {VOLUME}")).is_ok());
}

#[test]
fn rollback_to_different_volume_warns_and_keeps_both_volumes() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.load(&Image::web("web:1", "one"));
    env.start_fleet();
    let file = env.hosts.path("compose.yaml");
    let write_project = |volume: &str| {
        let text =
            format!("services:\n  db:\n    image: web:1\n    volumes: ['{volume}:/db']\nvolumes:\n  {volume}:\n");
        fs::write(&file, text).unwrap();
    };
    write_project("pg15");
    workload(&env, &format!("add shop --compose {} --on ams-1 --mode available --prove-after 1", file.display()));
    env.hosts.until(0, "workload history shop", |history| !history["revisions"][0]["proven"].is_null());
    write_project("pg17");
    workload(&env, &format!("set shop --compose {} --yes", file.display()));

    let sentence = "revision 1 uses different data: the volume shop_pg15 instead of the volume shop_pg17";
    let mut terminal = Terminal::start(env.hosts.command(0, &["workload", "rollback", "shop"]));
    terminal.shows(sentence);
    terminal.types("no\n");
    terminal.ends_with(3);
    assert_eq!(workload(&env, "history shop")["current"], 2);

    env.hosts.cli(0, "workload rollback shop").failed(3, "NOT_CONFIRMED");
    let output = env.hosts.cli(0, "workload rollback shop --yes");
    assert!(output.text.contains(sentence) && !output.text.contains("sees whatever"), "{}", output.text);
    output.done();
    assert_eq!(prune(env.engine(0)), "shop_pg15\nshop_pg17");
}
