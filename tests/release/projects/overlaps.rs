//! Tests services that are replaced while their old containers keep running, also behind the project's own nginx
//! (AV-15).

mod proxies;

use std::fs;

use postroad_test_support::{
    debian::debian_root,
    deploys::{Client, get},
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    programs,
    releases::{Release, switch},
};
use serde_json::Value;

/// `app` needs 5 s to start, and has no health check.
const SHOP: &str = "services:
  app:
    image: app:VERSION
    stop_grace_period: 1s
    command: [sh, -c, 'sleep 5; COMMAND']
    deploy: { update_config: { order: start-first } }
  db: { image: 'app:1' }
";

const PROXY: &str =
    "  proxy: { image: 'nginx:1', depends_on: { app: { condition: service_started, restart: true } } }\n";

/// This nginx resolves `app` only once, on startup.
const NGINX: &str = "daemon off;
events {}
http { server { listen 80; location / { proxy_pass http://app; } } }
";

const SERVES: &str = "exec httpd -f -p 80 -h /www";

const PORT: u16 = 8001;
const SERVED: &str = "--on ams-1 --port 80 --from ams-1=127.0.0.1:8001 --prove-after 6";

struct Shop {
    env: EngineEnv,
    has_proxy: bool,
}

impl Shop {
    fn new(release: Release, has_proxy: bool) -> Option<Self> {
        compose_tool()?;
        let mut env = EngineEnv::new(1)?;
        env.hosts.programs.fill(release.program());
        env.start_fleet();
        for version in ["1", "2", "3"] {
            env.load(&Image::web(&format!("app:{version}"), version));
        }
        if has_proxy {
            programs::find(&["mmdebstrap"])?;
            let nginx = Image::of_root("nginx:1", fs::read(debian_root("nginx")).unwrap());
            env.load(&nginx.layer(&[("/site.conf", NGINX)]).script("exec nginx -c /site.conf"));
        }
        Some(Self { env, has_proxy })
    }

    /// Writes the project's file, and returns its path.
    fn write(&self, version: &str, command: &str) -> String {
        let path = self.env.hosts.path("shop/compose.yaml");
        let text = SHOP.replace("VERSION", version).replace("COMMAND", command);
        fs::create_dir_all(self.env.hosts.path("shop")).unwrap();
        fs::write(&path, text + if self.has_proxy { PROXY } else { "" }).unwrap();
        path.display().to_string()
    }

    fn cli(&self, line: &str) -> CommandOutput {
        let mut output = self.env.hosts.cli(0, line);
        if output.exit != 0 {
            output.text += &self.env.logs();
        }
        output
    }

    fn set(&self, version: &str, command: &str, flags: &str) -> CommandOutput {
        self.cli(&format!("workload set shop --compose {} {flags}", self.write(version, command)))
    }

    fn pid(&self, service: &str) -> Value {
        self.env.engine(0).inspect(&format!("shop-{service}-1"))["State"]["Pid"].clone()
    }

    fn await_page(&self, expected: &str) {
        let page = || self.env.hosts.networks().on(0, || get(PORT, "/"));
        self.env.eventually(&format!("version {expected} responds"), || page().as_deref() == Ok(expected));
    }

    /// Runs `work` under load, and asserts that no request fails. Returns the versions that responded.
    fn served_during(&self, work: impl FnOnce()) -> Vec<String> {
        let client = Client::start(self.env.hosts.networks(), 0, PORT);
        work();
        self.env.hosts.cli(0, "workload wait shop");
        let mut pages: Vec<String> = client.stop().into_iter().map(|(_, page)| page.unwrap()).collect();
        pages.sort();
        pages.dedup();
        pages
    }
}

#[test]
fn service_overlaps_unless_its_traefik_labels_change() {
    let Some(shop) = Shop::new(Release::This, false) else { return };
    let deploy = |verb: &str, version: &str, host: &str, flags: &str| {
        let path = shop.write(version, SERVES);
        let labels = format!("    labels: {{ traefik.http.routers.app.rule: 'Host(`{host}`)' }}\n  db:");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace("  db:", &labels)).unwrap();
        let output = shop.cli(&format!("workload {verb} shop --compose {path} {flags}"));
        let text = output.text.clone();
        output.done();
        shop.cli("workload wait shop").done();
        text
    };
    deploy("add", "1", "a.test", &format!("--service app {SERVED}"));
    let served = shop.served_during(|| {
        let plan = deploy("set", "2", "a.test", "");
        assert!(plan.contains("app has no downtime"), "{plan}");
    });
    assert_eq!(served, ["1", "2"]);

    let engine = shop.env.engine(0);
    let old = engine.inspect("shop-app-1");
    let plan = deploy("set", "2", "b.test", "");
    assert!(plan.contains("app has downtime, because its Traefik labels change"), "{plan}");
    let new = engine.inspect("shop-app-1");
    let events = engine.run("docker events --since 1 --until 0s --format '{{.Action}} {{.Actor.ID}}'");
    let position = |action: &str, container: &Value| {
        events.find(&format!("{action} {}", container["Id"].as_str().unwrap())).expect(&events)
    };
    assert!(position("die", &old) < position("start", &new), "{events}");
}

#[test]
fn original_service_is_replaced_behind_nginx_and_bad_version_gets_no_traffic() {
    let Some(shop) = Shop::new(Release::This, true) else { return };
    let engine = shop.env.engine(0);
    engine.run(&format!("docker-compose --file {} up --detach --pull never", shop.write("1", SERVES)));
    shop.cli(&format!("workload adopt shop --service proxy {SERVED} --yes")).done();
    shop.await_page("1");
    let untouched = [shop.pid("db"), shop.pid("proxy")];

    let served = shop.served_during(|| {
        let output = shop.set("2", SERVES, "");
        assert!(
            output.text.contains("app has no downtime") && !output.text.contains("has downtime"),
            "{}",
            output.text
        );
        output.done();
    });
    assert_eq!(served, ["1", "2"]);
    assert_eq!(engine.running(), ["shop-app-1", "shop-db-1", "shop-proxy-1"]);
    assert!(!engine.run("docker exec shop-proxy-1 cat /etc/hosts").contains("Postroad"));

    let app = shop.pid("app");
    let served = shop.served_during(|| {
        let output = shop.set("3", "exit 3", "");
        assert_eq!(output.json["data"]["rollout"]["state"], "rolled-back", "{}", output.text);
    });
    assert_eq!((served, shop.pid("app")), (vec!["2".to_owned()], app));

    // The adopted container's address is free again, so the new container gets that address when it restarts.
    engine.run("docker restart shop-app-1");
    shop.await_page("2");
    shop.cli("workload disable shop --on ams-1 --yes").done();
    engine.run("until docker exec shop-db-1 timeout 2 wget -qO- http://proxy/ | grep -qx 1; do sleep 1; done");
    assert_eq!([shop.pid("db"), shop.pid("proxy")], untouched);
}

#[test]
fn main_service_overlap_survives_reload_and_rolls_back_on_failed_trial() {
    let Some(shop) = Shop::new(Release::This, false) else { return };
    shop.cli(&format!("workload add shop --compose {} --service app {SERVED}", shop.write("1", SERVES))).done();
    shop.cli("workload wait shop").done();
    let served = shop.served_during(|| {
        shop.set("2", SERVES, "--detach").done();
        let shown = shop
            .env
            .hosts
            .until(0, "workload show shop", |shown| shown["status"]["copies"][0]["next_slot"].is_string());
        assert_eq!(shown["status"]["state"], "running");
        shop.cli("node reload").done();
    });
    assert_eq!(served, ["1", "2"]);

    let app = shop.pid("app");
    let output = shop.set("3", "httpd -p 80 -h /www; sleep 3; exit 3", "");
    assert_eq!(output.json["data"]["rollout"]["state"], "rolled-back", "{}", output.text);
    assert_eq!(shop.pid("app"), app);
    shop.await_page("2");

    let output = shop.cli("workload set shop --env COLOUR=blue --detach");
    assert!(output.text.contains("app has no downtime") && output.text.contains("db has downtime"), "{}", output.text);
}

#[test]
fn fourth_release_workload_ignores_start_first_until_confirmed_once() {
    let Some(mut shop) = Shop::new(Release::Fourth, false) else { return };
    shop.cli(&format!("workload add shop --compose {} --service app {SERVED}", shop.write("1", SERVES))).done();
    shop.cli("workload wait shop").done();
    switch(&mut shop.env.hosts, 0, Release::This);
    for (flags, is_ignored, revision) in [("", true, 1), ("--yes", false, 2), ("", false, 2)] {
        let output = shop.set("1", SERVES, flags);
        assert_eq!(output.text.contains("is ignored until you confirm"), is_ignored, "{}", output.text);
        assert_eq!(output.done()["status"]["revision"], revision);
    }
}
