//! Tests deploying from a machine without a node: its images, its files, and the nodes that the command chooses.

use std::{env, fs, process::Command};

use postroad_api::{
    endpoint,
    types::{CommandStart, hosts::ImagePush},
};
use postroad_client::Client;
use postroad_cluster::workload::container::PinnedImage;
use postroad_host::api::frames::Frame;
use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Engine, Product, Setup, compose_tool},
        image::Image,
        newer::{self, ImageStore},
    },
    hosts::CommandOutput,
};
use serde_json::{Value, json};

/// The allowed overhead of a push beyond its new layers.
const OVERHEAD_BYTES: u64 = 20_000;

/// A registry address on the hosts' loopback where nothing listens, so that no test contacts an external registry.
const NOWHERE: &str = "127.0.0.1:1";

/// The control node has no engine. The other two hosts have an engine and an ingress.
pub(crate) struct FleetWithLaptop {
    pub(crate) env: EngineEnv,
    laptop: EngineEnv,
}

impl FleetWithLaptop {
    fn new(setup: &Setup) -> Option<Self> {
        Self::with([setup.clone(), setup.clone()], setup.clone())
    }

    pub(crate) fn with([first, second]: [Setup; 2], laptop: Setup) -> Option<Self> {
        compose_tool()?;
        let mut env = EngineEnv::with(&[Setup { product: Product::None, ..Setup::default() }, first, second])?;
        env.hosts.configure(0, "");
        for host in 1..3 {
            env.configure(host, "[http]\nlisten = \"0.0.0.0:80\"\nlisten_tls = \"0.0.0.0:443\"\n");
        }
        env.start_fleet();
        let laptop = EngineEnv::with(&[laptop])?;
        // Real SSH is tested separately. This fake runs the remote command on the control node.
        let ssh = format!(
            "#!/bin/bash\nfor word; do [ \"$word\" != -G ] || exec echo hostname ams-1; done\nexec {} sh -c \"$word\"\n",
            env.engine(0).path("enter").display()
        );
        laptop.engine(0).install("ssh", &ssh);
        Some(Self { env, laptop })
    }

    pub(crate) fn local(&self) -> &Engine {
        self.laptop.engine(0)
    }

    fn command(&self, line: &str) -> Command {
        let local = self.local();
        let mut command = Command::new(&self.env.hosts.programs[0]);
        command.env_clear().current_dir(local.path("")).env("HOME", local.path(""));
        command.env("PATH", format!("{}:{}", local.path("bin").display(), env::var("PATH").unwrap()));
        command.env("DOCKER_HOST", format!("unix://{}", local.socket().display()));
        command.env("DOCKER_CONFIG", local.path("client")).env("DOCKER_BUILDKIT", "0");
        command.env("POSTROAD_CONTEXT", "root@ams-1").args(["--json", "workload"]).args(line.split_whitespace());
        command
    }

    fn run(&self, command: &mut Command) -> CommandOutput {
        let output = command.output().unwrap();
        let mut text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
        if !output.status.success() {
            text += &self.env.logs();
        }
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
    }

    pub(crate) fn cli(&self, line: &str) -> CommandOutput {
        self.run(&mut self.command(line))
    }

    /// Waits until both ingresses respond with this text.
    fn serves(&self, path: &str, text: &str) {
        let get = format!("curl -sf --noproxy '*' -H 'Host: shop.test' http://127.0.0.1{path}");
        for host in 1..3 {
            self.env.eventually(text, || self.env.engine(host).try_run(&get).is_ok_and(|page| page == text));
        }
    }
}

fn sent(workload: &Value) -> u64 {
    workload["pushed"].as_array().unwrap().iter().map(|push| push["bytes"].as_u64().unwrap()).sum()
}

#[test]
fn name_of_pushed_image_is_not_looked_up_on_docker_hub() {
    let Some(fleet) = FleetWithLaptop::new(&Setup::default()) else { return };
    fleet.local().load(&Image::web("shop/web:1", "one"));
    let file = "[workload]\nname = \"shop\"\nimage = \"shop/web:1\"\nprove_after_seconds = 0\n";
    fs::write(fleet.local().path("shop.toml"), file).unwrap();
    let pushed = fleet.cli("apply shop.toml --push --yes").done();

    let again = fleet.cli("apply shop.toml --yes");
    assert!(again.json["warnings"].to_string().contains("is not looked up there"), "{}", again.text);
    assert_eq!(again.done()["spec"]["containers"], pushed["spec"]["containers"]);
}

#[test]
fn push_sends_only_missing_layers_and_changes_no_tags_on_host() {
    let Some(fleet) = FleetWithLaptop::new(&Setup::default()) else { return };
    let first = Image::web("web:1", "one").noise(1, 3_000_000);
    fleet.local().load(&first);
    fleet.env.load(&Image::web("web:1", "the operator's own"));
    let id = |host| fleet.env.engine(host).run("docker image inspect --format {{.Id}} web:1");
    let own = [1, 2].map(id);

    let add = "add shop --image web:1 --port 80 --url http://shop.test --replicas 2 --prove-after 0 --push";
    let added = fleet.cli(add).done();
    assert!(
        (3_000_000..3_200_000).contains(&sent(&added)),
        "the busybox layer should not be sent again: {}",
        added["pushed"]
    );
    assert_eq!(added["spec"]["on"], json!([]));
    assert_eq!(added["spec"]["from"], json!({ "fra-1": "http://shop.test", "par-1": "http://shop.test" }));
    let values: Vec<_> =
        added["dns_records"].as_array().unwrap().iter().map(|record| record["value"].clone()).collect();
    assert_eq!(values, [1, 2].map(|host| json!(fleet.env.hosts.address(host).split(':').next())));
    fleet.serves("/", "one");

    fleet.local().load(&first.renamed("web:1").layer(&[("/www/index.html", "two")]).noise(2, 100_000));
    let second = fleet.cli("set shop --image web:1 --push").done();
    assert!((100_000..100_000 + OVERHEAD_BYTES).contains(&sent(&second)), "{}", second["pushed"]);
    fleet.serves("/", "two");
    assert!(sent(&fleet.cli("set shop --image web:1 --push").done()) < OVERHEAD_BYTES);
    assert_eq!([1, 2].map(id), own);

    fleet.local().load(&Image::web("web:3", "three").architecture("riscv64"));
    let refusal = fleet.cli("set shop --image web:3 --push").failed(3, "IMAGE_PLATFORM");
    assert!(refusal.contains("linux/riscv64") && refusal.contains("DOCKER_DEFAULT_PLATFORM=linux/"), "{refusal}");
    assert!(fleet.cli("set shop --image web:4 --push").failed(1, "PUSH_FAILED").contains("image web:4 was not found"));
    let mut stopped = fleet.command("set shop --image web:1 --push");
    let refusal = fleet.run(stopped.env("DOCKER_HOST", "unix:///nonexistent")).failed(1, "PUSH_FAILED");
    assert!(refusal.contains("need Docker on this machine"), "{refusal}");
    fleet.serves("/", "two");

    // A containerd store holds this layer with a different compression, and must still forward the image.
    let root = fleet.local().path("root.tar").display().to_string();
    fleet.local().load(&Image::web("web:5", "five"));
    fleet.local().run(&format!(
        r#"docker export --output {root} $(docker create web:5)
           docker import --change 'CMD ["/bin/httpd", "-f", "-h", "/www"]' {root} web:6"#
    ));
    for host in 1..3 {
        fleet.env.engine(host).run(&format!("docker import {root} base:1"));
    }
    let output = fleet.cli("set shop --image web:6 --push --stop-timeout 1");
    assert_eq!(output.done()["pushed"].as_array().unwrap().len(), 1);
    fleet.serves("/", "five");
}

#[test]
fn forged_manifest_cannot_redefine_existing_image_on_host() {
    // Only in the classic store is an image's id the digest of its configuration.
    let Some(fleet) = newer::setup(ImageStore::Classic).and_then(|setup| FleetWithLaptop::new(&setup)) else { return };
    let engine = fleet.env.engine(1);
    engine.load(&Image::web("web:1", "one"));
    let id = engine.run("docker image inspect --format {{.Id}} web:1");
    // This manifest references the configuration of the host's image, but none of its layers.
    let manifest = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.docker.distribution.manifest.v2+json","config":{{"mediaType":"application/vnd.docker.container.image.v1+json","digest":"{id}","size":1}},"layers":[]}}"#
    );
    let digest = format!("sha256:{}", data_encoding::HEXLOWER.encode(&postroad_trust::sha256(&[manifest.as_bytes()])));
    let reference = "web:1".to_owned();
    let platform = "linux/amd64".to_owned();
    let image = PinnedImage { reference, digest: digest.clone(), upstream: None, platform, size: 1 };
    let request = endpoint::WORKLOAD_PUSH.with("other", &ImagePush { node: "fra-1".to_owned(), image });
    let client = Client::new(fleet.env.hosts.path("data-0/api.sock"), String::new());
    let end = postroad_client::runtime().unwrap().block_on(async {
        let mut host = client.upgrade(&request, CommandStart::PROTOCOL).await.unwrap();
        let response = [&[0][..], &(manifest.len() as u64).to_be_bytes(), manifest.as_bytes()].concat();
        // A single stored (uncompressed) deflate block.
        let length = response.len() as u16;
        let packed = [&[1][..], &length.to_le_bytes(), &(!length).to_le_bytes(), &response].concat();
        Frame::Input(packed.into()).write(&mut host).await.unwrap();
        loop {
            match Frame::read(&mut host).await.unwrap() {
                Frame::Output(_) => {}
                last => return last,
            }
        }
    });
    assert!(
        matches!(&end, Frame::Failed(failure) if failure.message.contains("do not match the declared layers")),
        "{end:?}"
    );
    let added = fleet.cli("add shop --image web:1 --port 80 --url http://shop.test --replicas 2").done();
    assert_ne!(added["spec"]["containers"]["images"][""]["digest"], digest);
    fleet.serves("/", "one");
}

const PROJECT: &str = r#"services:
  web:
    build: .
    ports: ["80:80"]
    volumes: ["./motd:/www/motd:ro", "${DATA:-./data}:/www/data", "cache:/cache"]
volumes:
  cache:
"#;

#[test]
fn project_is_built_stays_with_its_data_and_uses_no_laptop_paths() {
    let Some(fleet) = FleetWithLaptop::new(&Setup::default()) else { return };
    let local = fleet.local();
    local.load(&Image::web("base:1", "base"));
    local.run(
        r#"mkdir -p shop/data; cd shop; echo one >page; echo hello >motd; echo seed >data/row; docker volume create shop_cache
           printf 'FROM base:1\nCOPY page /www/index.html\n' >Dockerfile
           echo '{"proxies":{"default":{"httpProxy":"http://127.0.0.1:1"}}}' >../client/config.json"#,
    );
    fs::write(local.path("shop/compose.yaml"), PROJECT).unwrap();
    // A previously chosen CA is kept, even if it was disabled.
    fleet.env.hosts.cli(0, &format!("certificate enable https://{NOWHERE}/directory --agree-terms")).done();
    fleet.env.hosts.cli(0, "certificate disable").done();

    let add = "add shop --compose shop/compose.yaml --port 80 --prove-after 0 --url http://shop.test \
               --url https://secure.test --yes";
    assert!(fleet.cli(add).failed(1, "IMAGE_NOT_PINNED").contains("add --build"));
    // The hosts share this machine's files, so a path is missing on them only if it does not exist anywhere.
    let mut at_home = fleet.command(&format!("{add} --build"));
    let refusal = fleet.run(at_home.env("DATA", "~/elsewhere")).failed(3, "AVAILABILITY_HAS_MOUNTS");
    assert!(refusal.contains("a path on this machine") && !local.path("elsewhere").exists(), "{refusal}");
    let mut preview = fleet.command("check shop --compose shop/compose.yaml --port 80");
    let checked = fleet.run(preview.env("DATA", "~/elsewhere"));
    assert!(checked.text.contains("use a path relative to the Compose file"), "{}", checked.text);

    let output = fleet.cli(&format!("{add} --build"));
    for line in ["most free memory", "./data was copied", "shop_cache on this machine is not", "ingress on"] {
        assert!(output.text.contains(line), "{line}: {}", output.text);
    }
    let home = output.done()["spec"]["on"].clone();
    for (path, text) in [("/", "one"), ("/motd", "hello"), ("/data/row", "seed")] {
        fleet.serves(path, text);
    }
    assert_eq!(fleet.env.hosts.cli(0, "certificate list").done()["directory"], Value::Null);
    let engine = fleet.env.engine(fleet.env.host_of(home[0].as_str().unwrap()));
    let replica = engine.run("docker ps -q --filter label=postroad.workload=shop");
    assert!(!engine.run(&format!("docker exec {replica} sh -c 'echo live >/www/data/row; env'")).contains("proxy"));

    // A file that lists no nodes keeps the node. Without a flag, it also keeps the image.
    let file = "[workload]\nname = \"shop\"\ncompose = \"compose.yaml\"\nport = 80\nprove_after_seconds = 0\n\
                url = [\"http://shop.test\"]\n";
    fs::write(local.path("shop/shop.toml"), file).unwrap();
    local.run("echo two >shop/page; echo again >shop/motd");
    assert_eq!(fleet.cli("apply shop/shop.toml --yes").done()["spec"]["on"], home);
    fleet.serves("/motd", "again");
    fleet.serves("/", "one");
    assert!(sent(&fleet.cli("apply shop/shop.toml --yes --build").done()) < OVERHEAD_BYTES);
    fleet.serves("/", "two");
    assert!(fleet.cli("apply shop/shop.toml").exit == 0, "an apply without changes should not ask for confirmation");

    // A workload that is added again gets its data back.
    fleet.cli("stop shop").done();
    fleet.cli("remove shop --yes").done();
    let output = fleet.cli(&format!("{add} --push"));
    assert!(output.text.contains("which already has its data"), "{}", output.text);
    assert_eq!(output.done()["spec"]["on"], home);
    fleet.serves("/data/row", "live");
}
