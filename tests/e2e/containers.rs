//! Tests the lifecycle of a container, a deployment and a Compose project on real engines: adoption, failure of their
//! host, a bad update, and being given back. The three kinds share one test environment and go through each step in
//! parallel.

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, Kind, PRIMARY, SITES, side_by_side},
    engines::{EngineBed, engine::compose_tool, image::Image},
};
use serde_json::json;

// AV-10, AV-17
// AV-11, AV-12, AV-16, AV-63, AV-65, with `the_original_stays_until_another_node_serves`,
// `replicas_keep_running_and_the_rollout_waits_during_a_slow_pull`,
// `a_deployment_is_replaced_on_its_host_and_a_container_on_another`,
// `av17_containers_reach_links_by_name_on_every_host_and_keep_their_network`,
// `workload_with_failover_disabled_stays_on_its_node`
// and `nothing_else_runs_while_the_original_is_given_back`.
#[test]
fn av10_each_kind_supports_adoption_failover_rollback_and_disable() {
    let Some(mut bed) = compose_tool().and_then(|_| EngineBed::fleet()) else { return };
    // No other host has the images, and there is no registry.
    bed.engine(PRIMARY).load(&Image::web("web:1", "one"));
    bed.engine(PRIMARY).load(&Image::busybox("web:bad").script("echo the configuration is broken; exit 3"));
    side_by_side(&SITES, |site| is_adopted_as_it_runs(&bed, *site));
    runs_commands_that_are_audited(&bed, SITES[2]);

    bed.power_off(PRIMARY);
    side_by_side(&SITES, |site| {
        site.until(&bed, "runs on the backup", |status| {
            status["state"] == "running" && status["copies"][0]["node"] == "par-1"
        });
        site.serves(&bed, "one");
        assert!(site.epoch(&bed).is_some(), "{site:?} has no fencing token");
        // A give-back that could not complete is not started.
        site.until(&bed, "misses the original's node", |status| status["original"]["obstacle"] == "it is unreachable");
        site.say(&bed, "disable", "--on fra-1 --yes").failed(3, "AVAILABILITY_NODE_UNFIT");
        assert_eq!(site.say(&bed, "show", "").done()["status"]["original"]["state"], "adopted");
    });
    bed.power_on(PRIMARY);
    assert_eq!(bed.engine(PRIMARY).running(), [""; 0], "an original has started beside its successor");
    bed.hosts.start(PRIMARY);

    side_by_side(&SITES, |site| {
        survives_a_bad_update(&bed, *site);
        is_given_back(&bed, *site);
    });
    asks_which_of_two_namesakes_is_meant(&bed);
}

fn is_adopted_as_it_runs(bed: &EngineBed, site: ContainerSite) {
    site.run_original(bed);
    let before = site.original(bed);
    site.say(bed, "check", "").done();
    site.say(bed, "adopt", &site.placement()).failed(3, "NOT_CONFIRMED");
    site.say(bed, "adopt", &format!("{} --memory 64M --yes", site.placement())).failed(2, "USAGE");
    if site.kind == Kind::Compose {
        let mistyped = site.say(bed, "adopt", "--on any --service wbe --yes");
        assert!(mistyped.text.contains("--service web") && mistyped.text.contains("cache, web"), "{}", mistyped.text);
    }
    assert_eq!(site.original(bed)["HostConfig"], before["HostConfig"], "a refused adoption has changed it");

    // The longer lease survives stalls on a busy machine, and the deployment's failover takes just as long.
    let adopted = site.say(bed, "adopt", &format!("{} --failover normal --yes", site.placement())).done();
    assert_eq!(adopted["status"]["original"]["state"], "adopted", "{adopted}");
    assert_eq!(adopted["spec"]["policy"]["available_mode"], site.kind == Kind::Deployment);
    site.serves(bed, "one");
    assert_eq!(site.settled(bed), PRIMARY);
    let after = site.original(bed);
    assert_eq!((&after["Id"], &after["State"]["Pid"]), (&before["Id"], &before["State"]["Pid"]));
    assert_eq!(after["HostConfig"]["RestartPolicy"]["Name"], "no");
    let runs_on_backup = site.containers(bed.engine(BACKUP)).iter().any(|container| container["State"] == "running");
    assert!(!runs_on_backup, "{site:?} runs twice");
}

fn runs_commands_that_are_audited(bed: &EngineBed, site: ContainerSite) {
    let listed = site.say(bed, "exec", "--service cache -- ls /www").done();
    assert_eq!((&listed["node"], &listed["stdout"]), (&json!("fra-1"), &json!("epoch\nindex.html\n")));
    let failed = site.say(bed, "exec", "-- cat /absent");
    assert_eq!((failed.exit, &failed.json["data"]["exit_code"]), (1, &json!(1)), "{}", failed.text);
    assert!(failed.json["data"]["stderr"].as_str().unwrap().contains("/absent"), "{}", failed.text);
    site.say(bed, "exec", "--on par-1 -- true").failed(3, "REPLICA_ABSENT");
    site.say(bed, "exec", "--service db -- true").failed(2, "USAGE");
    let audit = bed.hosts.say(FRONT, "audit").done().to_string();
    assert!(audit.contains("`ls /www` is run in workload shop on fra-1") && !audit.contains("`true`"), "{audit}");
}

fn survives_a_bad_update(bed: &EngineBed, site: ContainerSite) {
    site.settled(bed);
    let update = site.say(bed, "set", &format!("{} --timeout 120", site.source(bed, "web:bad")));
    let data = &update.json["data"];
    let found = (update.exit, &data["outcome"], &data["rollout"]["state"], &data["status"]["revision"]);
    assert_eq!(found, (1, &json!("failed"), &json!("rolled-back"), &json!(1)), "{site:?}: {}", update.text);
    assert!(
        data["output"].as_str().is_some_and(|output| output.contains("the configuration is broken")),
        "{}",
        update.text
    );
    site.serves(bed, "one");
    let history = site.say(bed, "history", "").done();
    assert!(history["revisions"][1]["spec"]["containers"].to_string().contains("web:bad"), "{history}");
}

fn is_given_back(bed: &EngineBed, site: ContainerSite) {
    site.until(bed, "can be given back", |status| status["original"]["obstacle"].is_null());
    site.say(bed, "disable", "--on fra-1").failed(3, "NOT_CONFIRMED");
    assert_eq!(site.say(bed, "disable", "--on fra-1 --yes").done()["outcome"], "done");
    site.say(bed, "show", "").failed(3, "WORKLOAD_UNKNOWN");
    let original = site.original(bed);
    let found = (&original["State"]["Running"], &original["HostConfig"]["RestartPolicy"]["Name"]);
    assert_eq!(found, (&json!(true), &json!("always")), "{site:?}");
    bed.eventually("Postroad's own containers are removed", || {
        [PRIMARY, BACKUP].into_iter().all(|host| site.containers(bed.engine(host)).is_empty())
    });
}

fn asks_which_of_two_namesakes_is_meant(bed: &EngineBed) {
    let say = |line: &str| bed.hosts.say(FRONT, &format!("workload {line}"));
    say("adopt twin --on any --yes").failed(3, "ORIGINAL_UNKNOWN");
    for (host, page) in [(PRIMARY, "one"), (BACKUP, "another")] {
        bed.engine(host).load(&Image::web("twin:1", page));
        bed.engine(host).run("docker run --detach --pull never --name twin twin:1");
    }
    say("adopt twin --on any --yes").failed(3, "ORIGINAL_AMBIGUOUS");
    say("check twin --host par-1").done();
    say("add other --image twin:1 --on any --detach").failed(3, "IMAGE_AMBIGUOUS");
    say("add other --image twin:1 --on any --detach --host par-1").done();
}
