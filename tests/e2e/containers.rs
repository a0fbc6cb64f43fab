//! Tests the lifecycle of a container, a deployment and a Compose project on real engines: adoption, failure of their
//! host, a bad update, and being given back. The three kinds share one test environment and go through each step in
//! parallel.

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, Kind, PRIMARY, SITES, side_by_side},
    engines::{EngineEnv, engine::compose_tool, image::Image},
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
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::fleet()) else { return };
    // No other host has the images, and there is no registry.
    env.engine(PRIMARY).load(&Image::web("web:1", "one"));
    env.engine(PRIMARY).load(&Image::busybox("web:bad").script("echo the configuration is broken; exit 3"));
    side_by_side(&SITES, |site| is_adopted_as_it_runs(&env, *site));
    runs_commands_that_are_audited(&env, SITES[2]);

    env.power_off(PRIMARY);
    side_by_side(&SITES, |site| {
        site.until(&env, "runs on the backup", |status| {
            status["state"] == "running" && status["copies"][0]["node"] == "par-1"
        });
        site.serves(&env, "one");
        assert!(site.epoch(&env).is_some(), "{site:?} has no fencing token");
        // A give-back that could not complete is not started.
        site.until(&env, "reports the original's node as unreachable", |status| {
            status["original"]["obstacle"] == "it is unreachable"
        });
        site.cli(&env, "disable", "--on fra-1 --yes").failed(3, "AVAILABILITY_NODE_UNFIT");
        assert_eq!(site.cli(&env, "show", "").done()["status"]["original"]["state"], "adopted");
    });
    env.power_on(PRIMARY);
    assert_eq!(env.engine(PRIMARY).running(), [""; 0], "an original started alongside its successor");
    env.hosts.start(PRIMARY);

    side_by_side(&SITES, |site| {
        survives_a_bad_update(&env, *site);
        is_given_back(&env, *site);
    });
    an_ambiguous_name_must_be_qualified(&env);
}

fn is_adopted_as_it_runs(env: &EngineEnv, site: ContainerSite) {
    site.run_original(env);
    let before = site.original(env);
    site.cli(env, "check", "").done();
    site.cli(env, "adopt", &site.placement()).failed(3, "NOT_CONFIRMED");
    site.cli(env, "adopt", &format!("{} --memory 64M --yes", site.placement())).failed(2, "USAGE");
    if site.kind == Kind::Compose {
        let mistyped = site.cli(env, "adopt", "--on any --service wbe --yes");
        assert!(mistyped.text.contains("--service web") && mistyped.text.contains("cache, web"), "{}", mistyped.text);
    }
    assert_eq!(site.original(env)["HostConfig"], before["HostConfig"], "a rejected adoption changed the container");

    // The longer lease survives stalls on a busy machine, and the deployment's failover takes just as long.
    let adopted = site.cli(env, "adopt", &format!("{} --failover normal --yes", site.placement())).done();
    assert_eq!(adopted["status"]["original"]["state"], "adopted", "{adopted}");
    assert_eq!(adopted["spec"]["policy"]["available_mode"], site.kind == Kind::Deployment);
    site.serves(env, "one");
    assert_eq!(site.settled(env), PRIMARY);
    let after = site.original(env);
    assert_eq!((&after["Id"], &after["State"]["Pid"]), (&before["Id"], &before["State"]["Pid"]));
    assert_eq!(after["HostConfig"]["RestartPolicy"]["Name"], "no");
    let runs_on_backup = site.containers(env.engine(BACKUP)).iter().any(|container| container["State"] == "running");
    assert!(!runs_on_backup, "{site:?} is running twice");
}

fn runs_commands_that_are_audited(env: &EngineEnv, site: ContainerSite) {
    let listed = site.cli(env, "exec", "--service cache -- ls /www").done();
    assert_eq!((&listed["node"], &listed["stdout"]), (&json!("fra-1"), &json!("epoch\nindex.html\n")));
    let failed = site.cli(env, "exec", "-- cat /absent");
    assert_eq!((failed.exit, &failed.json["data"]["exit_code"]), (1, &json!(1)), "{}", failed.text);
    assert!(failed.json["data"]["stderr"].as_str().unwrap().contains("/absent"), "{}", failed.text);
    site.cli(env, "exec", "--on par-1 -- true").failed(3, "REPLICA_ABSENT");
    site.cli(env, "exec", "--service db -- true").failed(2, "USAGE");
    let audit = env.hosts.cli(FRONT, "audit").done().to_string();
    assert!(audit.contains("`ls /www` is run in workload shop on fra-1") && !audit.contains("`true`"), "{audit}");
}

fn survives_a_bad_update(env: &EngineEnv, site: ContainerSite) {
    site.settled(env);
    let update = site.cli(env, "set", &format!("{} --timeout 120", site.source(env, "web:bad")));
    let data = &update.json["data"];
    let found = (update.exit, &data["outcome"], &data["rollout"]["state"], &data["status"]["revision"]);
    assert_eq!(found, (1, &json!("failed"), &json!("rolled-back"), &json!(1)), "{site:?}: {}", update.text);
    assert!(
        data["output"].as_str().is_some_and(|output| output.contains("the configuration is broken")),
        "{}",
        update.text
    );
    site.serves(env, "one");
    let history = site.cli(env, "history", "").done();
    assert!(history["revisions"][1]["spec"]["containers"].to_string().contains("web:bad"), "{history}");
}

fn is_given_back(env: &EngineEnv, site: ContainerSite) {
    site.until(env, "can be returned to Docker", |status| status["original"]["obstacle"].is_null());
    site.cli(env, "disable", "--on fra-1").failed(3, "NOT_CONFIRMED");
    assert_eq!(site.cli(env, "disable", "--on fra-1 --yes").done()["outcome"], "done");
    site.cli(env, "show", "").failed(3, "WORKLOAD_UNKNOWN");
    let original = site.original(env);
    let found = (&original["State"]["Running"], &original["HostConfig"]["RestartPolicy"]["Name"]);
    assert_eq!(found, (&json!(true), &json!("always")), "{site:?}");
    env.eventually("Postroad's own containers are removed", || {
        [PRIMARY, BACKUP].into_iter().all(|host| site.containers(env.engine(host)).is_empty())
    });
}

fn an_ambiguous_name_must_be_qualified(env: &EngineEnv) {
    let cli = |line: &str| env.hosts.cli(FRONT, &format!("workload {line}"));
    cli("adopt twin --on any --yes").failed(3, "ORIGINAL_UNKNOWN");
    for (host, page) in [(PRIMARY, "one"), (BACKUP, "another")] {
        env.engine(host).load(&Image::web("twin:1", page));
        env.engine(host).run("docker run --detach --pull never --name twin twin:1");
    }
    cli("adopt twin --on any --yes").failed(3, "ORIGINAL_AMBIGUOUS");
    cli("check twin --host par-1").done();
    cli("add other --image twin:1 --on any --detach").failed(3, "IMAGE_AMBIGUOUS");
    cli("add other --image twin:1 --on any --detach --host par-1").done();
}
