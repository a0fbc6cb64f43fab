//! Tests with a private registry, which runs on one of the test hosts.

use std::{collections::BTreeSet, fs, process::Child};

use postroad_actors::ports::engine::EngineErrorKind;
use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Product, Setup, compose_tool},
        image::Image,
    },
    programs,
};
use serde_json::json;

use super::{host::Host, setups};

/// The registry runs on host 0.
pub(super) const REGISTRY: &str = "10.97.0.1:5000";

/// The password of `ann` is `secret`.
const USERS: &str = "ann:$2b$04$yUU60613De2DwjB42I6J9eZJcYM4M/7M9oeHs8GYrZt4CV.Gs0YFy\n";

const HELPER: &str = r#"#!/bin/sh
if [ "$1 $(cat)" = "get 10.97.0.1:5000" ]; then echo '{"Username": "ann", "Secret": "secret"}'; exit; fi
echo "credentials not found in native keychain"; exit 1
"#;

pub(super) struct Registry(Child);

impl Registry {
    pub(super) fn start(env: &EngineEnv) -> Self {
        let engine = env.engine(0);
        let config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": engine.path("registry") } },
            "http": { "addr": REGISTRY },
            "auth": { "htpasswd": { "realm": "bed", "path": engine.path("users") } },
        });
        fs::write(engine.path("users"), USERS).unwrap();
        fs::write(engine.path("registry.yml"), config.to_string()).unwrap();
        let log = fs::File::create(engine.path("registry.log")).unwrap();
        let mut command = engine.command("docker-registry");
        command.args(["serve", "registry.yml"]).stdout(log.try_clone().unwrap()).stderr(log);
        let registry = Self(command.spawn().unwrap());
        env.eventually("the registry listens", || engine.try_run("exec 3<>/dev/tcp/10.97.0.1/5000").is_ok());
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn log_in(host: &Host<'_>) {
    host.engine.run(&format!("echo secret | docker login --username ann --password-stdin {REGISTRY}"));
}

pub(super) fn push(builder: &Host<'_>, image: &Image) {
    builder.engine.load(image);
    builder.engine.run(&format!("docker push --quiet {0}; docker rmi {0}", image.name()));
}

#[test]
fn a_projects_pull_policy_is_followed_at_each_update() {
    let setup = Setup { arguments: vec!["--insecure-registry".to_owned(), REGISTRY.to_owned()], ..Setup::default() };
    let tools = programs::find(&["docker-registry"]).and_then(|_| compose_tool());
    let Some(mut env) = tools.and_then(|_| EngineEnv::with(&[setup])) else { return };
    env.start_fleet();
    let builder = Host::new(&env, 0);
    let name = format!("{REGISTRY}/web:stable");
    let _registry = Registry::start(&env);
    log_in(&builder);
    let deploy = |verb: &str, policy: &str| {
        let file = builder.engine.path("compose.yaml");
        fs::write(&file, format!("services: {{web: {{image: '{name}', pull_policy: {policy}}}}}")).unwrap();
        let flags = "--on ams-1 --mode available --prove-after 0";
        env.hosts.cli(0, &format!("workload {verb} shop --compose {} {flags}", file.display()))
    };
    let page = || env.hosts.cli(0, "workload exec shop -- cat /www/index.html").done()["stdout"].take();
    push(&builder, &Image::web(&name, "new"));
    deploy("add", "never").failed(1, "IMAGE_NOT_PINNED");
    builder.engine.load(&Image::web(&name, "old"));
    deploy("add", "missing").done();
    assert_eq!(page(), "old");
    deploy("set", "always").done();
    assert_eq!(page(), "new");
    // The last pull left the tag on the host.
    push(&builder, &Image::web(&name, "newest"));
    env.hosts.cli(0, &format!("workload set shop --image {name}")).done();
    assert_eq!(page(), "newest");
}

#[test]
fn image_that_a_host_once_pulled_is_looked_up_in_its_registry() {
    let setup = Setup { arguments: vec!["--insecure-registry".to_owned(), REGISTRY.to_owned()], ..Setup::default() };
    let tools = programs::find(&["docker-registry"]).and_then(|_| compose_tool());
    let Some(mut env) = tools.and_then(|_| EngineEnv::with(&[setup])) else { return };
    env.start_fleet();
    let builder = Host::new(&env, 0);
    let engine = builder.engine;
    let name = format!("{REGISTRY}/shop:latest");
    let registry = Registry::start(&env);
    log_in(&builder);
    push(&builder, &Image::web(&name, "old"));
    fs::write(engine.path("compose.yaml"), format!("name: shop\nservices: {{web: {{image: '{name}'}}}}")).unwrap();
    engine.run(&format!("docker pull --quiet {name}; docker-compose up --detach --pull never"));
    env.hosts.cli(0, "workload adopt shop --on ams-1 --prove-after 0 --yes").done();
    let local_id = || engine.run(&format!("docker image inspect --format '{{{{.Id}}}}' {name}"));
    let pulled = local_id();
    let deploy = || env.hosts.cli(0, &format!("workload set shop --image {name}"));
    let page = || engine.run("docker exec shop-web-1 cat /www/index.html");

    for version in ["new", "newest"] {
        // This host also plays the builder, so its tag is put back after the push.
        engine.load(&Image::web(&name, version));
        engine.run(&format!("docker push --quiet {name}; docker rmi {name}; docker tag {pulled} {name}"));
        deploy().done();
        assert_eq!((page().as_str(), local_id()), (version, pulled.clone()));
    }

    drop(registry);
    let error = deploy().failed(1, "IMAGE_NOT_CHECKED");
    assert!(!error.contains("pull_policy") && !error.contains("@sha256:"), "the host's image is older: {error}");
    let error =
        env.hosts.cli(0, &format!("workload add other --image {name} --on ams-1")).failed(1, "IMAGE_NOT_CHECKED");
    assert!(error.contains(&format!("{REGISTRY}/shop@sha256:")), "{error}");
    // An image that was built on the host is not looked up.
    engine.load(&Image::web(&name, "local"));
    deploy().done();
    assert_eq!(page(), "local");
}

#[test]
fn a_service_with_data_keeps_its_image_when_its_tag_moves() {
    let setup = Setup { arguments: vec!["--insecure-registry".to_owned(), REGISTRY.to_owned()], ..Setup::default() };
    let tools = programs::find(&["docker-registry"]).and_then(|_| compose_tool());
    let Some(mut env) = tools.and_then(|_| EngineEnv::with(&[setup])) else { return };
    env.start_fleet();
    let builder = Host::new(&env, 0);
    let database = format!("{REGISTRY}/db:16");
    let registry = Registry::start(&env);
    let engine = builder.engine;
    log_in(&builder);
    let deploy = |verb: &str, color: &str, policy: &str, more: &str| {
        let file = engine.path("compose.yaml");
        let db = format!("{{image: '{database}', pull_policy: {policy}, volumes: ['data:/data']}}");
        let web = format!("{{image: 'web:1', environment: {{COLOR: {color}}}}}");
        fs::write(&file, format!("services: {{db: {db}, web: {web}}}\nvolumes: {{data: {{}}}}")).unwrap();
        let flags = "--on ams-1 --service web --port 80 --prove-after 0";
        let output = env.hosts.cli(0, &format!("workload {verb} shop --compose {} {flags} {more}", file.display()));
        assert_eq!(output.exit, 0, "{}", output.text);
        output.text
    };
    let page = |service: &str| engine.run(&format!("docker exec shop-{service}-1 cat /www/index.html"));
    let process = || engine.inspect("shop-db-1")["State"]["Pid"].take();
    push(&builder, &Image::web(&database, "16.1"));
    engine.load(&Image::web("web:1", "one"));
    deploy("add", "red", "missing", "");
    let first = process();

    push(&builder, &Image::web(&database, "16.2"));
    engine.load(&Image::web("web:1", "two"));
    let update = format!("workload set shop --image {database}");
    let kept = format!("db keeps its current image of {database}. To update it: postroad {update}");
    let plan = deploy("set", "green", "missing", "--dry-run");
    let listed = [kept.as_str(), "~ web: environment.COLOR", "~ web: image", "! web has downtime"];
    assert!(listed.iter().all(|line| plan.contains(line)) && !plan.contains("db has downtime"), "{plan}");
    assert_eq!(page("web"), "one", "a dry run should change nothing");
    let output = deploy("set", "green", "missing", "");
    assert!(listed.iter().all(|line| output.contains(line)), "{output}");
    assert_eq!((page("web"), page("db"), process()), ("two".to_owned(), "16.1".to_owned(), first.clone()));

    drop(registry);
    deploy("set", "blue", "missing", "");
    assert_eq!((engine.run("docker exec shop-web-1 sh -c 'echo $COLOR'"), process()), ("blue".to_owned(), first));

    let _registry = Registry::start(&env);
    deploy("set", "blue", "missing, environment: [SMTP=b]", "");
    assert_eq!(engine.run("docker exec shop-db-1 sh -c 'echo $SMTP'"), "b");
    assert_eq!(page("db"), "16.1", "a changed setting should not upgrade the database");
    env.hosts.cli(0, &update).done();
    assert_eq!(page("db"), "16.2");
    push(&builder, &Image::web(&database, "16.3"));
    assert!(!deploy("set", "blue", "always", "").contains("db keeps"));
    assert_eq!(page("db"), "16.3");
}

// AV-5
#[test]
fn images_come_from_a_private_registry_by_digest() {
    let mut setups = setups();
    setups.retain(|setup| setup.product == Product::Docker);
    for setup in &mut setups {
        setup.arguments.extend(["--insecure-registry".to_owned(), REGISTRY.to_owned()]);
    }
    let Some(env) = programs::find(&["docker-registry"]).and_then(|_| EngineEnv::with(&setups)) else { return };
    let hosts: Vec<Host<'_>> = (0..setups.len()).map(|number| Host::new(&env, number)).collect();
    let (builder, standbys) = hosts.split_first().unwrap();
    let name = format!("{REGISTRY}/shop/web:stable");
    let registry = Registry::start(&env);
    log_in(builder);
    push(builder, &Image::web(&name, "one"));

    // Pinning queries the registry every time, because it does not leave the operator's tag behind.
    let first = builder.pin(&name, None).unwrap();
    assert!(
        first.upstream.as_ref().is_some_and(|at| at.starts_with(&format!("{REGISTRY}/shop/web@sha256:"))),
        "{first:?}"
    );
    assert_eq!(builder.find(&name), Ok(None));
    push(builder, &Image::web(&name, "two"));
    let second = builder.pin(&name, None).unwrap();
    assert!(second.digest != first.digest && second.upstream != first.upstream, "{second:?}");
    assert_eq!(builder.pin(first.upstream.as_ref().unwrap(), None).unwrap().digest, first.digest);
    let absent = builder.pin(&format!("{REGISTRY}/shop/web:absent"), None).unwrap_err();
    assert!(!absent.is_transient() && absent.message.contains("could not be pulled"), "{absent:?}");

    for standby in standbys {
        let refusal = standby.ensure(&first, Some(vec![])).unwrap_err();
        assert!(refusal.message.contains(&format!("run `docker login {REGISTRY}`")), "{refusal:?}");
        fs::write(standby.engine.path("client/config.json"), r#"{"credsStore": "bed"}"#).unwrap();
        let refusal = standby.ensure(&first, Some(vec![])).unwrap_err();
        assert!(refusal.message.contains("docker-credential-bed is not in the node's PATH"), "{refusal:?}");
        assert_eq!(standby.listing(), BTreeSet::new(), "a failed pull should change nothing");
        standby.engine.install("docker-credential-bed", HELPER);
        // The tag now points to another image, and the registry is preferred over other hosts.
        assert_eq!(standby.get(&first, builder), 0);
        assert_eq!(standby.page(&first), "one");
        assert_eq!(standby.pin(&name, None).as_ref(), Ok(&second), "on host {}", standby.number);
        standby.clean_up(&[&first, &second]);
        standby.clean_up(&[]);
        assert_eq!(standby.listing(), BTreeSet::new(), "on host {}", standby.number);
    }

    // While the registry is down, a host waits for it or gets the image from another host.
    drop(registry);
    for standby in standbys {
        assert_eq!(standby.ensure(&first, Some(vec![])).unwrap_err().kind, EngineErrorKind::Unavailable);
        assert!(standby.get(&second, builder) > 0);
    }
    let _registry = Registry::start(&env);
    for standby in standbys {
        assert_eq!(standby.ensure(&first, Some(vec![])), Ok(0));
        assert_eq!(standby.page(&first) + &standby.page(&second), "onetwo");
        // The containerd store left this image incomplete, because it already had the first layer uncompressed.
        let again = standby.pin(first.upstream.as_ref().unwrap(), None).unwrap();
        assert_eq!((&again.upstream, &again.platform), (&first.upstream, &first.platform));
        assert!(again.digest == first.digest || first.upstream.as_ref().unwrap().ends_with(&again.digest), "{again:?}");
        assert_eq!(builder.ensure(&again, Some(vec![])), Ok(0));
        standby.clean_up(&[&first, &second, &again]);
    }

    // An image that was pinned for another platform is pulled from the registry, if that has this platform too.
    let [native, foreign, other, both, neither] =
        ["native", "foreign", "other", "both", "neither"].map(|tag| format!("{REGISTRY}/multi:{tag}"));
    push(builder, &Image::web(&native, "native"));
    push(builder, &Image::web(&foreign, "foreign").architecture("riscv64"));
    push(builder, &Image::web(&other, "other").architecture("s390x"));
    for (index, part) in [(&both, &native), (&neither, &other)] {
        let create = format!("docker manifest create --insecure {index} {foreign} {part}");
        builder.engine.run(&format!("{create}; docker manifest push --insecure {index}"));
    }
    for (name, is_suited) in [(&both, true), (&neither, false), (&foreign, false)] {
        builder.engine.run(&format!("docker pull --quiet --platform linux/riscv64 {name}"));
        let pinned = builder.pin(name, None).unwrap();
        assert!(pinned.platform == "linux/riscv64" && pinned.upstream.is_some(), "{pinned:?}");
        builder.engine.run(&format!("docker rmi {name}"));
        for standby in standbys {
            standby.clean_up(&[&first, &second]);
            let before = standby.listing();
            let ensured = standby.ensure(&pinned, Some(vec![builder.offering(&pinned)]));
            if is_suited {
                assert_eq!((ensured, standby.page(&pinned).as_str()), (Ok(0), "native"));
            } else {
                let refusal = ensured.expect_err(&format!("{name} on host {}", standby.number));
                assert!(!refusal.is_transient() && refusal.message.contains("is for linux/riscv64"), "{refusal:?}");
                assert_eq!(standby.listing(), before);
            }
        }
    }
}
