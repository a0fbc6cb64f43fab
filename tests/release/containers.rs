//! Tests updates, health checks and failover on real engines. The regular CI tests already cover adopting each kind,
//! its failover in its default mode, and a rollback.

mod defaults;

use std::thread;

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, Kind, PRIMARY, SITES, side_by_side},
    engines::{EngineEnv, engine::compose_tool, image::Image},
};
use serde_json::{Value, json};

/// A CGI script that creates `/tmp/asked`, and responds once `/tmp/go` exists.
const SLOW: &str = "#!/bin/sh
touch /tmp/asked
while [ ! -e /tmp/go ]; do sleep 0.1; done
printf 'Content-Type: text/plain\\r\\n\\r\\nfinished'
";

fn fleet() -> Option<EngineEnv> {
    let env = compose_tool().and_then(|_| EngineEnv::fleet())?;
    // The script exits only on its custom stop signal.
    let script = "trap 'echo stopped by its own signal; exit 0' USR1; echo $POSTROAD_EPOCH >/www/epoch; \
                  httpd -f -p 80 -h /www & wait $!";
    let one = Image::web("web:1", "one").layer(&[("/www/cgi-bin/slow", SLOW)]);
    let one = one.script(script).set("StopSignal", json!("SIGUSR1"));
    let check = json!({ "Test": ["CMD-SHELL", "test ! -e /tmp/sick"], "Interval": 1_000_000_000, "Retries": 1 });
    env.load(&one.renamed("web:2").layer(&[("/www/index.html", "two")]));
    env.load(&one.renamed("web:checked").layer(&[("/www/index.html", "checked")]).set("Healthcheck", check));
    env.load(&one);
    Some(env)
}

fn add(env: &EngineEnv, site: ContainerSite, image: &str, flags: &str) {
    let line = format!("{} {} --failover normal {flags}", site.source(env, image), site.placement());
    site.cli(env, "add", &line).done();
    site.cli(env, "wait", "--timeout 120").done();
    site.settled(env);
}

/// The ids of a site's running containers on a host.
fn running(env: &EngineEnv, site: ContainerSite, host: usize) -> Vec<String> {
    let containers = site.containers(env.engine(host));
    containers
        .iter()
        .filter(|container| container["State"] == "running")
        .map(|container| container["Id"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn updates_and_health_checks_keep_containers_serving() {
    let Some(env) = fleet() else { return };
    let cases: [fn(&EngineEnv); 5] = [
        a_deployment_drains_its_old_slot_and_loses_no_request,
        an_original_is_replaced_without_downtime_and_its_removal_is_reported,
        a_project_is_updated_without_downtime,
        a_version_that_turns_unhealthy_is_rolled_back_and_a_proven_one_restarted,
        a_file_is_applied_once_and_again,
    ];
    side_by_side(&cases, |case| case(&env));
}

fn a_deployment_drains_its_old_slot_and_loses_no_request(env: &EngineEnv) {
    let site = SITES[1];
    add(env, site, "web:1", "--drain 10");
    let host = site.settled(env);
    site.serves(env, "one");
    let old = running(env, site, host).remove(0);
    let (requests, lost) = site.under_load(env, || {
        thread::scope(|scope| {
            let slow = scope.spawn(|| site.get(env, "/cgi-bin/slow"));
            env.engine(host).run(&format!("docker exec {old} sh -c 'until [ -e /tmp/asked ]; do sleep 0.1; done'"));
            site.cli(env, "set", "--image web:2 --detach").done();
            site.serves(env, "two");
            env.engine(host).run(&format!("docker exec {old} touch /tmp/go"));
            assert_eq!(slow.join().unwrap().as_deref(), Ok("finished"));
        });
        site.cli(env, "wait", "--timeout 120").done();
        env.eventually("the old slot has stopped", || !running(env, site, host).contains(&old));
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    assert_eq!(site.settled(env), host);
    let has_own_signal = || site.cli(env, "logs", "").text.contains("stopped by its own signal");
    env.eventually("the log shows the stop signal", has_own_signal);
}

fn an_original_is_replaced_without_downtime_and_its_removal_is_reported(env: &EngineEnv) {
    let site = ContainerSite { name: "wiki", kind: Kind::Deployment, port: 8006 };
    site.run_original(env);
    site.cli(env, "adopt", &format!("{} --drain 3 --yes", site.placement())).done();
    site.serves(env, "one");
    let (requests, lost) = site.under_load(env, || {
        site.cli(env, "set", "--image web:2 --timeout 120").done();
        env.eventually("the original has stopped, and is kept", || site.original(env)["State"]["Running"] == false);
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    env.engine(PRIMARY).run("docker rm wiki");
    site.until(env, "reports its original as lost", |status| status["original"]["found"] == "lost");
    let found = site.cli(env, "check", "").json["data"]["found"].to_string();
    assert!(!found.contains("AVAILABILITY_ORIGINAL"), "{found}");
    site.cli(env, "move", "par-1").done();
    site.until(env, "has left fra-1", |status| status["copies"][0]["node"] == "par-1" && status["copies"][1].is_null());
    let disabled = site.cli(env, "disable", "--on fra-1 --yes");
    assert!(disabled.text.contains("was not given back, because it no longer exists"), "{}", disabled.text);
    let replicas = disabled.done()["status"]["copies"].clone();
    assert!(replicas[0]["node"] == "fra-1" && replicas[1].is_null(), "{replicas}");
    site.serves(env, "two");
}

fn a_project_is_updated_without_downtime(env: &EngineEnv) {
    let site = SITES[2];
    add(env, site, "web:1", "--mode available --drain 3");
    site.serves(env, "one");
    let everywhere = || [PRIMARY, BACKUP].map(|host| running(env, site, host));
    let before = everywhere();
    // The pull fails because the host's own loopback refuses the connection.
    site.cli(env, "set", &site.source(env, "127.0.0.1:9/absent:1")).failed(1, "IMAGE_NOT_PINNED");
    site.cli(env, "set", &site.source(env, "Web:1")).failed(1, "IMAGE_NOT_PINNED");
    let same = site.cli(env, "set", &site.source(env, "web:1")).done();
    assert_eq!((&same["status"]["revision"], everywhere()), (&json!(1), before));
    let (requests, lost) = site.under_load(env, || {
        site.cli(env, "set", &format!("{} --timeout 120", site.source(env, "web:2"))).done();
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    site.serves(env, "two");
}

fn a_version_that_turns_unhealthy_is_rolled_back_and_a_proven_one_restarted(env: &EngineEnv) {
    let site = SITES[0];
    add(env, site, "web:checked", "--health-interval 1");
    let make_unhealthy = || {
        site.serves(env, "checked");
        site.until(env, "runs", |status| status["state"] == "running");
        site.cli(env, "exec", "-- touch /tmp/sick").done();
    };
    site.serves(env, "checked");
    let first = site.epoch(env);
    make_unhealthy();
    env.eventually("the unhealthy replica is replaced", || site.epoch(env) > first);

    site.cli(env, "set", "--env VERSION=2 --prove-after 600 --detach").done();
    site.until(env, "tries revision 2", |status| status["state"] == "running" && status["copies"][0]["revision"] == 2);
    make_unhealthy();
    let ended = site.cli(env, "wait", "--timeout 120");
    let rollout = &ended.json["data"]["rollout"];
    assert_eq!((ended.exit, &rollout["state"]), (1, &json!("rolled-back")), "{}", ended.text);
    assert!(rollout["error"]["reason"].as_str().unwrap().contains("health"), "{rollout}");
    site.serves(env, "checked");
}

fn a_file_is_applied_once_and_again(env: &EngineEnv) {
    let site = ContainerSite { name: "blog", kind: Kind::Compose, port: 8004 };
    let path = env.hosts.path("blog.toml");
    let text = "[workload]\nname = 'blog'\non = 'par-1'\nmode = 'available'\ncompose = 'blog/compose.yaml'\n\
                prove_after_seconds = 1\ndrain_seconds = 0\npublish = 'web:8004-8005=public'\n";
    std::fs::write(&path, text).unwrap();
    let apply = |flags: &str| env.hosts.cli(FRONT, &format!("workload apply {} {flags}", path.display()));
    site.source(env, "web:1");
    apply("--yes").done();
    // Without a change there is nothing to confirm.
    apply("").done();
    ContainerSite { port: 8005, ..site }.source(env, "web:2");
    let refused = apply("");
    assert!(refused.text.contains("+ pinned web: web:2"), "{}", refused.text);
    refused.failed(3, "NOT_CONFIRMED");
    site.cli(env, "exec", "-- true").failed(2, "USAGE");
    assert_eq!(site.cli(env, "exec", "--service web --timeout 1 -- sleep 600").exit, 5);
}

#[test]
fn each_kind_fails_over_to_pruned_standby_in_alternate_mode() {
    let Some(mut env) = fleet() else { return };
    side_by_side(&SITES, |site| {
        add(&env, *site, "web:1", if site.kind == Kind::Deployment { "--mode strict" } else { "--mode available" });
        if site.settled(&env) != PRIMARY {
            site.cli(&env, "move", "fra-1").done();
        }
    });
    let notes = SITES[1].cli(&env, "check", "").json["data"]["notes"].to_string();
    assert!(notes.contains("AVAILABILITY_UPDATE_GAP"), "{notes}");
    let images = |env: &EngineEnv| env.engine(BACKUP).api("GET", "/images/json", &Value::Null).1.to_string();
    env.eventually("the standby runs nothing", || env.engine(BACKUP).running().is_empty());
    let pruned = env.engine(BACKUP).run("docker system prune --all --force");
    assert!(pruned.contains("postroad.invalid/"), "{pruned}");
    env.eventually("the standby has the image again", || images(&env).contains("postroad.invalid/"));
    let before = side_by_side(&SITES, |site| {
        assert_eq!(site.settled(&env), PRIMARY);
        site.epoch(&env).unwrap()
    });
    env.engine(PRIMARY).hang();
    env.eventually("the status shows the engine", || env.hosts.cli(FRONT, "status").text.contains("WORKLOAD_ENGINE"));
    env.power_off(PRIMARY);
    for (site, before) in SITES.into_iter().zip(before) {
        site.until(&env, "runs on the backup", |status| {
            status["state"] == "running" && status["copies"][0]["node"] == "par-1"
        });
        env.eventually("the backup responds", || site.epoch(&env).is_some_and(|epoch| epoch != before));
    }
}
