//! Tests how running containers and projects are inspected for adoption, and how real engines recreate them from that.

use std::{
    collections::BTreeMap,
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError, Gate, Obstacle, ReplicaId},
    original::{Description, Origin, OriginalQuery},
};
use postroad_cluster::workload::{
    container::{ContainerKind, ContainerSpec},
    lease::Epoch,
    record::ProgramSpec,
};
use postroad_services::workload::docker::{
    client::Client,
    compose::{self, Tool},
    definition::{
        create::{Setup, create},
        original::describe,
    },
    names::Names,
};
use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{self, Engine, Product, compose_tool},
        image::Image,
        newer,
    },
    hosts::WAIT_TIMEOUT,
    workloads::node_of,
};
use serde_json::{Value, json};

const RUN: &str = "docker run --detach --pull never";

const PROJECT: &str = r#"services:
  web:
    image: web:1
    container_name: shop-web
    restart: always
    read_only: true
    tmpfs: /www
    ports: ["8080:80"]
    env_file: web.env
    environment:
      PRICE: $$5
      TOKEN: ${TOKEN}
    secrets: [key]
    depends_on:
      cache: { condition: service_healthy }
      migrate: { condition: service_completed_successfully }
  cache:
    image: web:1
    healthcheck: { test: [CMD, "true"], interval: 200ms }
    secrets: [token]
  migrate:
    image: web:1
    command: echo migrated
  debug:
    image: web:1
    profiles: [debug]
secrets:
  key: { file: ./key.txt }
  token: { environment: TOKEN }
"#;

fn block<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Retries a call, as a node does, while the engine times out on a busy machine.
fn with_retries<T>(call: impl Fn() -> Result<T, EngineError>) -> Result<T, EngineError> {
    let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
    loop {
        match call() {
            Err(error) if error.is_transient() && Instant::now() < deadline => sleep(Duration::from_millis(200)),
            result => return result,
        }
    }
}

fn tool(engine: &Engine) -> Tool {
    Tool::new(Some(engine.path("bin/docker-compose")))
}

fn inspect(engine: &Engine, name: &str) -> Option<Description> {
    let client = Client::new(engine.socket());
    let tool = tool(engine);
    with_retries(|| block(describe(&client, &tool, OriginalQuery::Any(name.to_owned())))).unwrap()
}

fn lines(findings: &[Obstacle]) -> String {
    findings
        .iter()
        .map(|finding| format!("{}: {}. {}", finding.code, finding.message, finding.hint))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Creates the replica `shop-EPOCH-owner` behind a gate, with this image for every service, and starts it.
fn launch(engine: &Engine, found: &Description, image: &str, epoch: u64) -> Result<(), EngineError> {
    assert_eq!(lines(&found.obstacles), "");
    let client = Client::new(engine.socket());
    let names = Names::new("owner".to_owned());
    let epoch = Epoch(epoch);
    let kind = if found.is_project { ContainerKind::Compose } else { ContainerKind::Container };
    let plan = ContainerPlan {
        workload: "shop".parse().unwrap(),
        program: ProgramSpec { containers: Some(ContainerSpec { kind, ..Default::default() }), ..Default::default() },
        definition: found.definition.clone(),
        secrets: Vec::new(),
        hosts: vec![("db".parse().unwrap(), [127, 77, 0, 9].into())],
        aliases: Vec::new(),
        neighbors: Vec::new(),
        has_original: false,
        original: None,
        data: postroad_actors::ports::engine::DataSetup::default(),
    };
    let directory = engine.path(&format!("gate-{}", epoch.0));
    fs::create_dir_all(&directory).unwrap();
    let gate = Gate { directory: directory.display().to_string(), cgroup_parent: "/fence".into(), ..Gate::default() };
    let images: BTreeMap<_, _> = found.images.keys().map(|service| (service.clone(), image.to_owned())).collect();
    let replica = ReplicaId { workload: plan.workload.clone(), epoch };
    let info = with_retries(|| block(client.info()))?;
    let name = names.replica(&replica);
    let labels = names.labels(&replica);
    let setup = Setup {
        name,
        labels,
        epoch,
        gate: Some(&gate),
        plan: &plan,
        images: &images,
        unpacked: "".as_ref(),
        info: &info,
    };
    with_retries(|| block(create(&client, &tool(engine), &setup)))?;
    if found.is_project {
        return with_retries(|| block(compose::start(&client, &names, &setup)));
    }
    with_retries(|| block(client.post(&format!("/containers/{}/start", setup.name), &Value::Null))).map(drop)
}

fn write_project(engine: &Engine) {
    fs::create_dir(engine.path("shop")).unwrap();
    for (file, text) in
        [("compose.yaml", PROJECT), ("web.env", "PASSWORD='hu$h'\n"), (".env", "TOKEN=abc\n"), ("key.txt", "sesame")]
    {
        fs::write(engine.path("shop").join(file), text).unwrap();
    }
}

#[test]
fn clone_keeps_explicit_settings_and_takes_defaults_from_new_image() {
    let Some(env) = EngineEnv::new(2) else { return };
    let home = env.engine(0);
    let away = env.engine(1);
    home.load(&Image::web("web:1", "one").set("Env", json!(["PATH=/bin", "VERSION=1", "COLOR=red"])));
    away.load(&Image::web("web:2", "two").set("Env", json!(["PATH=/bin", "VERSION=2", "COLOR=red"])));
    env.load(&Image::web("db:1", "db").set("Volumes", json!({ "/data": {} })));
    home.run(&format!(
        "docker network create front; docker network create --internal back
         {RUN} --name web --restart on-failure:3 -e COLOR=blue -p 8080:80 --network front web:1
         docker network connect --alias www back web
         {RUN} --name stuck --rm --volume /tmp:/host:ro --device /dev/null:/dev/spare db:1"
    ));
    let stuck = inspect(home, "stuck").unwrap();
    assert!(lines(&stuck.obstacles).contains("without --rm") && stuck.obstacles.len() == 1, "{stuck:?}");
    assert_eq!(stuck.mounted.mounts.len(), 2, "{stuck:?}");
    // The current docker CLI cannot pass a MAC address to an older engine.
    let fixed = json!({ "Image": "web:1", "MacAddress": "02:00:00:00:00:07" });
    assert_eq!(home.api("POST", "/containers/create?name=fixed", &fixed).0, 201);
    home.run("docker start fixed");
    let warns_of_mac_address = |name: &str| lines(&inspect(home, name).unwrap().warnings).contains("--mac-address");
    assert_eq!(["fixed", "web"].map(warns_of_mac_address), [true, false]);
    launch(home, &inspect(home, "fixed").unwrap(), "web:1", 9).unwrap();
    let address = |name: &str| home.inspect(name)["NetworkSettings"]["Networks"]["bridge"]["MacAddress"].clone();
    assert_ne!(address("shop-9-owner"), address("fixed"));
    let original = home.inspect("web");
    assert_eq!(inspect(home, &original["Id"].as_str().unwrap()[..4]), None, "an id prefix should not match as a name");

    let found = inspect(home, "web").unwrap();
    assert_eq!(found.containers[0].restart_policy, "on-failure:3");
    for _ in 0..2 {
        launch(away, &found, "web:2", 1).unwrap();
        assert_eq!(away.containers().len(), 1, "a repeated create should find the existing container");
    }
    let script = "echo $VERSION $COLOR $POSTROAD_EPOCH $(grep 127.77 /etc/hosts)";
    assert_eq!(away.run(&format!("docker exec shop-1-owner sh -c '{script}'")), "2 blue 1 127.77.0.9 db");
    let clone = away.inspect("shop-1-owner");
    let networks = &clone["NetworkSettings"]["Networks"];
    assert_ne!(clone["Config"]["Hostname"], original["Config"]["Hostname"]);
    assert!(networks["back"]["Aliases"].as_array().unwrap().contains(&json!("www")), "{networks}");
    assert_eq!(away.run("docker port shop-1-owner; docker network inspect --format {{.Internal}} back"), "true");
    assert!(lines(&inspect(away, "shop-1-owner").unwrap().obstacles).contains("AVAILABILITY_ALREADY_MANAGED"));

    away.run("docker create --pull never --name shop-2-owner web:2");
    assert!(launch(away, &found, "web:2", 2).unwrap_err().message.contains("this node did not create"));
    assert!(launch(away, &found, "db:1", 3).unwrap_err().message.contains("declares the volume /data"));
    assert_eq!(away.running(), ["shop-1-owner"]);
    assert_eq!(home.inspect("web")["State"], original["State"]);
}

#[test]
fn podman_container_is_cloned_on_either_engine() {
    let podman = engine::Setup { product: Product::Podman, ..engine::Setup::default() };
    let Some(env) = EngineEnv::with(&[podman, engine::Setup::default()]) else { return };
    env.load(&Image::web("web:1", "one"));
    let home = env.engine(0);
    for (name, policy) in [("web", "no"), ("stuck", "always")] {
        let host = json!({ "NetworkMode": "none", "RestartPolicy": { "Name": policy } });
        let body = json!({ "Image": "localhost/web:1", "Env": ["COLOR=blue"], "HostConfig": host });
        let created = home.api("POST", &format!("/containers/create?name={name}"), &body);
        let started = home.api("POST", &format!("/containers/{name}/start"), &Value::Null);
        assert_eq!((created.0, started.0), (201, 204), "{created:?} {started:?}");
    }
    assert!(lines(&inspect(home, "stuck").unwrap().obstacles).starts_with("AVAILABILITY_RESTART_POLICY"));
    let found = inspect(home, "web").unwrap();
    for (host, image) in [(0, "localhost/web:1"), (1, "web:1")] {
        for _ in 0..2 {
            assert_eq!(launch(env.engine(host), &found, image, 1), Ok(()), "{}", home.inspect("web"));
        }
        let clone = env.engine(host).inspect("shop-1-owner");
        assert!(clone["Config"]["Env"].as_array().unwrap().contains(&json!("COLOR=blue")), "{clone}");
        assert_ne!(clone["Config"]["Hostname"], home.inspect("web")["Config"]["Hostname"]);
    }
}

#[test]
fn container_and_project_with_restart_policies_are_adopted_on_podman_5() {
    let Some(mut env) = compose_tool().and(newer::podman()).and_then(|podman| EngineEnv::with(&[podman])) else {
        return;
    };
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    let engine = env.engine(0);
    let body = json!({ "Image": "localhost/web:1", "HostConfig": { "RestartPolicy": { "Name": "on-failure", "MaximumRetryCount": 3 } } });
    let created = engine.api("POST", "/containers/create?name=web", &body);
    let started = engine.api("POST", "/containers/web/start", &Value::Null);
    assert_eq!((created.0, started.0), (201, 204), "{created:?} {started:?}");
    fs::create_dir(engine.path("shop")).unwrap();
    fs::write(engine.path("shop/compose.yaml"), "services: { web: { image: 'localhost/web:1', restart: always } }")
        .unwrap();
    engine.run("cd shop; docker-compose up --detach --pull never");

    for (name, container) in [("web", "web"), ("shop", "shop-web-1")] {
        let state = || {
            let inspected = engine.inspect(container);
            (inspected["State"]["Pid"].clone(), inspected["HostConfig"]["RestartPolicy"].clone())
        };
        let before = state();
        env.hosts.cli(0, &format!("workload adopt {name} --on ams-1 --port 80 --yes")).done();
        let (pid, policy) = state();
        assert_eq!((&pid, &policy["Name"]), (&before.0, &json!("no")), "{name}");
        env.hosts.cli(0, &format!("workload disable {name} --yes")).done();
        assert_eq!(state(), before, "{name}");
    }
}

#[test]
fn a_running_project_is_compared_with_its_files() {
    let (Some(_), Some(env)) = (compose_tool(), EngineEnv::new(1)) else { return };
    let engine = env.engine(0);
    engine.load(&Image::web("web:1", "one"));
    write_project(engine);
    engine.run("cd shop; docker-compose up --detach --pull never");
    let file = engine.path("shop/compose.yaml");
    let found = inspect(engine, "shop").unwrap();
    assert_eq!(
        found.containers.iter().map(|container| container.service.as_str()).collect::<Vec<_>>(),
        ["cache", "web"]
    );
    let (from_files, _) = block(tool(engine).read_project(std::slice::from_ref(&file), &Origin::default()));
    assert_eq!(from_files.definition, found.definition, "applying unchanged files should not start a rollout");

    for _ in 0..2 {
        launch(engine, &found, "web:1", 1).unwrap();
    }
    assert_eq!(
        engine.run("docker logs shop-1-owner-migrate-1"),
        "migrated",
        "a repeated start should not run anything twice"
    );
    let script = "echo $PASSWORD $PRICE $TOKEN $POSTROAD_EPOCH $(cat /run/secrets/*) $(find /run -type f)";
    let output = |service: &str| engine.run(&format!("docker exec shop-1-owner-{service}-1 sh -c '{script}'"));
    assert_eq!([output("web"), output("cache")], ["hu$h $5 abc 1 sesame /run/secrets/key", "1 abc /run/secrets/token"]);
    engine.run("docker exec shop-1-owner-cache-1 ping -c 1 shop-web");
    fs::rename(engine.path("gate-1"), engine.path("closed")).unwrap();
    assert!(engine.try_run("docker start shop-1-owner-migrate-1").is_err() && !engine.path("gate-1").exists());
    engine.run("docker create --pull never --name shop-2-owner-web-1 web:1");
    assert!(launch(engine, &found, "web:1", 2).unwrap_err().message.contains("this node did not create"));

    let with = |old: &str, new: &str| {
        fs::write(&file, PROJECT.replace(old, new)).unwrap();
        inspect(engine, "shop").unwrap()
    };
    let same = with("    restart: always\n", "    restart: always\n    privileged: false\n    expose: [80]\n");
    assert!(
        same.definition.is_some() && lines(&same.warnings).contains("does not match its Compose files"),
        "{same:?}"
    );
    let drifted = lines(&with("${TOKEN}", "sesame").obstacles);
    assert!(
        drifted.starts_with("COMPOSE_DRIFTED: the running service web") && drifted.contains("environment.TOKEN"),
        "{drifted}"
    );
    assert!(
        drifted.contains("compose.yaml:10") && !drifted.contains("sesame") && !drifted.contains("abc"),
        "{drifted}"
    );
    let broken = lines(&with("${TOKEN}", "sesame${").obstacles);
    assert!(broken.starts_with("COMPOSE_INVALID") && !broken.contains("sesame"), "{broken}");
    assert!(lines(&with("  cache:\n", "  cache:\n    scale: 2\n").obstacles).contains("files in: scale"));

    fs::write(&file, PROJECT).unwrap();
    engine.run("cd shop; docker-compose up --detach --pull never debug; docker rm shop-migrate-1");
    let more = inspect(engine, "shop").unwrap();
    assert_eq!((more.images.len(), more.containers.len(), lines(&more.obstacles).as_str()), (4, 3, ""));
    engine.run("docker kill shop-cache-1");
    assert!(lines(&inspect(engine, "shop").unwrap().obstacles).starts_with("AVAILABILITY_NOT_RUNNING: shop-cache-1"));
    fs::remove_file(&file).unwrap();
    assert!(lines(&inspect(engine, "shop").unwrap().obstacles).contains("which this node cannot find"));
}

// The Compose file is used unchanged, with its fixed container name and its published port.
#[test]
fn an_adopted_project_runs_elsewhere_without_its_files() {
    let (Some(_), Some(env)) = (compose_tool(), EngineEnv::fleet()) else { return };
    let home = env.engine(1);
    let hosts = &env.hosts;
    home.load(&Image::web("web:1", "one"));
    write_project(home);
    home.run(&format!("{RUN} --name stuck --rm web:1; cd shop; docker-compose up --detach --pull never"));
    let checked = hosts.until(0, "workload check stuck", |_| true);
    assert_eq!(checked["found"][0]["code"], "AVAILABILITY_AUTO_REMOVE", "{checked}");
    hosts.cli(0, "workload adopt stuck --on any --yes").failed(3, "AVAILABILITY_AUTO_REMOVE");

    let adoptable = || {
        let listed = hosts.cli(0, "workload list --adoptable");
        assert!(!listed.text.contains("hu$h"), "{}", listed.text);
        let rows = listed.done()["adoptable"].as_array().unwrap().clone();
        rows.iter().map(|row| format!("{} {} {}", row["node"], row["name"], row["is_project"])).collect::<Vec<_>>()
    };
    assert_eq!(adoptable(), [r#""fra-1" "shop" true"#, r#""fra-1" "stuck" false"#]);

    let unnamed = hosts.cli(0, "workload adopt shop --on any --port 80 --yes").failed(3, "WORKLOAD_INVALID");
    assert!(unnamed.contains("--service web"), "{unnamed}");
    let before = home.inspect("shop-web")["State"].clone();
    let adopted = hosts.cli(0, "workload adopt shop --on any --service web --port 80 --yes");
    assert!(!adopted.text.contains("hu$h"), "{}", adopted.text);
    assert_eq!(node_of(&adopted.done()), "fra-1");
    assert_eq!(home.inspect("shop-web")["State"], before);
    assert_eq!(adoptable(), [r#""fra-1" "stuck" false"#]);

    fs::remove_dir_all(home.path("shop")).unwrap();
    for (host, node, port) in [(2, "par-1", ""), (1, "fra-1", "8080")] {
        env.eventually("the move is accepted", || hosts.cli(0, &format!("workload move shop {node}")).exit == 0);
        hosts.until(0, "workload show shop", |shown| node_of(shown) == node && shown["status"]["state"] == "running");
        let engine = env.engine(host);
        let filter = "--filter label=postroad.workload=shop --filter name=shop-web";
        let web = engine.run(&format!("docker ps --quiet {filter}"));
        let output = engine.run(&format!("docker exec {web} sh -c 'echo $PASSWORD $(cat /run/secrets/key)'"));
        assert_eq!(output, "hu$h sesame");
        assert_eq!(engine.run(&format!("docker port {web}")).rsplit(':').next(), Some(port));
    }
    assert_eq!(home.inspect("shop-web.original-of-shop")["State"]["Running"], false);
}
