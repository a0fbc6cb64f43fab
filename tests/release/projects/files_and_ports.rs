//! Tests the host files and ports that a project uses, and what `workload check` reports about them before and after
//! `add`.

use std::fs;

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};
use serde_json::json;

const SERVED: &str = "--service web --port 80 --prove-after 1";

/// One host, whose ingress has port 80.
fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    Some(env)
}

/// Writes a file of the project `shop`, and returns its path.
fn write(env: &EngineEnv, name: &str, text: &str) -> String {
    let path = env.hosts.path("shop").join(name);
    fs::create_dir_all(env.hosts.path("shop")).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// The flag for a project with the services `db` and `web`, where `web` has these additional keys.
fn project(env: &EngineEnv, keys: &str) -> String {
    let text = format!("services: {{ db: {{ image: 'web:1' }}, web: {{ image: 'web:1', {keys} }} }}");
    format!("--compose {}", write(env, "compose.yaml", &text))
}

fn workload(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

#[test]
fn check_lists_differences_on_one_screen_and_creates_nothing() {
    let Some(env) = new_env() else { return };
    write(&env, "nginx.conf", "one");
    let files = project(&env, "ports: ['80:80'], depends_on: [db], volumes: ['./nginx.conf:/conf:z', '/uploads']");
    let line = format!("workload check {files} --service web --port 80 --url http://shop.test");
    let output = env.hosts.command(0, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    let screen = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(output.status.success() && screen.lines().count() <= 24, "{screen}");
    assert!(screen.lines().nth(1).unwrap().contains("does not publish port 80"), "{screen}");

    let checked = env.hosts.cli(0, &line).done();
    assert_eq!(checked["on"], json!(["ams-1"]));
    let differences = checked["differences"].as_array().unwrap();
    for (kind, applies) in [("copied", true), ("forwarded", true), ("files-lost", false), ("project-name", false)] {
        assert_eq!(differences.iter().any(|difference| difference["kind"] == kind), applies, "{kind}: {checked}");
    }
    assert_eq!(workload(&env, "list").done()["workloads"], json!([]));
    assert_eq!(env.engine(0).run("docker ps --all --quiet; docker volume ls --quiet"), "");
    assert!(!env.hosts.path("data-0/mounts/shop").exists());
}

#[test]
fn check_shows_only_specific_findings_and_lists_unset_variables_together() {
    let Some(env) = new_env() else { return };
    let files = project(&env, "volumes: ['/uploads'], command: [echo, '$A', '$B', '$C', '$D', '$E', '$F']");
    let screen = |flags: &str| {
        let line = format!("workload check {files} --service web --port 80 {flags}");
        let output = env.hosts.command(0, &line.split_whitespace().collect::<Vec<_>>()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let short = screen("");
    for expected in ["empty string: A, B, C, D, E, F", "--variables", "web: updates cause downtime, because it has no"]
    {
        assert_eq!(short.matches(expected).count(), 1, "{short}");
    }
    assert!(short.contains("Add that key") && !short.contains("docker inspect"), "{short}");
    assert!(screen("--verbose").contains("docker inspect"));
}

#[test]
fn deploy_without_env_file_does_not_blank_variables() {
    let Some(env) = new_env() else { return };
    let files = |step: u32| {
        let environment = format!("{{ URL: 'pg://$SHOP_KEY@db', EXTRA: '$SHOP_EXTRA', STEP: '{step}' }}");
        project(&env, &format!("environment: {environment}, env_file: ['web.env$SHOP_STAGE']"))
    };
    write(&env, "web.env", "MODE=live\n");
    let url = || env.engine(0).run("docker exec shop-web-1 sh -c 'echo $URL'");
    let variables = write(&env, ".env", "SHOP_KEY=hush\n");
    workload(&env, &format!("add shop {} --on ams-1 {SERVED}", files(1))).done();
    // A variable that was never set does not block an update.
    workload(&env, &format!("set shop {}", files(2))).done();

    fs::remove_file(variables).unwrap();
    let error = workload(&env, &format!("set shop {} --yes", files(3))).failed(3, "COMPOSE_INVALID");
    assert!(error.contains("missing: SHOP_KEY"), "{error}");
    assert_eq!(url(), "pg://hush@db");

    write(&env, ".env", "SHOP_KEY=\n");
    workload(&env, &format!("set shop {}", files(3))).done();
    assert_eq!(url(), "pg://@db");
}

#[test]
fn the_error_for_env_file_names_the_flag_that_works() {
    let Some(env) = new_env() else { return };
    let variables = write(&env, ".env.production", "STAGE=production\n");
    let files = project(&env, "environment: { STAGE: '${STAGE:?}' }");
    let assert_rejected = |verb: &str| {
        let error = workload(&env, &format!("{verb} shop {files} --env-file .env.production"));
        assert!(error.failed(3, "WORKLOAD_INVALID").contains("--variables .env.production"), "{verb}");
    };
    assert_rejected("check");
    assert_rejected("add");
    workload(&env, &format!("add shop {files} --variables {variables} --on ams-1 {SERVED}")).done();
    assert_eq!(env.engine(0).run("docker exec shop-web-1 sh -c 'echo $STAGE'"), "production");
    assert_rejected("set");
}

#[test]
fn a_project_on_the_hosts_network_can_be_updated_and_can_leave_that_network() {
    let Some(env) = new_env() else { return };
    let server = "ports: ['0.0.0.0:8090:8090'], stop_grace_period: 1s, command: [httpd, -f, -p, '8090', -h, /www]";
    for (verb, keys) in [
        ("add", "network_mode: host"),
        ("set", "network_mode: host, environment: [STEP=2]"),
        ("set", "environment: [STEP=3]"),
    ] {
        let files = project(&env, &format!("{server}, {keys}"));
        workload(&env, &format!("{verb} shop {files} --on ams-1 --service web --port 8090 --prove-after 1")).done();
    }
    assert!(env.engine(0).run("docker port shop-web-1").contains(":8090"));
}

#[test]
fn mail_server_loses_only_ingress_port_and_that_warning_comes_first() {
    let Some(env) = new_env() else { return };
    let files = project(&env, "ports: ['25:25', '993:993', '80:80'], volumes: ['./mail:/mail:z', './keys:/keys:Z']");
    let public = "--publish web:25=public --publish web:993=public";
    let added = workload(&env, &format!("add shop {files} {SERVED} --url http://mail.test {public}"));
    assert!(added.json["warnings"][0].as_str().unwrap().contains("does not publish port 80"), "{}", added.text);
    assert!(added.json["warnings"].to_string().contains("FORWARDED_ALLOW_IPS=*"), "{}", added.text);
    assert!(!added.text.contains("SELinux"), "{}", added.text);
    added.done();
    let binds = env.engine(0).inspect("shop-web-1")["HostConfig"]["Binds"].to_string();
    assert!(binds.contains(":/mail:rw,z") && binds.contains(":/keys:rw,Z"), "{binds}");
    let bindings = env.engine(0).inspect("shop-web-1")["HostConfig"]["PortBindings"].clone();
    assert_eq!(bindings.as_object().unwrap().keys().collect::<Vec<_>>(), ["25/tcp", "993/tcp"]);
    assert_eq!(
        workload(&env, &format!("set shop {files}")).done()["status"]["revision"],
        1,
        "the workload's own ports should not count as a conflict"
    );
}

#[test]
fn first_add_mentions_neither_an_old_release_nor_a_variable_that_the_file_sets() {
    let Some(env) = new_env() else { return };
    let proxy = "web: { image: 'web:1', ports: ['80:80', '127.0.0.1:8080:80'] }";
    let server = "app: { image: 'web:1', environment: ['FORWARDED_ALLOW_IPS=*'] }";
    let file = write(&env, "compose.yaml", &format!("services: {{ {proxy}, {server} }}"));
    let added = workload(&env, &format!("add shop --compose {file} --on ams-1 {SERVED} --url http://shop.test"));
    assert!(added.exit == 0 && !added.text.contains("Release") && !added.text.contains("FORWARDED"), "{}", added.text);

    // The stored definition counts too.
    let file = write(&env, "compose.yaml", &format!("services: {{ {server} }}"));
    workload(&env, &format!("add blog --compose {file} --on ams-1 --port 80 --prove-after 0")).done();
    let changed = workload(&env, "set blog --url http://blog.test");
    assert!(changed.exit == 0 && !changed.text.contains("FORWARDED"), "{}", changed.text);
}

#[test]
fn workload_without_published_ports_publishes_none_if_one_conflicts() {
    let Some(env) = new_env() else { return };
    workload(&env, &format!("add shop {} --on ams-1 {SERVED}", project(&env, "init: false"))).done();
    let changed = workload(&env, &format!("set shop {} --yes", project(&env, "ports: ['5432:5432', '80:80']")));
    assert!(changed.text.contains("none of the project's ports are published"), "{}", changed.text);
    changed.done();
    assert_eq!(env.engine(0).run("docker port shop-web-1"), "");
}

#[test]
fn port_used_by_node_or_another_program_is_rejected_up_front() {
    let Some(env) = new_env() else { return };
    env.engine(0).run("docker run --detach --pull never --name stranger --publish 8080:80 web:1");
    let address = env.hosts.address(0);
    let relay = address.rsplit(':').next().unwrap();
    for (port, holder) in [(relay, "another program"), ("8080", "the container stranger")] {
        let files = project(&env, &format!("ports: ['0.0.0.0:{port}:80']"));
        let checked = workload(&env, &format!("check shop {files} --on ams-1"));
        assert_eq!(checked.exit, 1, "{}", checked.text);
        assert_eq!(checked.json["data"]["found"][0]["code"], "HOST_PORT_BUSY");
        let refusal = workload(&env, &format!("add shop {files} --on ams-1 {SERVED}")).failed(3, "HOST_PORT_BUSY");
        assert!(refusal.contains(port) && refusal.contains(holder), "{refusal}");
    }
    assert_eq!(workload(&env, "list").done()["workloads"], json!([]));
}

#[test]
fn second_new_project_with_same_port_or_volume_is_rejected() {
    let with_port = "services: { web: { image: 'web:1', ports: ['0.0.0.0:8080:80'] } }";
    let with_volume = "services: { web: { image: 'web:1', volumes: ['db:/db'] } }\nvolumes: { db: { name: db } }";
    for (compose, code) in [(with_port, "HOST_PORT_BUSY"), (with_volume, "AVAILABILITY_HAS_MOUNTS")] {
        let Some(env) = new_env() else { return };
        fs::create_dir_all(env.hosts.path("shop/workloads")).unwrap();
        write(&env, "workloads/compose.yaml", compose);
        for name in ["first", "second"] {
            let file = format!("[workload]\nname = '{name}'\ncompose = 'compose.yaml'\non = 'ams-1'\n");
            write(&env, &format!("workloads/{name}.toml"), &file);
        }
        let applied = env.hosts.cli(0, &format!("apply {} --yes", env.hosts.path("shop").display()));
        assert_eq!(applied.json["error"]["code"], code, "{}\n{}", applied.json, applied.text);
        let list = "docker ps --all --format '{{.Names}}' --filter label=com.docker.compose.service=web";
        assert_eq!(env.engine(0).run(list).trim(), "first-web-1");
    }
}

#[test]
fn missing_bind_directory_is_reported() {
    let Some(env) = new_env() else { return };
    let place = env.engine(0).path("place").display().to_string();
    workload(&env, &format!("add shop {} {SERVED}", project(&env, &format!("volumes: ['{place}:/place']")))).done();
    assert!(!workload(&env, "check shop").text.contains("the source of its"));
    env.engine(0).run("mv place away");
    let checked = workload(&env, "check shop");
    assert!(checked.exit == 1 && checked.text.contains("the source of its mount /place"), "{}", checked.text);
}

#[test]
fn project_rollback_to_pruned_image_fails_immediately_with_reason() {
    let Some(env) = new_env() else { return };
    let engine = env.engine(0);
    env.load(&Image::web("new:1", "two"));
    let files = |image: &str| write(&env, "compose.yaml", &format!("services: {{ web: {{ image: '{image}' }} }}"));
    workload(&env, &format!("add shop --compose {} --on ams-1 {SERVED}", files("web:1"))).done();
    workload(&env, &format!("set shop --compose {}", files("new:1"))).done();
    // A prune keeps the image until the old container is gone.
    env.eventually("the first image is gone", || {
        !engine
            .run("docker image prune --all --force >/dev/null; docker images --format {{.Repository}}")
            .contains("web")
    });
    let output = workload(&env, "rollback shop 1 --timeout 25");
    assert!(
        output.exit == 1 && output.text.contains("no host and no registry has this version of web:1"),
        "{}",
        output.text
    );
}
