//! Tests images on real container engines: pinning, transfers between hosts, and cleanup.

mod host;
mod registry;
mod stores;

use std::fs;

use postroad_actors::ports::engine::EngineErrorKind;
use postroad_services::workload::docker::images::local_name;
use postroad_test_support::engines::{
    EngineEnv,
    engine::{Product, Setup},
    image::Image,
    newer::{self, ImageStore},
};
use serde_json::{Value, json};

use self::host::{Host, Source};

const LAYER_BYTES: usize = 2 << 20;
const NEW_LAYER_BYTES: usize = 100_000;

/// The allowed overhead of a transfer beyond its layers: the manifest, the configuration, and archive padding.
const OVERHEAD_BYTES: usize = 10_000;

/// Two hosts with this machine's Docker, one with Podman, and one with a newer Docker and its containerd image store.
fn setups() -> Vec<Setup> {
    let podman = Setup { product: Product::Podman, ..Setup::default() };
    [Setup::default(), Setup::default(), podman].into_iter().chain(newer::setup(ImageStore::Containerd)).collect()
}

// AV-7, with `images_come_from_a_private_registry_by_digest` and
// `push_skips_hosts_of_other_platforms_and_fails_if_none_remain`.
#[test]
fn images_transfer_between_engines_without_registry() {
    let setups = setups();
    let Some(env) = EngineEnv::with(&setups) else { return };
    let hosts: Vec<Host<'_>> = (0..setups.len()).map(|number| Host::new(&env, number)).collect();
    a_version_costs_its_new_layers(&hosts);
    every_engine_pins_an_image_alike(&hosts);
    wrong_requests_and_wrong_bytes_change_nothing(&hosts[0], &hosts[1]);
    for host in &hosts[1..] {
        only_own_images_are_cleaned_up(&env, &hosts[0], host);
    }
}

fn a_version_costs_its_new_layers(hosts: &[Host<'_>]) {
    let check = json!({ "Test": ["CMD", "true"] });
    let base = Image::web("web:1", "one").noise(1, LAYER_BYTES).set("Healthcheck", check.clone());
    let next = |version: u64, page: &str| {
        base.renamed(&format!("web:{version}")).noise(version, NEW_LAYER_BYTES).layer(&[("/www/index.html", page)])
    };
    let first = hosts[0].build(&base);
    let second = hosts[0].build(&next(2, "two"));
    // Each host forwards the image that it received.
    for pair in hosts.windows(2) {
        let from = &pair[0];
        let to = &pair[1];
        assert_eq!(to.ensure(&first, None).unwrap_err().kind, EngineErrorKind::Missing);
        let whole = to.get(&first, from);
        let change = to.get(&second, from);
        println!("to host {}: {whole} bytes for the first version, {change} for the second", to.number);
        assert!((first.size as usize..first.size as usize + OVERHEAD_BYTES).contains(&whole), "{whole} of {first:?}");
        assert!(
            (NEW_LAYER_BYTES..NEW_LAYER_BYTES + OVERHEAD_BYTES).contains(&change),
            "{change} to host {}",
            to.number
        );
        assert_eq!(to.get(&second, from), 0);
        assert_eq!(to.page(&first) + &to.page(&second), "onetwo");
        let container = format!("docker create --pull never --network none {}", local_name(&second));
        let container = to.engine.run(&container);
        assert_eq!(
            to.engine.inspect(&container)["Config"]["Healthcheck"]["Test"],
            check["Test"],
            "on host {}",
            to.number
        );
        to.engine.api("DELETE", &format!("/containers/{container}"), &Value::Null);
        assert!(!to.listing().iter().any(|name| name.contains("/arriving/")), "{:?}", to.listing());
    }
    // The first host got its layers from the operator.
    let last = hosts.last().unwrap();
    let third = last.build(&next(3, "three"));
    let change = hosts[0].get(&third, last);
    assert!(change < NEW_LAYER_BYTES + 2 * OVERHEAD_BYTES, "{change}");
    assert_eq!(hosts[0].page(&third), "three");
    for host in hosts {
        let files = fs::read_dir(host.engine.path("images")).unwrap().map(|file| file.unwrap().file_name());
        assert_eq!(files.collect::<Vec<_>>(), ["tags.json"], "spool files should be unlinked");
    }
}

fn every_engine_pins_an_image_alike(hosts: &[Host<'_>]) {
    let image = Image::web("same:1", "same");
    let pinned = hosts[0].build(&image);
    for host in &hosts[1..] {
        assert_eq!(host.build(&image), pinned, "on host {}", host.number);
        assert_eq!(host.find("same:1"), hosts[0].find("same:1"), "on host {}", host.number);
        host.engine.run(&format!("docker rmi {}", local_name(&pinned)));
        assert_eq!(host.ensure(&pinned, None), Ok(0), "a lost tag should be restored on host {}", host.number);
    }
    // An adopted container may run an image whose tag now points to another image.
    let host = &hosts[0];
    let id = hosts[0].id(&pinned);
    assert_ne!(host.build(&image.script("true")).digest, pinned.digest);
    assert_ne!(host.find("same:1"), hosts[1].find("same:1"));
    assert_eq!(host.pin("same:1", Some(&id)).as_ref(), Ok(&pinned));
    assert_eq!(host.pin(&id[7..19], None).unwrap().digest, pinned.digest);
}

fn wrong_requests_and_wrong_bytes_change_nothing(from: &Host<'_>, to: &Host<'_>) {
    let pinned = from.build(&Image::web("private:1", "private").noise(4, LAYER_BYTES));
    let foreign = from.build(&Image::web("foreign:1", "foreign").architecture("riscv64"));
    let before = to.listing();
    assert!(to.pin("Web:1", None).unwrap_err().message.contains("is not a valid image name"));
    assert_eq!(to.pin("0123456789ab", None).unwrap_err().kind, EngineErrorKind::Missing);

    let refusal = to.ensure(&foreign, Some(vec![from.offering(&foreign)])).unwrap_err();
    assert!(
        refusal.kind == EngineErrorKind::Refused && refusal.message.contains("is for linux/riscv64"),
        "{refusal:?}"
    );

    let altering = |position| {
        let mut source = from.offering(&pinned);
        source.altered_byte = Some(position);
        source
    };
    let mut sources: Vec<Source> = vec![from.offering(&foreign), altering(100), altering(LAYER_BYTES / 2)];
    let refusal = to.ensure(&pinned, Some(sources.clone())).unwrap_err();
    for reason in [
        "from source-0: it does not have the image",
        "from source-1: the received manifest does not match the pinned image",
        "from source-2: the received data does not match the digest",
    ] {
        assert!(refusal.is_transient() && refusal.message.contains(reason), "{refusal:?}");
    }
    assert_eq!(to.listing(), before);
    sources.push(from.offering(&pinned));
    to.ensure(&pinned, Some(sources)).unwrap();
    assert_eq!(to.page(&pinned), "private");
}

fn only_own_images_are_cleaned_up(env: &EngineEnv, from: &Host<'_>, host: &Host<'_>) {
    let image = |name: &str| Image::web(&format!("{name}:1"), &format!("{name} on {}", host.number));
    let [kept, unused, in_use, tagged] = ["kept", "unused", "in-use", "tagged"].map(|name| {
        let pinned = from.build(&image(name));
        host.get(&pinned, from);
        pinned
    });
    // A newer build has taken the tag of the operator's image, so only the node's tag is left.
    let built = host.build(&image("built"));
    host.engine.load(&image("built").script("true"));
    let container = host.engine.run(&format!(
        "docker tag {} mine:1; docker create --pull never --network none {}",
        local_name(&tagged),
        local_name(&in_use)
    ));
    let all = [&kept, &unused, &in_use, &tagged, &built];
    let ids = all.map(|pinned| host.id(pinned));
    let images = || ids.each_ref().map(|id| !host.inspect(id).is_null());
    let tags = || all.map(|pinned| !host.inspect(&local_name(pinned)).is_null());
    let on_host = format!("on host {}", host.number);

    host.clean_up(&all[..4]);
    assert_eq!(tags(), [true; 5], "a recently pinned image should be kept; {on_host}");
    host.clean_up(&all);
    let before = host.listing();
    let restarted = Host::new(env, host.number);
    restarted.clean_up(&[&kept]);
    assert_eq!((images(), tags()), ([true, false, true, true, true], [true, false, true, false, false]), "{on_host}");
    // The containerd store derives a digest reference from whichever tag is left.
    let added: Vec<String> = host.listing().difference(&before).filter(|name| !name.contains('@')).cloned().collect();
    assert!(added.is_empty(), "{added:?} {on_host}");
    host.engine.api("DELETE", &format!("/containers/{container}"), &Value::Null);
    restarted.clean_up(&[&kept]);
    assert_eq!(images(), [true, false, false, true, true], "{on_host}");

    host.engine.run("docker image prune --force");
    assert_eq!(restarted.ensure(&kept, None), Ok(0), "{on_host}");
    // Podman's Docker API cannot prune them all.
    if host.engine.product() == Product::Podman {
        host.engine.run(&format!("docker rmi {}", local_name(&kept)));
    } else {
        host.engine.run("docker image prune --all --force");
    }
    assert_eq!(restarted.ensure(&kept, None).unwrap_err().kind, EngineErrorKind::Missing, "{on_host}");
    restarted.get(&kept, from);
    assert_eq!(restarted.page(&kept), format!("kept on {}", host.number));
}

// RP-38, with `only_the_hosts_of_a_workload_have_links_to_its_images`.
#[test]
fn locally_built_image_reaches_standbys_and_is_removed_with_workload() {
    let Some(env) = EngineEnv::fleet() else { return };
    let hosts = [0, 1, 2].map(|number| Host::new(&env, number));
    let pinned =
        |host: &Host<'_>| host.listing().iter().filter(|name| name.starts_with("postroad.invalid/web:")).count();
    let base = Image::web("web:1", "one").noise(1, LAYER_BYTES);
    env.engine(1).load(&base);
    env.hosts.cli(0, "workload add web --image web:1 --host fra-1 --on any --port 80 --prove-after 1").done();
    env.eventually("every host has the first version", || hosts.iter().all(|host| pinned(host) == 1));

    env.engine(2).load(&base.renamed("web:2").noise(2, NEW_LAYER_BYTES));
    env.hosts.cli(0, "workload set web --image web:2 --host par-1").done();
    env.eventually("every host has both versions", || hosts.iter().all(|host| pinned(host) == 2));
    for host in [0, 1] {
        let log = env.hosts.log(host);
        let line = log.lines().find(|line| line.contains("received an image") && line.contains("web:2")).expect(&log);
        let digits = line.split_once("bytes").expect(line).1.split(|ch: char| !ch.is_ascii_digit());
        let bytes: usize =
            digits.filter(|digits| !digits.is_empty()).map(|digits| digits.parse().unwrap()).next().unwrap();
        assert!(bytes < NEW_LAYER_BYTES + OVERHEAD_BYTES, "{line}");
    }

    env.hosts.cli(0, "workload stop web").done();
    env.hosts.cli(0, "workload remove web --yes").done();
    // A host keeps the images that it pinned itself for an hour.
    env.eventually("the received images are removed", || {
        hosts[0].listing().is_empty() && hosts.iter().all(|host| pinned(host) <= 1)
    });
    assert!(!hosts[1].inspect("web:1").is_null() && !hosts[2].inspect("web:2").is_null());
}

#[test]
fn rollback_to_image_pruned_everywhere_fails_immediately_with_reason() {
    let Some(env) = EngineEnv::fleet() else { return };
    let hosts = [0, 1, 2].map(|number| Host::new(&env, number));
    env.load(&Image::web("old:1", "one"));
    env.load(&Image::web("new:1", "two"));
    let flags = "--on fra-1 --on par-1 --replicas 2 --port 80 --prove-after 0";
    env.hosts.cli(0, &format!("workload add web --image old:1 {flags}")).done();
    env.hosts.cli(0, "workload set web --image new:1").done();
    // A prune keeps the image until the old containers are gone.
    env.eventually("no host has the first version", || {
        env.each(|engine| drop(engine.run("docker image prune --all --force")));
        !hosts.iter().flat_map(Host::listing).any(|name| name.contains("old:"))
    });

    let output = env.hosts.cli(0, "workload rollback web 1 --timeout 25");
    assert!(
        output.exit == 1 && output.text.contains("no host and no registry has this version of old:1"),
        "{}",
        output.text
    );
    assert_eq!(env.hosts.cli(0, "workload exec web --on fra-1 -- cat /www/index.html").done()["stdout"], "two");
}

fn has_old_image(env: &EngineEnv, host: usize) -> bool {
    env.engine(host).run("docker images --format {{.Repository}}").contains("old")
}

fn prune_old_image(env: &EngineEnv, hosts: &[usize]) {
    env.eventually("the first image is gone", || {
        for host in hosts {
            env.engine(*host).run("docker image prune --all --force");
        }
        hosts.iter().all(|host| !has_old_image(env, *host))
    });
}

/// Deploys two versions on fra-1 and moves the workload to par-1, which also fetches the first image for a rollback.
fn env_with_old_image_on_former_host() -> Option<EngineEnv> {
    let env = EngineEnv::fleet()?;
    env.engine(1).load(&Image::web("old:1", "one"));
    env.engine(1).load(&Image::web("new:1", "two"));
    env.hosts.cli(0, "workload add web --image old:1 --on fra-1 --mode available --port 80 --prove-after 0").done();
    env.hosts.cli(0, "workload set web --image new:1").done();
    env.hosts.cli(0, "workload set web --on par-1").done();
    env.hosts.cli(0, "workload move web par-1").done();
    env.eventually("the replica has moved", || {
        let shown = env.hosts.cli(0, "workload show web").done();
        shown["status"]["copies"].as_array().is_some_and(|all| all.len() == 1 && all[0]["node"] == "par-1")
    });
    env.hosts.until(0, "workload exec web --on par-1 -- cat /www/index.html", |ended| ended["stdout"] == "two");
    env.eventually("par-1 has the first image", || has_old_image(&env, 2));
    Some(env)
}

#[track_caller]
fn assert_rollback_fails(env: &EngineEnv, reason: &str) {
    let output = env.hosts.cli(0, "workload rollback web 1 --timeout 50");
    println!("{}", output.text);
    assert!(output.exit == 1 && output.text.contains(reason), "exit {}: {}", output.exit, output.text);
    assert!(!output.text.contains("workload restore"), "a restore would rewind the data: {}", output.text);
    assert_eq!(env.hosts.cli(0, "workload exec web --on par-1 -- cat /www/index.html").done()["stdout"], "two");
}

#[test]
fn a_rollback_fails_immediately_if_the_current_and_the_former_host_have_lost_the_image() {
    let Some(env) = env_with_old_image_on_former_host() else { return };
    prune_old_image(&env, &[1, 2]);
    assert_rollback_fails(&env, "no host and no registry has this version of old:1");
}

#[test]
fn a_rollback_fails_immediately_if_only_a_dead_host_has_the_image() {
    let Some(mut env) = env_with_old_image_on_former_host() else { return };
    env.power_off(1);
    prune_old_image(&env, &[2]);
    assert_rollback_fails(&env, "no reachable host and no registry has this version of old:1");
}
