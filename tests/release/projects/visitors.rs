//! Tests which service receives an address's requests, a secret, and the client's source address.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use postroad_test_support::{
    debian::debian_root,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    programs,
};
use serde_json::Value;

/// `api` has a second server on port 8000, and a new `app` needs 5 s to start.
const SHOP: &str = "services:
  app: { image: 'app:1', stop_grace_period: 1s, command: [sh, -c, 'sleep 5; exec httpd -f -p 80 -h /www'] }
  api: { image: 'api:1', stop_grace_period: 1s, command: [sh, -c, 'httpd -p 8000 -h /v2; exec httpd -f -p 80 -h /www'] }
";

const NGINX: &str = "daemon off;
events {}
http { server { listen 80; root /www; location /admin { allow 127.0.0.1; deny all; } } }
";

const SERVED: &str = "--on ams-1 --port 80 --prove-after 1";

/// Hosts that are all ingresses.
fn new_env(hosts: usize) -> Option<EngineEnv> {
    let mut env = programs::find(&["curl"]).and(compose_tool()).and_then(|_| EngineEnv::new(hosts))?;
    for host in 0..hosts {
        env.configure(host, "[http]\nlisten = \"0.0.0.0:80\"\n");
    }
    env.start_fleet();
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

/// Writes the file of a project, and returns its path.
fn write(env: &EngineEnv, text: &str) -> String {
    let path = env.hosts.path("shop/compose.yaml");
    fs::create_dir_all(env.hosts.path("shop")).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Adds [`SHOP`], and waits until its revision is proven.
fn add_shop(env: &EngineEnv, flags: &str) {
    env.load(&Image::web("app:1", "app"));
    env.load(&Image::web("api:1", "api").layer(&[("/v2/index.html", "api v2")]));
    workload(env, &format!("add shop --compose {} --service app {SERVED} {flags}", write(env, SHOP)));
    env.hosts.until(0, "workload show shop", |shop| shop["status"]["rollout"]["state"] == "done");
}

/// The page that a host's ingress returns within three seconds, or else curl's error.
fn get(env: &EngineEnv, host: usize, name: &str, path: &str) -> String {
    let curl = format!("curl -sSf --max-time 3 --noproxy '*' -H 'Host: {name}' http://127.0.0.1{path}");
    env.engine(host).try_run(&curl).unwrap_or_else(|error| error)
}

fn pid(env: &EngineEnv, service: &str) -> Value {
    env.engine(0).inspect(&format!("shop-{service}-1"))["State"]["Pid"].clone()
}

#[test]
fn each_address_reaches_its_service_and_port_even_during_main_service_update() {
    let Some(env) = new_env(2) else { return };
    let urls = "--url http://app.test --url http://api.test#service=api --url http://v2.test#service=api#port=8000";
    add_shop(&env, urls);
    let all_respond = || {
        for host in 0..2 {
            let pages = || ["app.test", "api.test", "v2.test"].map(|name| get(&env, host, name, "/"));
            env.eventually("each address serves its page", || pages() == ["app", "api", "api v2"]);
        }
    };
    all_respond();
    assert!(env.hosts.cli(0, "address list").done().to_string().contains(r#""service":"api""#));
    let refusal = env.hosts.cli(0, "workload set shop --url http://db.test#service=db");
    assert!(refusal.exit != 0 && refusal.text.contains("service db, which does not exist"), "{}", refusal.text);

    let before = pid(&env, "app");
    let update = format!("workload set shop --compose {}", write(&env, &SHOP.replace("sleep 5", "sleep 6")));
    let is_over = AtomicBool::new(false);
    let updated = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(get(&env, 1, "api.test", "/"), "api");
            }
        });
        let updated = env.hosts.cli(0, &update);
        is_over.store(true, Ordering::Relaxed);
        updated
    });
    updated.done();
    assert_ne!(pid(&env, "app"), before);
    for host in 0..2 {
        env.hosts.cli(host, "node reload").done();
        all_respond();
    }
}

#[test]
fn secret_reaches_and_recreates_only_its_target_service() {
    let Some(env) = new_env(1) else { return };
    let engine = env.engine(0);
    engine.run("printf all | postroad secret set shared; printf one | postroad secret set key");
    add_shop(&env, "--secret-file shared");
    let secrets = |service: &str| {
        let script = "echo ${KEY:-none}; cd $CREDENTIALS_DIRECTORY; cat *";
        engine.try_run(&format!("docker exec shop-{service}-1 sh -c '{script}'")).unwrap_or_default()
    };
    let api = pid(&env, "api");
    workload(&env, "set shop --secret-env app:KEY=key --secret-file app:key");
    assert_eq!([secrets("app"), secrets("api")], ["one\noneall", "none\nall"]);
    engine.run("printf two | postroad secret set key");
    env.eventually("the new value has arrived", || secrets("app") == "two\ntwoall");
    assert_eq!(pid(&env, "api"), api);

    env.hosts.until(0, "workload show shop", |shop| shop["status"]["rollout"]["state"] == "done");
    workload(&env, "stop shop");
    assert!(
        engine.try_run("docker start shop-app-1").is_err(),
        "the container should not start without its secret files"
    );
    workload(&env, "start shop");
    env.eventually("the secret files are restored", || secrets("app") == "two\ntwoall");

    let rotated = engine.run("printf new | postroad secret set shared --detach 2>&1");
    assert!(rotated.contains("restarts the whole project"), "{rotated}");
}

#[test]
fn loopback_only_page_is_denied_to_clients_unless_operator_opts_in() {
    let Some(env) = programs::find(&["mmdebstrap"]).and_then(|_| new_env(1)) else { return };
    let files = [("/site.conf", NGINX), ("/www/index.html", "site"), ("/www/admin", "admin")];
    let nginx = Image::of_root("nginx:1", fs::read(debian_root("nginx")).unwrap());
    env.load(&nginx.layer(&files).script("exec nginx -c /site.conf"));
    let project = format!("--compose {}", write(&env, "services: { web: { image: 'nginx:1' } }"));
    for (name, source) in [("project", project.as_str()), ("single", "--image nginx:1")] {
        let host = format!("{name}.test");
        workload(&env, &format!("add {name} {source} {SERVED} --url http://{host}"));
        env.eventually("the site responds", || get(&env, 0, &host, "/") == "site");
        assert!(get(&env, 0, &host, "/admin").contains("403"), "{name}");
        let checked = env.hosts.cli(0, &format!("workload check {name}"));
        assert!(checked.text.contains("FORWARDED_ALLOW_IPS"), "{}", checked.text);

        workload(&env, &format!("set {name} --loopback on"));
        assert_eq!(get(&env, 0, &host, "/admin"), "admin", "{name}");
        workload(&env, &format!("set {name} --loopback off"));
        assert!(get(&env, 0, &host, "/admin").contains("403"), "{name}");
    }
}
