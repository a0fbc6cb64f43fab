//! Tests Docker's containerd image store, alone and together with the classic store.

use std::fs;

use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Engine, Product, Setup, compose_tool},
        image::Image,
        newer::{self, ImageStore},
    },
    programs,
};
use serde_json::json;

use super::{
    LAYER_BYTES, NEW_LAYER_BYTES, OVERHEAD_BYTES,
    host::Host,
    registry::{REGISTRY, Registry, log_in, push},
};
use crate::push::FleetWithLaptop;

/// Host 0 has the classic store, which pushes compressed layers to a registry. The others have the containerd store.
fn registry_env(count: usize) -> Option<EngineEnv> {
    programs::find(&["docker-registry"])?;
    let mut setups = vec![newer::setup(ImageStore::Containerd)?; count];
    setups[0] = Setup::default();
    for setup in &mut setups {
        setup.arguments.push(format!("--insecure-registry={REGISTRY}"));
    }
    EngineEnv::with(&setups)
}

/// Builds a web server whose page is `built`, as `docker build` does with these options.
fn build(engine: &Engine, options: &str) {
    let dockerfile = r#"FROM scratch
COPY busybox /bin/busybox
COPY page /www/index.html
CMD ["/bin/busybox", "httpd", "-f", "-h", "/www"]
"#;
    fs::create_dir_all(engine.path("shop")).unwrap();
    fs::write(engine.path("shop/Dockerfile"), dockerfile).unwrap();
    engine.run(&format!(
        "ln -sf ../../bin/docker-buildx client/cli-plugins/; cd shop; cp $(command -v busybox) .; echo built >page
         docker buildx build {options} ."
    ));
}

#[test]
fn pulled_image_with_volume_runs_alongside_image_with_same_base() {
    let Some(mut env) = compose_tool().and_then(|_| registry_env(2)) else { return };
    env.start_fleet();
    let _registry = Registry::start(&env);
    let [builder, home] = [0, 1].map(|number| Host::new(&env, number));
    log_in(&builder);
    log_in(&home);
    let database = format!("{REGISTRY}/db:1");
    push(&builder, &Image::web(&database, "db").set("Volumes", json!({ "/db": {} })));
    // Its base arrives uncompressed, as it does in a push.
    home.engine.load(&Image::web("web:1", "one"));

    let file = home.engine.path("compose.yaml");
    fs::write(&file, format!("services: {{web: {{image: 'web:1'}}, db: {{image: '{database}'}}}}")).unwrap();
    let add = format!("workload add shop --compose {} --on fra-1 --prove-after 0 --yes", file.display());
    let added = env.hosts.cli(0, &add).done();
    assert_eq!(added["spec"]["containers"]["mounts"][0]["target"], "/db", "{added}");
    assert_eq!(env.hosts.cli(0, "workload exec shop --service db -- cat /www/index.html").done()["stdout"], "db");
    assert!(home.engine.inspect("postroad-image-probe").is_null());
}

// These engines give a digest to every image, so only the registry can tell whether an image came from there.
#[test]
fn podman_and_containerd_store_look_up_only_images_from_the_registry() {
    let insecure = format!("--insecure-registry={REGISTRY}");
    let Some(containerd) = programs::find(&["docker-registry"]).and_then(|_| newer::setup(ImageStore::Containerd))
    else {
        return;
    };
    let allow_http = r#"mkdir -p .config/containers
        printf '[[registry]]\nlocation = "10.97.0.1:5000"\ninsecure = true\n' >.config/containers/registries.conf"#;
    let mut setups = [Setup::default(), containerd, Setup::default()];
    setups[0].arguments.push(insecure.clone());
    setups[1].arguments.push(insecure);
    setups[2] = Setup { product: Product::Podman, at_boot: Some(allow_http), ..Setup::default() };
    let Some(mut env) = EngineEnv::with(&setups) else { return };
    env.start_fleet();
    let _registry = Registry::start(&env);
    let builder = Host::new(&env, 0);
    log_in(&builder);
    for (number, node) in [(1, "fra-1"), (2, "par-1")] {
        let host = Host::new(&env, number);
        let name = format!("{REGISTRY}/{node}:latest");
        let deploy = |verb: &str| {
            let flags = format!("--image {name} --on {node} --mode available --prove-after 0");
            env.hosts.cli(0, &format!("workload {verb} on-{node} {flags}")).done();
            env.hosts.cli(0, &format!("workload exec on-{node} -- cat /www/index.html")).done()["stdout"].take()
        };
        // Podman cannot log in to a registry without TLS, so the hosts get the builder's credentials.
        fs::copy(builder.engine.path("client/config.json"), host.engine.path("client/config.json")).unwrap();
        push(&builder, &Image::web(&name, "old"));
        host.engine.run(&format!("docker pull --quiet {name}"));
        push(&builder, &Image::web(&name, "new"));
        assert_eq!(deploy("add"), "new", "on {node}");
        host.engine.load(&Image::web(&name, "local"));
        assert_eq!(deploy("set"), "local", "on {node}");
    }
}

#[test]
fn host_forwards_image_whose_base_it_pulled() {
    let Some(env) = registry_env(3) else { return };
    let _registry = Registry::start(&env);
    let [builder, first, late] = [0, 1, 2].map(|number| Host::new(&env, number));
    let base = Image::web(&format!("{REGISTRY}/base:1"), "base").noise(1, LAYER_BYTES);
    log_in(&builder);
    push(&builder, &base);
    for host in [&first, &late] {
        log_in(host);
        host.engine.run(&format!("docker pull --quiet {}", base.name()));
    }
    // The second version finds the blobs of the first in the store.
    for version in [2, 3] {
        let pinned = builder.build(&base.renamed(&format!("web:{version}")).noise(version, NEW_LAYER_BYTES));
        for sent in [first.get(&pinned, &builder), late.get(&pinned, &first)] {
            assert!(sent < NEW_LAYER_BYTES + OVERHEAD_BYTES, "{sent} bytes for version {version}");
        }
        assert_eq!(late.page(&pinned), "base");
    }
}

#[test]
fn adopts_project_after_rebuild_that_changed_only_image_id() {
    let setup = compose_tool().and_then(|_| newer::setup(ImageStore::Containerd));
    let Some(mut env) = setup.and_then(|setup| EngineEnv::with(&[setup])) else { return };
    env.start_fleet();
    let engine = env.engine(0);
    build(engine, "--provenance=true --tag web:1");
    fs::write(engine.path("shop/compose.yaml"), "services: {web: {image: 'web:1'}}").unwrap();
    engine.run("cd shop; docker-compose up --detach --pull never");
    build(engine, "--provenance=true --tag web:1");
    let original = engine.inspect("shop-web-1");
    assert_ne!(original["Image"], engine.run("docker image inspect --format {{.Id}} web:1"));

    env.hosts.cli(0, "workload adopt shop --on ams-1 --service web --port 80 --prove-after 1 --yes").done();
    assert_eq!(engine.inspect("shop-web-1")["State"]["Pid"], original["State"]["Pid"]);
}

/// The first host runs Docker 20.10 from Debian 12.
#[test]
fn an_image_with_zstd_layers_runs_on_a_classic_store_that_can_unpack_it() {
    let Some(laptop) = newer::setup(ImageStore::Containerd) else { return };
    let Some(classic) = newer::setup(ImageStore::Classic) else { return };
    let Some(fleet) = FleetWithLaptop::with([Setup::default(), classic], laptop) else { return };
    build(fleet.local(), "--output type=image,name=web:1,compression=zstd,force-compression=true");
    let add = "add shop --image web:1 --port 80 --url http://shop.test --prove-after 0 --push";

    let refusal = fleet.cli(&format!("{add} --on fra-1")).failed(1, "PUSH_FAILED");
    assert!(refusal.contains("zstd") && refusal.contains("Upgrade Docker"), "{refusal}");
    fleet.cli(&format!("{add} --on par-1")).done();
    let page = fleet.env.hosts.cli(0, "workload exec shop -- /bin/busybox cat /www/index.html").done();
    assert_eq!(page["stdout"], "built\n");
}

#[test]
fn push_needs_space_on_containerd_disk() {
    let Some(roomy) = newer::setup(ImageStore::Containerd) else { return };
    let small =
        Setup { at_boot: Some("mkdir containerd; mount -t tmpfs -o size=100m small containerd"), ..roomy.clone() };
    let Some(fleet) = FleetWithLaptop::with([small, roomy], Setup::default()) else { return };
    fleet.local().load(&Image::web("web:1", "one"));
    let add = "add shop --image web:1 --port 80 --prove-after 0 --push";

    let refusal = fleet.cli(&format!("{add} --on fra-1")).failed(1, "PUSH_FAILED");
    assert!(refusal.contains(&fleet.env.engine(1).path("containerd").display().to_string()), "{refusal}");
    fleet.cli(&format!("{add} --on par-1")).done();
}

#[test]
fn build_deploys_the_new_image_even_if_the_builder_has_its_own_store() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    env.load(&Image::web("site:latest", "old"));
    env.load(&Image::web("cache:1", "new"));
    env.start_fleet();
    // Imitate a buildx builder whose result reaches the engine only with `--load`.
    let docker = programs::find(&["docker"]).unwrap().remove(0);
    let script = format!(
        "#!/bin/sh
         case \"$*\" in
             'build --help') echo '  --load  Shorthand for --output=type=docker' ;;
             build*--load*) exec {docker} tag cache:1 site:latest ;;
             build*) ;;
             *) exec {docker} \"$@\" ;;
         esac",
        docker = docker.display()
    );
    env.engine(0).install("docker", &script);
    env.hosts.cli(0, "workload add site --image site:latest --build --on ams-1 --prove-after 0 --yes").done();
    assert_eq!(env.hosts.cli(0, "workload exec site -- cat /www/index.html").done()["stdout"], "new");
}
