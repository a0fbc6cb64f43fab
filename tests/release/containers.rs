//! Tests updates, health checks and failover on real engines. The regular CI tests already cover adopting each kind,
//! its failover in its default mode, and a rollback.

use std::thread;

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, Kind, PRIMARY, SITES, side_by_side},
    engines::{EngineBed, engine::compose_tool, image::Image},
};
use serde_json::{Value, json};

/// A CGI script that creates `/tmp/asked`, and responds once `/tmp/go` exists.
const SLOW: &str = "#!/bin/sh
touch /tmp/asked
while [ ! -e /tmp/go ]; do sleep 0.1; done
printf 'Content-Type: text/plain\\r\\n\\r\\nfinished'
";

fn fleet() -> Option<EngineBed> {
    let bed = compose_tool().and_then(|_| EngineBed::fleet())?;
    // The script exits only on its custom stop signal.
    let script = "trap 'echo stopped by its own signal; exit 0' USR1; echo $POSTROAD_EPOCH >/www/epoch; \
                  httpd -f -p 80 -h /www & wait $!";
    let one = Image::web("web:1", "one").layer(&[("/www/cgi-bin/slow", SLOW)]);
    let one = one.script(script).set("StopSignal", json!("SIGUSR1"));
    let check = json!({ "Test": ["CMD-SHELL", "test ! -e /tmp/sick"], "Interval": 1_000_000_000, "Retries": 1 });
    bed.load(&one.renamed("web:2").layer(&[("/www/index.html", "two")]));
    bed.load(&one.renamed("web:checked").layer(&[("/www/index.html", "checked")]).set("Healthcheck", check));
    bed.load(&one);
    Some(bed)
}

fn add(bed: &EngineBed, site: ContainerSite, image: &str, flags: &str) {
    let line = format!("{} {} --failover normal {flags}", site.source(bed, image), site.placement());
    site.say(bed, "add", &line).done();
    site.say(bed, "wait", "--timeout 120").done();
    site.settled(bed);
}

/// The ids of a site's running containers on a host.
fn running(bed: &EngineBed, site: ContainerSite, host: usize) -> Vec<String> {
    let containers = site.containers(bed.engine(host));
    containers
        .iter()
        .filter(|container| container["State"] == "running")
        .map(|container| container["Id"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn updates_and_health_checks_keep_containers_serving() {
    let Some(bed) = fleet() else { return };
    let cases: [fn(&EngineBed); 5] = [
        a_deployment_drains_its_old_slot_and_loses_no_request,
        an_original_is_replaced_without_a_gap_and_missed_when_it_is_removed,
        a_project_is_updated_without_a_gap,
        a_version_that_turns_unhealthy_is_rolled_back_and_a_proven_one_restarted,
        a_file_is_applied_once_and_again,
    ];
    side_by_side(&cases, |case| case(&bed));
}

fn a_deployment_drains_its_old_slot_and_loses_no_request(bed: &EngineBed) {
    let site = SITES[1];
    add(bed, site, "web:1", "--drain 10");
    let host = site.settled(bed);
    site.serves(bed, "one");
    let old = running(bed, site, host).remove(0);
    let (requests, lost) = site.under_load(bed, || {
        thread::scope(|scope| {
            let slow = scope.spawn(|| site.get(bed, "/cgi-bin/slow"));
            bed.engine(host).run(&format!("docker exec {old} sh -c 'until [ -e /tmp/asked ]; do sleep 0.1; done'"));
            site.say(bed, "set", "--image web:2 --detach").done();
            site.serves(bed, "two");
            bed.engine(host).run(&format!("docker exec {old} touch /tmp/go"));
            assert_eq!(slow.join().unwrap().as_deref(), Ok("finished"));
        });
        site.say(bed, "wait", "--timeout 120").done();
        bed.eventually("the old slot has stopped", || !running(bed, site, host).contains(&old));
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    assert_eq!(site.settled(bed), host);
    let has_own_signal = || site.say(bed, "logs", "").text.contains("stopped by its own signal");
    bed.eventually("the log has the stop signal", has_own_signal);
}

fn an_original_is_replaced_without_a_gap_and_missed_when_it_is_removed(bed: &EngineBed) {
    let site = ContainerSite { name: "wiki", kind: Kind::Deployment, port: 8006 };
    site.run_original(bed);
    site.say(bed, "adopt", &format!("{} --drain 3 --yes", site.placement())).done();
    site.serves(bed, "one");
    let (requests, lost) = site.under_load(bed, || {
        site.say(bed, "set", "--image web:2 --timeout 120").done();
        bed.eventually("the original has stopped, and is kept", || site.original(bed)["State"]["Running"] == false);
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    bed.engine(PRIMARY).run("docker rm wiki");
    site.until(bed, "misses its original", |status| status["original"]["found"] == "lost");
    let found = site.say(bed, "check", "").json["data"]["found"].to_string();
    assert!(!found.contains("AVAILABILITY_ORIGINAL"), "{found}");
    site.say(bed, "move", "par-1").done();
    site.until(bed, "has left fra-1", |status| status["copies"][0]["node"] == "par-1" && status["copies"][1].is_null());
    let disabled = site.say(bed, "disable", "--on fra-1 --yes");
    assert!(disabled.text.contains("was not given back, because it no longer exists"), "{}", disabled.text);
    let replicas = disabled.done()["status"]["copies"].clone();
    assert!(replicas[0]["node"] == "fra-1" && replicas[1].is_null(), "{replicas}");
    site.serves(bed, "two");
}

fn a_project_is_updated_without_a_gap(bed: &EngineBed) {
    let site = SITES[2];
    add(bed, site, "web:1", "--mode available --drain 3");
    site.serves(bed, "one");
    let everywhere = || [PRIMARY, BACKUP].map(|host| running(bed, site, host));
    let before = everywhere();
    // The pull fails because the host's own loopback refuses the connection.
    site.say(bed, "set", &site.source(bed, "127.0.0.1:9/absent:1")).failed(1, "IMAGE_NOT_PINNED");
    site.say(bed, "set", &site.source(bed, "Web:1")).failed(1, "IMAGE_NOT_PINNED");
    let same = site.say(bed, "set", &site.source(bed, "web:1")).done();
    assert_eq!((&same["status"]["revision"], everywhere()), (&json!(1), before));
    let (requests, lost) = site.under_load(bed, || {
        site.say(bed, "set", &format!("{} --timeout 120", site.source(bed, "web:2"))).done();
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}");
    site.serves(bed, "two");
}

fn a_version_that_turns_unhealthy_is_rolled_back_and_a_proven_one_restarted(bed: &EngineBed) {
    let site = SITES[0];
    add(bed, site, "web:checked", "--health-interval 1");
    let fall_ill = || {
        site.serves(bed, "checked");
        site.until(bed, "runs", |status| status["state"] == "running");
        site.say(bed, "exec", "-- touch /tmp/sick").done();
    };
    site.serves(bed, "checked");
    let first = site.epoch(bed);
    fall_ill();
    bed.eventually("the unhealthy replica is replaced", || site.epoch(bed) > first);

    site.say(bed, "set", "--env VERSION=2 --prove-after 600 --detach").done();
    site.until(bed, "tries revision 2", |status| status["state"] == "running" && status["copies"][0]["revision"] == 2);
    fall_ill();
    let ended = site.say(bed, "wait", "--timeout 120");
    let rollout = &ended.json["data"]["rollout"];
    assert_eq!((ended.exit, &rollout["state"]), (1, &json!("rolled-back")), "{}", ended.text);
    assert!(rollout["error"]["reason"].as_str().unwrap().contains("health"), "{rollout}");
    site.serves(bed, "checked");
}

fn a_file_is_applied_once_and_again(bed: &EngineBed) {
    let site = ContainerSite { name: "blog", kind: Kind::Compose, port: 8004 };
    let path = bed.hosts.path("blog.toml");
    let text = "[workload]\nname = 'blog'\non = 'par-1'\nmode = 'available'\ncompose = 'blog/compose.yaml'\n\
                prove_after_seconds = 1\ndrain_seconds = 0\n";
    std::fs::write(&path, text).unwrap();
    let apply = |flags: &str| bed.hosts.say(FRONT, &format!("workload apply {} {flags}", path.display()));
    site.source(bed, "web:1");
    apply("--yes").done();
    // Without a change there is nothing to confirm.
    apply("").done();
    ContainerSite { port: 8005, ..site }.source(bed, "web:2");
    let refused = apply("");
    assert!(refused.text.contains("+ pinned web: web:2"), "{}", refused.text);
    refused.failed(3, "NOT_CONFIRMED");
    site.say(bed, "exec", "-- true").failed(2, "USAGE");
    assert_eq!(site.say(bed, "exec", "--service web --timeout 1 -- sleep 600").exit, 5);
}

#[test]
fn each_kind_fails_over_to_pruned_standby_in_alternate_mode() {
    let Some(mut bed) = fleet() else { return };
    side_by_side(&SITES, |site| {
        add(&bed, *site, "web:1", if site.kind == Kind::Deployment { "--mode strict" } else { "--mode available" });
        if site.settled(&bed) != PRIMARY {
            site.say(&bed, "move", "fra-1").done();
        }
    });
    let notes = SITES[1].say(&bed, "check", "").json["data"]["notes"].to_string();
    assert!(notes.contains("AVAILABILITY_UPDATE_GAP"), "{notes}");
    let images = |bed: &EngineBed| bed.engine(BACKUP).api("GET", "/images/json", &Value::Null).1.to_string();
    bed.eventually("the standby runs nothing", || bed.engine(BACKUP).running().is_empty());
    let pruned = bed.engine(BACKUP).run("docker system prune --all --force");
    assert!(pruned.contains("postroad.invalid/"), "{pruned}");
    bed.eventually("the standby has the image again", || images(&bed).contains("postroad.invalid/"));
    let before = side_by_side(&SITES, |site| {
        assert_eq!(site.settled(&bed), PRIMARY);
        site.epoch(&bed).unwrap()
    });
    bed.engine(PRIMARY).hang();
    bed.eventually("the status has the engine", || bed.hosts.say(FRONT, "status").text.contains("WORKLOAD_ENGINE"));
    bed.power_off(PRIMARY);
    for (site, before) in SITES.into_iter().zip(before) {
        site.until(&bed, "runs on the backup", |status| {
            status["state"] == "running" && status["copies"][0]["node"] == "par-1"
        });
        bed.eventually("the backup answers", || site.epoch(&bed).is_some_and(|epoch| epoch != before));
    }
}
