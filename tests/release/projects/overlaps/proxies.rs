//! Tests good and bad deploys behind a project's own proxy, over TCP and over a Unix socket. The exit status must match
//! what the site serves afterward.

use std::{collections::BTreeMap, fs};

use postroad_test_support::{
    debian::debian_root,
    deploys::{Client, get},
    engines::{EngineEnv, engine::compose_tool, image::Image, node_name},
    hosts::CommandOutput,
    programs,
};
use serde_json::{Value, json};

/// The version of `app` that responds to every request with status 500.
const BAD: &str = "bad";

/// The port of the host's ingress.
const INGRESS: u16 = 80;

/// A proxy that forwards port 80 to `app`, and reuses its connections if it can.
#[derive(Clone, Copy)]
struct Proxy {
    program: &'static str,
    arguments: &'static str,
    configuration: &'static str,
}

const CADDY: Proxy = Proxy {
    program: "caddy",
    arguments: "run --adapter caddyfile --config /proxy.yaml",
    configuration: "{\n admin off\n}\n:80 {\n reverse_proxy app:80\n}\n",
};

const NGINX: Proxy = Proxy {
    program: "nginx",
    arguments: "-c /proxy.yaml",
    configuration:
        "daemon off; user root; pid /tmp/pid; events {}
http { access_log off; upstream app { server app; keepalive 4; }
  server { listen 80; location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ''; } } }",
};

const NGINX_TO_SOCKET: Proxy = Proxy {
    configuration: "daemon off; user root; pid /tmp/pid; events {}
http { access_log off; server { listen 80; location / { proxy_pass http://unix:/sockets/app.sock; } } }",
    ..NGINX
};

const HAPROXY: Proxy = Proxy {
    program: "haproxy",
    arguments: "-W -db -f /proxy.yaml",
    configuration: "global\n maxconn 100\ndefaults\n mode http\n timeout connect 2s\n timeout client 30s\n \
                    timeout server 30s\nlisten site\n bind :80\n http-reuse always\n server app app:80\n",
};

const TRAEFIK: Proxy = Proxy {
    program: "traefik",
    arguments: "--entrypoints.web.address=:80 --providers.file.filename=/proxy.yaml --global.checknewversion=false",
    configuration: "http:
  routers: { site: { rule: 'PathPrefix(`/`)', service: app } }
  services: { app: { loadBalancer: { servers: [{ url: 'http://app:80' }] } } }
",
};

/// An application that keeps connections alive. `/name` identifies its container, and its health check on `/up` fails
/// while `/tmp/down` exists.
const APPLICATION: &str = "daemon off; user root; pid /tmp/pid; events {}
http { access_log off; server { listen 80;
  location / { return STATUS VERSION; }
  location /name { return 200 $hostname; }
  location /up { if (-f /tmp/down) { return 503; } return 200; } } }";

const WSGI: &str = "import os
def application(request, respond):
    version = os.environ['VERSION'].encode()
    respond('500 Broken' if version == b'bad' else '200 OK', [('Content-Length', str(len(version)))])
    return [version]
";

/// A project with the service `app`, and usually a proxy in front of it.
struct Site {
    env: EngineEnv,
    hosts: usize,
    services: Value,
}

fn nginx_image(name: &str) -> Option<Image> {
    let directories = [("/var/lib/nginx/.keep", ""), ("/var/log/nginx/.keep", "")];
    Some(Image::busybox(name).program("nginx")?.layer(&directories).set("StopSignal", json!("SIGQUIT")))
}

impl Site {
    /// Starts hosts that are all ingresses. Only the first runs the project.
    fn new(hosts: usize, proxy: Option<Proxy>) -> Option<Self> {
        compose_tool()?;
        let script = "sed \"s/STATUS/$STATUS/; s/VERSION/$VERSION/\" /app.conf >/tmp/conf; sleep ${DELAY:-0}
                      exec nginx -c /tmp/conf";
        let mut images = vec![nginx_image("app:1")?.layer(&[("/app.conf", APPLICATION)]).script(script)];
        let mut services = json!({
            "app": { "image": "app:1", "deploy": { "update_config": { "order": "start-first" } } },
        });
        if let Some(Proxy { program, arguments, configuration }) = proxy {
            let image =
                if program == "nginx" { nginx_image("proxy:1") } else { Image::busybox("proxy:1").program(program) };
            images.push(image?.layer(&[("/proxy.yaml", configuration)]).script(&format!("exec {program} {arguments}")));
            services["proxy"] = json!({ "image": "proxy:1", "depends_on": ["app"] });
        }
        let mut env = EngineEnv::new(hosts)?;
        for host in 0..hosts {
            env.configure(host, &format!("[http]\nlisten = \"0.0.0.0:{INGRESS}\"\n"));
        }
        env.start_fleet();
        for image in &images {
            env.engine(0).load(image);
        }
        Some(Self { env, hosts, services })
    }

    /// Runs `workload add` or `workload set` with this version of `app`.
    fn deploy(&mut self, verb: &str, version: &str, flags: &str) -> CommandOutput {
        let environment = &mut self.services["app"]["environment"];
        environment["VERSION"] = json!(version);
        environment["STATUS"] = json!(if version == BAD { "500" } else { "200" });
        let path = self.env.hosts.path("shop/compose.yaml");
        fs::create_dir_all(self.env.hosts.path("shop")).unwrap();
        fs::write(&path, json!({ "services": self.services, "volumes": { "sockets": {} } }).to_string()).unwrap();
        let mut output = self.env.hosts.cli(0, &format!("workload {verb} shop --compose {} {flags}", path.display()));
        output.text += &self.env.logs();
        output
    }

    fn add(&mut self, flags: &str) {
        let main = if self.services["proxy"].is_null() { "app" } else { "proxy" };
        let mut served = format!("--on ams-1 --service {main} --port 80 --prove-after 2 {flags}");
        for host in 0..self.hosts {
            served = format!("{served} --from {}=http://example.org", node_name(host));
        }
        self.deploy("add", "1", &served).done();
        self.env.hosts.cli(0, "workload wait shop").done();
        self.env.eventually("the first version responds", || self.get(0, "/").as_deref() == Ok("1"));
    }

    fn get(&self, host: usize, path: &'static str) -> Result<String, String> {
        self.env.hosts.networks().on(host, move || get(INGRESS, path))
    }

    /// Runs `work` under load, and returns the requests that failed.
    fn under_load(&mut self, work: impl FnOnce(&mut Self)) -> Vec<String> {
        let client = Client::start(self.env.hosts.networks(), 0, INGRESS);
        work(self);
        client.stop().into_iter().filter_map(|(_, page)| page.err()).collect()
    }

    #[track_caller]
    fn deploy_good(&mut self, version: &str) {
        self.deploy("set", version, "").done();
        assert_eq!(self.get(0, "/").as_deref(), Ok(version), "{}", self.env.logs());
    }

    #[track_caller]
    fn deploy_bad(&mut self, previous: &str) {
        let output = self.deploy("set", BAD, "");
        let state = output.json["data"]["rollout"]["state"].as_str();
        assert_eq!((output.exit, state), (1, Some("rolled-back")), "{}", output.text);
        assert_eq!(self.get(0, "/").as_deref(), Ok(previous), "{}", output.text);
    }

    /// Sends requests one after another, and returns how many each container got.
    fn shares(&self, host: usize) -> Vec<usize> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..60 {
            *counts.entry(self.get(host, "/name").unwrap()).or_default() += 1;
        }
        counts.into_values().collect()
    }
}

/// The workload's check is only a connection to the proxy, so nothing but the responses can reveal the bad version.
fn deploys_behind(proxy: Proxy) {
    let Some(mut site) = Site::new(1, Some(proxy)) else { return };
    site.add("");
    let pid = |site: &Site| site.env.engine(0).inspect("shop-proxy-1")["State"]["Pid"].clone();
    let before = pid(&site);
    assert_eq!(site.under_load(|site| site.deploy_good("2")), [""; 0]);
    site.under_load(|site| site.deploy_bad("2"));
    assert_eq!(pid(&site), before);
}

#[test]
fn behind_caddy_a_good_version_loses_no_request_and_a_bad_one_is_rolled_back() {
    deploys_behind(CADDY);
}

#[test]
fn behind_nginx_a_good_version_loses_no_request_and_a_bad_one_is_rolled_back() {
    deploys_behind(NGINX);
}

#[test]
fn behind_haproxy_a_good_version_loses_no_request_and_a_bad_one_is_rolled_back() {
    deploys_behind(HAPROXY);
}

#[test]
fn behind_traefik_a_good_version_loses_no_request_and_a_bad_one_is_rolled_back() {
    deploys_behind(TRAEFIK);
}

#[test]
fn without_traffic_the_health_check_is_repeated_after_the_old_container_has_stopped() {
    for flags in ["--health /", ""] {
        let Some(mut site) = Site::new(1, Some(CADDY)) else { return };
        if flags.is_empty() {
            // The engine's own result stays "healthy" for the entire test.
            let check = json!({ "test": "wget -qO /dev/null http://127.0.0.1/", "interval": "10m" });
            site.services["proxy"]["healthcheck"] = check;
        }
        site.add(flags);
        site.deploy_good("2");
        site.deploy_bad("2");
    }
}

#[test]
fn the_downtime_of_a_service_that_stops_first_is_not_blamed_on_its_new_version() {
    let Some(mut site) = Site::new(1, Some(CADDY)) else { return };
    site.services["app"] = json!({ "image": "app:1", "environment": { "DELAY": "4" } });
    site.add("--health /");
    site.under_load(|site| {
        site.deploy_good("2");
        site.deploy_bad("2");
    });
}

#[test]
fn a_unix_socket_that_the_other_version_deletes_works_again_when_the_command_exits() {
    let Some(mut site) = programs::find(&["mmdebstrap"]).and_then(|_| Site::new(1, Some(NGINX_TO_SOCKET))) else {
        return;
    };
    let gunicorn = Image::of_root("gunicorn:1", fs::read(debian_root("gunicorn")).unwrap());
    site.env.load(&gunicorn.layer(&[("/shop.py", WSGI)]).script("exec gunicorn --bind unix:/sockets/app.sock shop"));
    site.services["app"]["image"] = json!("gunicorn:1");
    for service in ["app", "proxy"] {
        site.services[service]["volumes"] = json!(["sockets:/sockets"]);
    }
    site.add("");
    site.deploy_good("2");
    site.under_load(|site| {
        site.deploy_good("3");
        site.deploy_bad("3");
    });
}

#[test]
fn a_health_check_that_calls_its_service_by_name_reaches_the_new_container() {
    let Some(mut site) = Site::new(1, Some(NGINX)) else { return };
    site.services["app"]["environment"] = json!({ "DELAY": "4" });
    site.services["app"]["healthcheck"] =
        json!({ "test": "wget -qO /dev/null http://app/", "interval": "2s", "start_period": "1m" });
    site.add("");
    assert_eq!(site.under_load(|site| site.deploy_good("2")), [""; 0]);
}

#[test]
fn the_requests_of_a_scaled_service_are_spread_over_its_healthy_containers() {
    let Some(mut site) = Site::new(2, None) else { return };
    site.services["app"]["deploy"]["replicas"] = json!(3);
    site.add("--health /up --health-interval 1");
    let are_spread = |site: &Site, containers: usize| {
        for host in 0..2 {
            site.env.eventually(&format!("{containers} containers share the requests of host {host}"), || {
                let shares = site.shares(host);
                shares.len() == containers && shares.iter().all(|share| *share >= 15)
            });
        }
    };
    are_spread(&site, 3);
    assert_eq!(site.under_load(|site| site.deploy_good("2")), [""; 0]);
    are_spread(&site, 3);
    site.env.engine(0).run("docker exec shop-app-2 touch /tmp/down");
    are_spread(&site, 2);
}
