//! Tests that a deploy neither changes what the user did not change, nor silently ignores a part of the project.

use std::fs;

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
};

const SERVED: &str = "--on ams-1 --service web --port 80 --prove-after 0";

fn new_env() -> Option<EngineEnv> {
    let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    Some(env)
}

/// Writes a file of the project `shop`, and returns its path.
fn write(env: &EngineEnv, name: &str, text: &str) -> String {
    let path = env.hosts.path("shop").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// The flag for a project whose only service has these additional keys.
fn project(env: &EngineEnv, keys: &str) -> String {
    let text = format!("services: {{ web: {{ image: 'web:1', stop_grace_period: 1s, {keys} }} }}");
    format!("--compose {}", write(env, "compose.yaml", &text))
}

fn workload(env: &EngineEnv, line: &str) -> CommandOutput {
    env.hosts.cli(0, &format!("workload {line}"))
}

fn assert_succeeds_with(output: &CommandOutput, expected: &str) {
    assert!(output.exit == 0 && output.text.contains(expected), "{expected}: {}", output.text);
}

#[test]
fn image_flag_leaves_another_version_of_the_image_alone() {
    let Some(env) = new_env() else { return };
    for version in ["13", "16", "17"] {
        env.load(&Image::web(&format!("pg:{version}"), version));
    }
    let text = "services: { web: { image: 'web:1' }, db: { image: 'pg:16' }, legacy: { image: 'pg:13' } }";
    workload(&env, &format!("add shop --compose {} {SERVED}", write(&env, "compose.yaml", text))).done();
    let version = |service: &str| env.engine(0).run(&format!("docker exec shop-{service}-1 cat /www/index.html"));

    env.load(&Image::web("pg:16", "16.2"));
    let updated = workload(&env, "set shop --image pg:16");
    assert_eq!(["db", "legacy"].map(version), ["16.2", "13"], "{}", updated.text);
    for line in ["~ db: image pg:16 (", ") -> pg:16 (", "= legacy keeps its current image of pg:13"] {
        assert_succeeds_with(&updated, line);
    }
    let error = workload(&env, "set shop --image pg:17").failed(2, "USAGE");
    assert!(error.contains("db runs pg:16, legacy runs pg:13"), "{error}");
}

#[test]
fn renamed_database_keeps_its_image() {
    let Some(env) = new_env() else { return };
    let files = |name: &str| {
        let services = format!("web: {{ image: 'web:1' }}, {name}: {{ image: 'pg:16', volumes: ['data:/data'] }}");
        let text = format!("services: {{ {services} }}\nvolumes: {{ data: {{}} }}");
        format!("--compose {}", write(&env, "compose.yaml", &text))
    };
    env.load(&Image::web("pg:16", "16.1"));
    workload(&env, &format!("add shop {} {SERVED}", files("db"))).done();

    env.load(&Image::web("pg:16", "16.2"));
    let updated = workload(&env, &format!("set shop {} --yes", files("postgres")));
    assert_eq!(env.engine(0).run("docker exec shop-postgres-1 cat /www/index.html"), "16.1", "{}", updated.text);
    let kept = "postgres keeps its current image of pg:16";
    assert_succeeds_with(&updated, kept);

    // A deploy that changes nothing else still lists it.
    let file =
        "[workload]\nname = 'shop'\ncompose = 'compose.yaml'\nservice = 'web'\nport = 80\nprove_after_seconds = 0";
    let set = format!("set shop {}", files("postgres"));
    for line in [format!("{set} --dry-run"), set, format!("apply {}", write(&env, "shop.toml", file))] {
        let output = workload(&env, &line);
        assert!(output.json["warnings"].to_string().contains(kept), "{line}: {}", output.text);
        assert!(line.ends_with("--dry-run") || output.text.contains(&format!("\n  = {kept}")), "{}", output.text);
        assert_eq!(output.done()["kept_images"][0]["service"], "postgres", "{line}");
    }
}

#[test]
fn a_ulimit_of_zero_is_applied() {
    let Some(env) = new_env() else { return };
    let files = project(&env, "ulimits: { core: 0, msgqueue: { soft: 0, hard: 100 } }");
    workload(&env, &format!("add shop {files} {SERVED}")).done();
    assert_eq!(env.engine(0).run("docker exec shop-web-1 sh -c 'ulimit -Hc; ulimit -Sq; ulimit -Hq'"), "0\n0\n100");
}

#[test]
fn check_reports_an_ignored_override_file() {
    let Some(env) = new_env() else { return };
    let files = project(&env, "init: false");
    let other = write(&env, "compose.override.yaml", "services: { web: { volumes: [/data] } }");
    let check = |more: &str| workload(&env, &format!("check shop {files} --on ams-1{more}")).done().to_string();
    assert!(check("").contains("compose.override.yaml is ignored"));
    assert!(!check(&format!(" --compose {other}")).contains("yaml is ignored"));
    write(&env, "more.yaml", "services: {}");
    write(&env, ".env", "COMPOSE_FILE=compose.yaml:more.yaml");
    assert!(check("").contains("more.yaml is ignored"));
}

#[test]
fn advice_for_a_directory_can_be_followed() {
    let Some(env) = new_env() else { return };
    let files = project(&env, "volumes: ['./dist:/dist:ro']");
    write(&env, "dist/bundle.js", &"a".repeat(2 << 20));
    write(&env, "dist/index.html", "one");
    workload(&env, &format!("add shop {files} {SERVED}")).done();

    let text = "services: { web: { image: 'web:1', configs: [site] } }\nconfigs: { site: { file: ./dist } }";
    write(&env, "compose.yaml", text);
    let rejected = workload(&env, &format!("set shop {files}"));
    assert!(rejected.exit == 3 && rejected.text.contains("as a read-only bind mount"), "{}", rejected.text);
}
