//! Tests on real engines that containers can reach links by name, and can be reached without a published port.

use postroad_test_support::{
    engines::{EngineEnv, image::Image},
    workloads::node_of,
};
use rustix::process::Signal;
use serde_json::Value;

/// This server's very first action is a request to the link `db`. It also listens on a second port, 7000.
const WEB: &str = "trap 'exit 0' TERM; timeout 20 wget -q -O /www/first http://db:5432/ || echo failed >/www/first; \
                   httpd -p 7000 -h /www; httpd -f -p 80 -h /www & wait $!";

/// This server listens only on the address of its host name, as some frameworks do.
const API: &str = "trap 'exit 0' TERM; httpd -f -p $(hostname -i):80 -h /www & wait $!";

/// A program cannot be held back until its links are open, so an overloaded machine may occasionally lose that race.
const STARTS_MAX: usize = 6;

const DB: &str = "http://db:5432/";

const WGET: &str = "busybox timeout 20 busybox wget -q -O -";

/// Sends a request from a container's network namespace and with its `/etc/hosts`, without using the engine.
fn from_inside(env: &EngineEnv, host: usize, pid: &Value, url: &str) -> Result<String, String> {
    env.engine(host).try_run(&format!("nsenter --target {pid} --net --mount /bin/{WGET} {url}"))
}

#[track_caller]
fn reaches(env: &EngineEnv, host: usize, pid: &Value, url: &str, page: &str) {
    env.eventually(&format!("{url} answers {page}"), || {
        from_inside(env, host, pid, url).is_ok_and(|body| body == page)
    });
}

/// The first process of the only running container whose name contains `web`.
fn web_on(env: &EngineEnv, host: usize) -> Option<Value> {
    let name = env.engine(host).running().into_iter().find(|name| name.contains("web"))?;
    Some(env.engine(host).inspect(&name)["State"]["Pid"].clone()).filter(|pid| pid.as_u64().is_some_and(|pid| pid > 0))
}

/// Fetches a page from `web` through its `--from` address.
fn page_of_web(env: &EngineEnv, path: &str) -> String {
    let mut page = Err(String::new());
    env.eventually("web responds", || {
        page = env.engine(2).try_run(&format!("{WGET} http://127.0.0.1:9000/{path}"));
        page.is_ok()
    });
    page.unwrap()
}

// AV-17 is covered by three tests: links without a restart (here); originals of each kind that keep their containers;
// the ports of their clones.
#[test]
fn av17_containers_reach_links_by_name_on_every_host_and_keep_their_network() {
    let Some(mut env) = EngineEnv::fleet() else { return };
    env.engine(0).run("mkdir db; echo rows >db/index.html; busybox httpd -p 127.0.0.1:5432 -h db </dev/null &>db/log");
    env.hosts.cli(0, "link add db --from par-1=127.0.0.1:15432 --to ams-1=127.0.0.1:5432").done();
    // Only one host has the images, so the others get them over a link.
    env.engine(1).load(&Image::web("web:1", "web").script(WEB));
    env.engine(1).load(&Image::web("api:1", "api").script(API));
    env.hosts.cli(0, "workload add api --image api:1 --on par-1 --on fra-1 --port 80").done();

    let original = adopt_and_link(&env);
    links_follow_their_target_and_need_no_engine(&env, &original);
    a_link_that_cannot_open_is_reported(&env, &original);
    a_clone_has_its_links_from_its_start(&env);

    env.hosts.signal(0, Signal::KILL);
    env.hosts.start(0);
    // The lease may have expired in the meantime, so accept a replica on either host.
    env.eventually("a container has its link after the node's restart", || {
        let has_link = |host| web_on(&env, host).is_some_and(|pid| from_inside(&env, host, &pid, DB).is_ok());
        has_link(0) || has_link(1)
    });
}

/// Returns the init process of the adopted container.
fn adopt_and_link(env: &EngineEnv) -> Value {
    let engine = env.engine(1);
    engine.run("docker network create shop; docker run -d --pull never --name web --network shop -p 8080:80 web:1");
    let network = || {
        let container = engine.inspect("web");
        let inside = engine.run("docker exec web sh -c 'ip route; ip -4 -o address; cat /etc/resolv.conf'");
        (container["State"]["Pid"].clone(), container["NetworkSettings"].clone(), inside)
    };
    let before = network();
    let adopt = "workload adopt web --yes --on fra-1 --on ams-1 --port 80 --from par-1=127.0.0.1:9000 --link db";
    env.hosts.cli(0, adopt).done();
    let refused = env.hosts.cli(0, "workload set web --link api").failed(3, "WORKLOAD_INVALID");
    assert!(refused.contains("--link api:81"), "{refused}");
    env.hosts.cli(0, "workload set web --link api:81").done();
    reaches(env, 1, &before.0, DB, "rows");
    reaches(env, 1, &before.0, "http://api:81/", "api");
    assert_eq!(page_of_web(env, ""), "web");
    assert_eq!(network(), before, "the process, ports, routes and resolver should be unchanged");
    assert_eq!(env.engine(2).run(&format!("{WGET} http://10.97.0.2:8080/")), "web");
    let listeners = engine.run("ss --listening --tcp --numeric");
    assert!(
        !listeners.contains("127.77.") && !listeners.contains(":5432"),
        "the link should not listen on the host:\n{listeners}"
    );
    before.0
}

fn links_follow_their_target_and_need_no_engine(env: &EngineEnv, original: &Value) {
    env.hosts.cli(0, "workload move api fra-1").done();
    env.hosts.until(0, "workload show api", |api| node_of(api) == "fra-1");
    reaches(env, 1, original, "http://api:81/", "api");
    env.engine(1).hang();
    reaches(env, 1, original, DB, "rows");
    assert_eq!(page_of_web(env, ""), "web");
    env.engine(1).resume();
}

fn a_link_that_cannot_open_is_reported(env: &EngineEnv, original: &Value) {
    let unlinked = |web: &Value| web["status"]["unlinked"].to_string();
    env.hosts.cli(0, "workload set web --link db:7000").done();
    env.hosts.until(0, "workload show web", |web| unlinked(web).contains("the link db needs port 7000"));
    env.hosts.cli(0, "link remove db").failed(3, "LINK_IN_USE");
    env.hosts.cli(0, "workload set web --link db:5432 --no-link api").done();
    env.hosts.until(0, "workload show web", |web| !unlinked(web).contains("the link db"));
    reaches(env, 1, original, DB, "rows");
    env.eventually("the removed link is closed", || from_inside(env, 1, original, "http://api:81/").is_err());
}

/// The clone runs on the link's target node, so its connections do not use a circuit.
fn a_clone_has_its_links_from_its_start(env: &EngineEnv) {
    env.hosts.cli(0, "workload move web ams-1").done();
    env.hosts.until(0, "workload show web", |web| node_of(web) == "ams-1");
    let has_link = |pid| from_inside(env, 0, &pid, DB).is_ok_and(|page| page == "rows");
    env.eventually("the clone has its link", || web_on(env, 0).is_some_and(has_link));
    for start in 1..=STARTS_MAX {
        if page_of_web(env, "first") == "rows" {
            return println!("the first request of start {start} found its link");
        }
        env.hosts.cli(0, "workload restart web").done();
    }
    panic!("in {STARTS_MAX} starts, the link was never ready for the first request\n{}", env.logs());
}

#[test]
fn host_network_container_must_own_its_port() {
    let Some(env) = EngineEnv::fleet() else { return };
    env.load(&Image::web("web:1", "web").script("trap 'exit 0' TERM; httpd -f -p 8080 -h /www & sleep 600 & wait $!"));
    env.engine(1).run("docker run -d --pull never --name web --network host web:1");
    env.hosts.cli(0, "workload adopt web --yes --on fra-1 --on par-1 --port 8080").done();
    env.hosts.cli(0, "workload move web par-1").done();

    env.engine(1).run("mkdir other; busybox httpd -p 8080 -h other </dev/null &>other/log");
    assert_eq!(env.hosts.cli(0, "workload move web fra-1").exit, 5);
    env.hosts.until(0, "workload show web", |web| web["status"]["reason"].to_string().contains("another program"));
}
