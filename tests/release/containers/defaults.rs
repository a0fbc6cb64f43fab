//! Tests that a good deploy does no harm with the default start period, stop timeout, log settings and image retention.

use std::{fs, thread, time::Duration};

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, Kind, PRIMARY, side_by_side},
    engines::{
        EngineEnv,
        engine::{Product, Setup, compose_tool},
        image::Image,
    },
    programs,
};
use serde_json::{Value, json};

const SERVE: &str = "httpd -f -p 80 -h /www & wait $!";

#[track_caller]
fn workload(env: &EngineEnv, line: &str) -> Value {
    let mut output = env.hosts.cli(FRONT, &format!("workload {line}"));
    if output.exit != 0 {
        output.text += &env.logs();
    }
    output.done()
}

/// Writes a project's file, and returns the flag for it.
fn project(env: &EngineEnv, name: &str, services: &Value) -> String {
    let path = env.hosts.path(&format!("{name}/compose.yaml"));
    fs::create_dir_all(env.hosts.path(name)).unwrap();
    fs::write(&path, json!({ "services": services }).to_string()).unwrap();
    format!("--compose {} --service web", path.display())
}

// AV-31
#[test]
fn migration_of_90_s_finishes() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.start_fleet();
    let test = json!(["CMD", "wget", "-qO-", "http://127.0.0.1/"]);
    for (version, seconds) in [(1, 0), (2, 92)] {
        let script = format!("trap 'exit 0' TERM; sleep {seconds} & wait $!; {SERVE}");
        let app = Image::web(&format!("app:{version}"), "app").script(&script);
        let check = json!({ "Test": test, "Interval": 5_000_000_000_u64 });
        env.load(&app.renamed(&format!("checked:{version}")).set("Healthcheck", check));
        env.load(&app);
    }
    env.load(
        &Image::web("web:1", "web").layer(&[(
            "/www/cgi-bin/up",
            "#!/bin/sh\nwget -qO /dev/null http://app/ || echo 'Status: 502 Down'\necho\n",
        )]),
    );

    let source = |name: &str, version: u32| {
        let app = format!("app:{version}");
        let checked = format!("checked:{version}");
        let services = match name {
            "single" => return format!("--image {checked}"),
            "main" => json!({ "web": { "image": checked } }),
            // The engine declares this container unhealthy after 70 s, and checks it again only after 140 s.
            "rare" => {
                json!({ "web": { "image": app, "healthcheck": { "test": test, "interval": "70s", "retries": 1 } } })
            }
            "needed" => json!({
                "app": { "image": checked },
                "web": { "image": "web:1", "labels": { "version": app }, "depends_on": { "app": { "condition": "service_healthy" } } },
            }),
            "backend" => json!({ "app": { "image": app }, "web": { "image": "web:1" } }),
            _ => {
                let script = "trap 'exit 0' TERM; for i in 1 2 3 4 5; do sleep 1; wget -qO- http://web/ && ok=1; done; \
                              [ $$ok ] || exit 1; sleep 1d & wait";
                json!({ "web": { "image": app }, "worker": { "image": app, "restart": "always", "command": ["sh", "-c", script] } })
            }
        };
        project(&env, name, &services)
    };
    let names = ["single", "main", "rare", "needed", "backend", "worker"];
    for name in names {
        let health = if name == "backend" { "--health /cgi-bin/up" } else { "" };
        workload(&env, &format!("add {name} {} --on ams-1 --port 80 --prove-after 5 {health}", source(name, 1)));
    }
    let failures = side_by_side(&names, |name| {
        env.hosts.until(FRONT, &format!("workload show {name}"), |shown| shown["rollouts"][0]["state"] == "done");
        let output = env.hosts.cli(FRONT, &format!("workload set {name} {}", source(name, 2)));
        (output.exit != 0).then(|| format!("{name}: {}\n", output.text))
    });
    assert_eq!(failures.into_iter().flatten().collect::<String>(), "");
}

// AV-43
#[test]
fn requests_wait_for_a_container_that_ignores_its_stop_signal() {
    let Some(mut env) = programs::find(&["curl"]).and_then(|_| EngineEnv::new(1)) else { return };
    env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
    env.start_fleet();
    for (name, page) in [("deaf:1", "one"), ("deaf:2", "two")] {
        env.load(&Image::web(name, page).script(SERVE));
    }
    let cases = [("plain", "", 10), ("chosen", "--stop-timeout 30", 30), ("slow", "--stop-timeout 45", 45)];
    let timeouts = side_by_side(&cases, |(name, flags, _)| {
        workload(
            &env,
            &format!("add {name} --image deaf:1 --port 80 --url http://{name}.test --prove-after 1 {flags}"),
        );
        let get =
            || env.engine(0).try_run(&format!("curl --silent --show-error --fail -H 'Host: {name}.test' 127.0.0.1"));
        env.eventually("the first version responds", || get().as_deref() == Ok("one"));
        thread::scope(|scope| {
            let update = scope.spawn(|| workload(&env, &format!("set {name} --image deaf:2")));
            while get().unwrap_or_else(|error| panic!("{name}: {error}")) == "one" && !update.is_finished() {
                thread::sleep(Duration::from_millis(100));
            }
        });
        env.engine(0).run(&format!("postroad workload show {name} | grep -o 'SIGKILL after [0-9]* s' | head -1"))
    });
    assert_eq!(timeouts, cases.map(|(_, _, seconds)| format!("SIGKILL after {seconds} s")));
}

/// The number of images that Postroad keeps on a host.
fn kept_images(env: &EngineEnv, host: usize) -> usize {
    env.engine(host).run("docker images --format '{{.Repository}}:{{.Tag}}'").matches("postroad.invalid/web:").count()
}

// AV-5
#[test]
fn rollback_finds_its_image_after_a_drain_and_the_loss_of_a_host() {
    let Some(mut env) = EngineEnv::fleet() else { return };
    let site = ContainerSite { name: "web", kind: Kind::Container, port: 8001 };
    for (name, page) in [("web:1", "one"), ("web:2", "two"), ("web:3", "three")] {
        env.engine(PRIMARY).load(&Image::web(name, page));
    }
    site.cli(&env, "add", &format!("--image web:1 {}", site.placement())).done();
    site.settled(&env);
    env.eventually("the first revision is proven", || {
        site.cli(&env, "show", "").json["data"]["rollouts"][0]["state"] == "done"
    });

    env.hosts.cli(FRONT, "node drain par-1").done();
    site.cli(&env, "set", "--image web:2").done();
    site.cli(&env, "set", "--image web:3").done();
    assert_ne!(kept_images(&env, BACKUP), 0, "the drain deleted an image");
    env.hosts.cli(FRONT, "node resume par-1").done();
    site.settled(&env);
    env.eventually("both hosts have every image", || kept_images(&env, BACKUP) == 3);

    env.power_off(PRIMARY);
    site.serves(&env, "three");
    for page in ["two", "one"] {
        site.cli(&env, "rollback", "").done();
        site.serves(&env, page);
    }
}

#[test]
fn every_container_has_a_log_limit() {
    let with = |product, arguments: &[&str]| Setup {
        product,
        arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        ..Setup::default()
    };
    let default = json!({ "max-size": "10m", "max-file": "3" });
    let hosts = [
        (with(Product::Docker, &[]), "web:1", default),
        (with(Product::Docker, &["--log-opt=max-size=1g"]), "web:1", json!({ "max-size": "1g" })),
        (with(Product::Podman, &[]), "localhost/web:1", json!("10MB")),
    ];
    for (setup, image, expected) in hosts {
        let Some(mut env) = compose_tool().and_then(|_| EngineEnv::with(&[setup])) else { return };
        env.start_fleet();
        env.load(&Image::web("web:1", "one"));
        let engine = env.engine(0);
        let service = json!({ "image": image, "pull_policy": "never" });
        workload(&env, &format!("add single --image {image} --port 80"));
        workload(&env, &format!("add shop {} --port 80", project(&env, "shop", &json!({ "web": service }))));
        let limit = |name: &String| {
            if engine.product() == Product::Podman {
                let path = format!("/v4.0.0/libpod/containers/{name}/json");
                return engine.api("GET", &path, &Value::Null).1["HostConfig"]["LogConfig"]["Size"].take();
            }
            engine.inspect(name)["HostConfig"]["LogConfig"]["Config"].take()
        };
        assert_eq!(engine.running().iter().map(limit).collect::<Vec<_>>(), [expected.clone(), expected]);
    }
}
