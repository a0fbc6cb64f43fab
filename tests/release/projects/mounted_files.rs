//! Tests that a deploy ships the files of read-only mounts, and never writes into data.

use std::fs;

use postroad_test_support::{
    backups::Storage,
    data_hosts::await_restore_point,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    releases::{Release, switch},
    streams::Terminal,
};
use rustix::process::Signal;

const SERVED: &str = "--service web --port 80 --prove-after 0";

fn new_env(hosts: usize) -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(hosts))?;
    env.start_fleet();
    env.load(&Image::web("web:1", "from the image"));
    Some(env)
}

/// Runs a script in the project's directory.
fn edit(env: &EngineEnv, script: &str) -> String {
    let directory = env.hosts.path("shop").display().to_string();
    env.engine(0).run(&format!("mkdir -p {directory}/site; cd {directory}; {script}"))
}

/// Writes a project whose only service has these volumes, and returns its flag.
fn project(env: &EngineEnv, volumes: &str) -> String {
    let file = env.hosts.path("shop/compose.yaml");
    fs::create_dir_all(env.hosts.path("shop")).unwrap();
    fs::write(&file, format!("services: {{ web: {{ image: 'web:1', stop_grace_period: 1s, volumes: [{volumes}] }} }}"))
        .unwrap();
    format!("--compose {}", file.display())
}

fn workload(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

/// Runs a script in the container on a host.
fn inside(env: &EngineEnv, host: usize, script: &str) -> String {
    let container = "$(docker ps --quiet --filter label=com.docker.compose.service=web)";
    env.engine(host).run(&format!("docker exec {container} sh -ec 'cd /www; {script}'"))
}

const PHOTO: &str = "head -c 300000 /dev/urandom >site/photo.jpg";

#[test]
fn edited_page_next_to_a_photo_is_deployed_and_rolled_back() {
    let Some(env) = new_env(1) else { return };
    let files = project(&env, "'./site:/www:ro'");
    let photo = edit(&env, &format!("echo one >site/index.html; {PHOTO}; md5sum <site/photo.jpg"));
    workload(&env, &format!("add shop {files} {SERVED}")).done();
    assert_eq!(workload(&env, &format!("set shop {files}")).done()["status"]["revision"], 1);

    edit(&env, "echo two >site/index.html");
    let stored = || fs::read_dir(env.hosts.path("data-0/engine/images/files/manifests")).map_or(0, Iterator::count);
    let before = stored();
    workload(&env, &format!("set shop {files} --dry-run")).done();
    assert_eq!(stored(), before, "a dry run should upload nothing");
    workload(&env, &format!("set shop {files}")).done();
    assert_eq!(inside(&env, 0, "wget -qO- 127.0.0.1; md5sum <photo.jpg"), format!("two\n{photo}"));

    // The files do not depend on the checkout or on the engine's images.
    edit(&env, "rm -r site; docker system prune --all --force");
    workload(&env, "set shop --env STEP=2").done();
    assert_eq!(inside(&env, 0, "cat index.html; ! touch new 2>/dev/null"), "two");
    workload(&env, "rollback shop 1").done();
    assert_eq!(inside(&env, 0, "cat index.html"), "one");

    workload(&env, "stop shop").done();
    workload(&env, "remove shop --yes").done();
}

#[test]
fn large_mount_reaches_only_the_workloads_hosts_and_is_restored_from_a_backup() {
    let Some(mut env) = new_env(3) else { return };
    let Some(storage) = Storage::directory(&env.hosts) else { return };
    let files = project(&env, "'./site:/www:ro'");
    edit(&env, &format!("echo one >site/index.html; {PHOTO}"));
    workload(&env, &format!("add shop {files} {SERVED} --replicas 2 --on fra-1 --on par-1")).done();
    assert_eq!([1, 2].map(|host| inside(&env, host, "cat index.html")), ["one", "one"]);
    assert!(!env.hosts.path("data-0/engine/images/files").exists());
    env.hosts.cli(0, &storage.set_line()).done();

    workload(&env, "stop shop").done();
    for host in [1, 2] {
        env.hosts.signal(host, Signal::TERM);
        for directory in ["images/files", "unpacked"] {
            fs::remove_dir_all(env.hosts.path(&format!("data-{host}/engine/{directory}"))).unwrap();
        }
    }
    for host in [1, 2] {
        env.hosts.start(host);
    }
    await_restore_point(&env.hosts, "shop", "backup");
    workload(&env, "restore shop --at latest --yes").done();
    workload(&env, "start shop").done();
    assert_eq!([1, 2].map(|host| inside(&env, host, "cat index.html")), ["one", "one"]);
}

#[test]
fn repository_and_environment_files_are_not_uploaded_unless_mounted_by_name() {
    let Some(env) = new_env(1) else { return };
    edit(&env, "mkdir site/.git; echo one | tee site/index.html site/.git/config site/.env site/.env.production");
    let added = workload(&env, &format!("add shop {} {SERVED}", project(&env, "'./site:/www:ro'")));
    assert_eq!(inside(&env, 0, "ls -A"), "index.html", "{}", added.text);
    let by_name = "./site/.env:/www/.env:ro";
    assert!(added.text.contains(by_name), "{}", added.text);
    workload(&env, &format!("set shop {}", project(&env, &format!("'./site:/www:ro', '{by_name}'")))).done();
    assert_eq!(inside(&env, 0, "ls -A; cat .env"), ".env\nindex.html\none");
}

#[test]
fn files_that_a_fresh_clone_does_not_have_are_not_dropped_without_consent() {
    for more in ["true", PHOTO] {
        let Some(env) = new_env(1) else { return };
        let files = project(&env, "'./site:/www:ro'");
        edit(&env, "git init --quiet; echo '*.key' >.gitignore; echo one | tee site/index.html site/old site/tls.key");
        edit(&env, more);
        workload(&env, &format!("add shop {files} {SERVED}")).done();

        edit(&env, "mv site/tls.key .");
        for flags in ["", "--yes"] {
            let error = workload(&env, &format!("set shop {files} {flags}")).failed(3, "MOUNT_FILES_MISSING");
            assert!(error.contains("./site/tls.key"), "{error}");
        }
        edit(&env, "mv tls.key site; rm site/old");
        let error = workload(&env, &format!("set shop {files}")).failed(3, "NOT_CONFIRMED");
        assert!(error.contains("missing in ./site: old"), "{error}");
        assert_eq!(inside(&env, 0, "cat old tls.key"), "one\none");
        workload(&env, &format!("set shop {files} --yes")).done();
        assert_eq!(inside(&env, 0, "test ! -e old; cat tls.key"), "one");

        edit(&env, "rm site/tls.key");
        workload(&env, &format!("set shop {files} --yes --allow-missing ./other")).failed(3, "MOUNT_FILES_MISSING");
        workload(&env, &format!("set shop {files} --yes --allow-missing site")).done();
    }
}

#[test]
fn nested_mount_works_from_a_checkout_without_its_directory() {
    for more in ["true", PHOTO] {
        let Some(env) = new_env(1) else { return };
        let files = project(&env, "'./site:/www:ro', '/www/var/uploads'");
        edit(&env, &format!("echo one >site/index.html; {more}"));
        workload(&env, &format!("add shop {files} {SERVED}")).done();
        assert_eq!(inside(&env, 0, "echo own >var/uploads/file; cat index.html var/uploads/file"), "one\nown");
    }
}

#[test]
fn fleet_checks_removed_files_before_any_change_and_asks_once() {
    let Some(env) = new_env(1) else { return };
    edit(&env, "git init --quiet; echo '*.key' >.gitignore; echo one | tee site/index.html site/tls.key");
    let compose = env.hosts.path("shop/compose.yaml");
    let db = "image: 'web:1', build: ., pull_policy: never, volumes: [/data]";
    let web = "image: 'web:1', volumes: ['./site:/www:ro']";
    fs::write(&compose, format!("services: {{ db: {{ {db} }}, web: {{ {web} }} }}")).unwrap();
    workload(&env, &format!("add shop --compose {} {SERVED}", compose.display())).done();
    let fleet = env.hosts.path("fleet").display().to_string();
    env.hosts.cli(0, &format!("export {fleet}")).done();
    edit(&env, &format!("rm site/tls.key; ln -s $PWD {fleet}/workloads/shop"));
    let first = "[workload]\nname = 'first'\nimage = 'web:1'\non = 'ams-1'\nmode = 'available'\n";
    fs::write(format!("{fleet}/workloads/first.toml"), first).unwrap();

    let output = env.hosts.cli(0, &format!("apply {fleet} --yes"));
    output.failed(3, "MOUNT_FILES_MISSING");
    workload(&env, "show first").failed(3, "WORKLOAD_UNKNOWN");
    let plan = env.hosts.cli(0, &format!("plan {fleet}")).text;
    assert!(plan.contains("compose.yaml --build") && !plan.contains("--image"), "{plan}");

    let mut terminal = Terminal::start(env.hosts.command(0, &["apply", &fleet]));
    terminal.shows("Git ignores ./site/tls.key");
    terminal.types("yes\n");
    terminal.ends_with(0);
    assert_eq!(inside(&env, 0, "test ! -e tls.key; cat index.html"), "one");
}

#[test]
fn deploy_stops_for_edits_to_a_data_mount_until_its_kind_is_declared() {
    let Some(env) = new_env(1) else { return };
    let files = project(&env, "'./site:/www'");
    edit(&env, "echo one >site/index.html");
    workload(&env, &format!("add shop {files} {SERVED}")).done();
    let set = |flags: &str| workload(&env, &format!("set shop {files} {flags}"));

    edit(&env, "echo two >site/index.html");
    for flags in ["", "--yes", "--dry-run"] {
        let error = set(flags).failed(3, "MOUNT_KIND_REQUIRED");
        assert!(error.contains("--mount ./site=data") && error.contains("--mount ./site=config"), "{error}");
    }
    assert_eq!(inside(&env, 0, "cat index.html"), "one");

    // What the program writes is not a local change.
    edit(&env, "echo one >site/index.html");
    inside(&env, 0, "echo own | tee index.html upload");
    assert_eq!(set("").done()["status"]["revision"], 1);

    for (page, flags) in [("two", "--mount ./site=data"), ("three", "")] {
        edit(&env, &format!("echo {page} >site/index.html"));
        set(flags).done();
        assert_eq!(inside(&env, 0, "cat index.html upload"), "own\nown");
    }

    set("--mount ./site=config").failed(3, "NOT_CONFIRMED");
    for (page, flags) in [("four", "--mount ./site=config --yes"), ("five", "")] {
        edit(&env, &format!("echo {page} >site/index.html"));
        set(flags).done();
        assert_eq!(inside(&env, 0, "ls; cat index.html"), format!("index.html\n{page}"));
    }
    assert_eq!(fs::read_to_string(env.hosts.path("data-0/mounts/shop/project/site/upload")).unwrap(), "own\n");
}

#[test]
fn mounts_from_release_0_5_0_stay_data_until_they_are_declared() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::new(1)) else { return };
    env.hosts.programs[0] = Release::Sixth.program();
    env.start_fleet();
    env.load(&Image::web("web:1", "from the image"));
    let files = project(&env, "'./site:/www:ro', './conf:/conf'");
    edit(&env, "echo one | tee conf site/index.html; head -c 3000000 /dev/urandom >site/video");
    workload(&env, &format!("add shop {files} {SERVED}")).done();
    edit(&env, "echo two >conf");
    workload(&env, &format!("set shop {files}")).done();

    switch(&mut env.hosts, 0, Release::This);
    env.hosts.until(0, "workload show shop", |shop| shop["status"]["state"] == "running");
    let set = |flags: &str| workload(&env, &format!("set shop {files} {flags}"));
    assert_eq!(set("").done()["status"]["revision"], 2, "unchanged files should not start a rollout");
    let rolled_back = workload(&env, "rollback shop");
    assert!(rolled_back.text.contains("the files in ./conf stay as they are"), "{}", rolled_back.text);
    rolled_back.done();
    assert_eq!(inside(&env, 0, "cat /conf"), "two");

    edit(&env, "echo two >site/index.html");
    set("").failed(3, "MOUNT_KIND_REQUIRED");
    set("--mount ./site=config --yes").failed(3, "LEVEL_TOO_LOW");
    assert!(!env.hosts.path("data-0/engine/images/files").exists());
    env.hosts.until(0, "update confirm --yes", |_| true);
    set("--mount ./site=config --yes").done();
    assert_eq!(inside(&env, 0, "cat index.html"), "two");
}
