//! Tests that an update takes its variables from the same sources as the deploy before it.

use std::{fs, path::PathBuf};

use postroad_test_support::{
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    releases::{self, Release},
};

const ADD: &str = "add shop --compose compose.yaml --on ams-1 --service web --port 80 --prove-after 0";
const SET: &str = "set shop --compose compose.yaml --yes";

struct Project {
    env: EngineEnv,
}

impl Project {
    fn new() -> Option<Self> {
        Self::of(Release::This)
    }

    fn of(release: Release) -> Option<Self> {
        let mut env = compose_tool().and_then(|_| EngineEnv::new(1))?;
        env.hosts.programs[0] = release.program();
        env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
        env.start_fleet();
        env.load(&Image::web("web:1", "one"));
        env.load(&Image::web("web:2", "two"));
        Some(Self { env })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.env.hosts.path("shop").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).unwrap();
    }

    /// Writes a Compose file whose service `web` has these keys.
    fn define(&self, keys: &str) {
        self.write("compose.yaml", &format!("services: {{ web: {{ stop_grace_period: 1s, {keys} }} }}\n"));
    }

    /// Runs a `workload` command in the project's directory, with these shell variables.
    fn run(&self, variables: &str, line: &str) -> CommandOutput {
        self.postroad(variables, &format!("workload {line}"))
    }

    fn postroad(&self, variables: &str, line: &str) -> CommandOutput {
        let directory = self.path("");
        let script =
            format!("set +e; cd {}; {variables} postroad --json {line} 2>/dev/null; echo $?", directory.display());
        let text = self.env.engine(0).run(&script);
        let (json, exit) = text.rsplit_once('\n').unwrap_or(("", &text));
        CommandOutput { exit: exit.parse().unwrap(), json: serde_json::from_str(json).unwrap_or_default(), text }
    }

    #[track_caller]
    fn assert_rejected(&self, variables: &str, line: &str, expected: &str) {
        let output = self.run(variables, line);
        assert!(output.text.contains(expected), "{expected} is not in {}", output.text);
        output.failed(3, "COMPOSE_INVALID");
    }

    /// Expands shell variables in the service's container.
    fn echo(&self, text: &str) -> String {
        self.env.engine(0).run(&format!("docker exec shop-web-1 sh -c 'echo {text}'"))
    }

    fn container(&self) -> String {
        self.env.engine(0).run("docker inspect --format '{{.Id}}' shop-web-1")
    }
}

const FALLBACKS: &str = "image: 'web:${TAG:-1}', environment: ['KEY=${SECRET_KEY:-dev-key}', 'DEBUG=${DEBUG:-1}']";

#[test]
fn fresh_clone_does_not_deploy_the_development_key() {
    let Some(shop) = Project::new() else { return };
    shop.define(FALLBACKS);
    shop.write(".env", "SECRET_KEY=hush\nDEBUG=0\n");
    shop.run("", ADD).done();
    shop.write("shop.toml", "[workload]\nname = \"shop\"\ncompose = \"compose.yaml\"\non = \"ams-1\"\nport = 80\n");
    shop.postroad("", "export fleet").done();
    shop.write("fleet/workloads/shop.toml", &{
        let file = fs::read_to_string(shop.path("fleet/workloads/shop.toml")).unwrap();
        file.replace("shop/compose.yaml", "../../compose.yaml")
    });

    shop.remove(".env");
    for line in [SET, "set shop --compose compose.yaml --dry-run", "apply shop.toml --yes"] {
        shop.assert_rejected("", line, "missing: DEBUG, SECRET_KEY");
    }
    let fleet = shop.postroad("", "apply fleet --yes");
    assert!(fleet.exit != 0 && fleet.text.contains("missing: DEBUG, SECRET_KEY"), "{}", fleet.text);
    shop.assert_rejected("DEBUG=0 SECRET_KEY=", SET, "missing: SECRET_KEY");
    shop.assert_rejected("", &format!("{SET} --allow-missing DEBUG"), "missing: SECRET_KEY");
    assert_eq!(shop.run("DEBUG=0 SECRET_KEY=hush", SET).done()["status"]["revision"], 1);
    assert_eq!(shop.echo("$KEY $DEBUG"), "hush 0");

    shop.run("SECRET_KEY=hush", &format!("{SET} --allow-missing DEBUG")).done();
    assert_eq!(shop.echo("$KEY $DEBUG"), "hush 1");
    // The released variable is no longer required, and its default can change.
    shop.define(&FALLBACKS.replace("DEBUG:-1", "DEBUG:-2"));
    shop.run("SECRET_KEY=hush", SET).done();
    assert_eq!(shop.echo("$KEY $DEBUG"), "hush 2");

    // A variable that only selects an image is remembered too.
    shop.run("SECRET_KEY=hush TAG=2", SET).done();
    shop.assert_rejected("SECRET_KEY=hush", SET, "missing: TAG");
}

#[test]
fn update_stops_for_every_kind_of_lost_source() {
    let Some(shop) = Project::new() else { return };
    let web = "image: 'web:1', environment: [TOKEN], env_file: [{ path: 'web${STAGE-}.env', required: false }], \
               build: { context: ., args: [LICENSE] }, pull_policy: never, stop_grace_period: 1s";
    shop.write("compose.yaml", &format!("include: [db/compose.yaml]\nservices: {{ web: {{ {web} }} }}\n"));
    let db =
        "image: 'web:1', stop_grace_period: 1s, environment: { PASSWORD: '${DB_PASSWORD:-dev}', A: '${UNUSED:-a}' }";
    shop.write("db/compose.yaml", &format!("services: {{ db: {{ {db} }} }}\n"));
    let files = [("web.env", "SALTED=${SALT:-none}\n", "web.env"), ("db/.env", "DB_PASSWORD=hush\n", "DB_PASSWORD")];
    for (name, text, _) in files {
        shop.write(name, text);
    }
    let shell = "TOKEN=a SALT=b LICENSE=c";
    shop.run(shell, ADD).done();

    for (name, text, expected) in files {
        shop.remove(name);
        shop.assert_rejected(shell, SET, &format!("missing: {expected}"));
        shop.write(name, text);
    }
    shop.assert_rejected("SALT=b", SET, "missing: TOKEN");
    shop.assert_rejected("TOKEN=a", SET, "missing: SALT");
    assert_eq!(shop.run("TOKEN=a SALT=b", SET).done()["status"]["revision"], 1);
    shop.assert_rejected("TOKEN=a SALT=b", &format!("{SET} --build"), "missing: LICENSE");
}

#[test]
fn staging_keeps_its_own_variables_file() {
    let Some(shop) = Project::new() else { return };
    shop.write(".env", "DATABASE=production\n");
    shop.write(".env.staging", "DATABASE=staging\n");
    shop.write(".env.renamed", "DATABASE=staging\n");
    shop.define("image: 'web:1', env_file: .env");
    let staging = "COMPOSE_ENV_FILES=.env.staging";
    shop.assert_rejected(staging, ADD, "${COMPOSE_ENV_FILES:-.env}");

    let keys = "env_file: '${COMPOSE_ENV_FILES:-.env}', environment: { URL: 'pg://$DATABASE' }";
    shop.define(&format!("image: 'web:1', {keys}"));
    shop.run(staging, ADD).done();
    shop.define(&format!("image: 'web:2', {keys}"));
    shop.run("", SET).done();
    assert_eq!(shop.echo("$DATABASE $URL"), "staging pg://staging");
    shop.assert_rejected("COMPOSE_ENV_FILES=.env", SET, "--variables .env");
    shop.assert_rejected("DATABASE=production", SET, "unset DATABASE");
    shop.run("DATABASE=staging", SET).done();

    shop.remove(".env.staging");
    shop.assert_rejected("", SET, ".env.staging, which does not exist");
    // A file with the same values is remembered, and restarts nothing.
    let container = shop.container();
    shop.run("", &format!("{SET} --variables .env.renamed")).done();
    shop.run("", SET).done();
    assert_eq!(shop.container(), container);

    shop.run("", &format!("{SET} --variables .env")).done();
    shop.run("", SET).done();
    assert_eq!(shop.echo("$DATABASE $URL"), "production pg://production");
}

#[test]
fn exported_file_names_the_variables_file() {
    let Some(shop) = Project::new() else { return };
    shop.write(".env", "DATABASE=production\n");
    shop.write(".env.staging", "DATABASE=staging\n");
    shop.define("image: 'web:1', environment: { URL: 'pg://$DATABASE' }");
    shop.run("COMPOSE_ENV_FILES=.env.staging", ADD).done();
    shop.postroad("", "export fleet").done();
    for name in ["compose.yaml", ".env", ".env.staging"] {
        shop.write(&format!("fleet/workloads/shop/{name}"), &fs::read_to_string(shop.path(name)).unwrap());
    }
    assert_eq!(shop.postroad("", "apply fleet --yes").done()["applied"], 0);

    shop.run("", "stop shop").done();
    shop.run("", "remove shop --yes").done();
    shop.write("fleet/workloads/shop/.env.staging", "OTHER=1\n");
    let rejected = shop.postroad("", "apply fleet --yes");
    assert!(rejected.exit != 0 && rejected.text.contains("missing: DATABASE"), "{}", rejected.text);
    shop.write("fleet/workloads/shop/.env.staging", "DATABASE=staging\n");
    shop.postroad("", "apply fleet --yes").done();
    assert_eq!(shop.echo("$URL"), "pg://staging");
    assert_eq!(shop.postroad("", "export fleet").done()["changed"], serde_json::json!([]));

    shop.run("", "apply fleet/workloads/shop.toml --variables fleet/workloads/shop/.env --yes").done();
    assert_eq!(shop.echo("$URL"), "pg://production");
}

#[test]
fn adopted_project_keeps_the_sources_that_it_was_started_with() {
    let Some(shop) = Project::new() else { return };
    shop.define(FALLBACKS);
    shop.write(".env", "SECRET_KEY=production\n");
    shop.write(".env.staging", "SECRET_KEY=staging\n");
    shop.env.engine(0).run(&format!(
        "cd {} && docker-compose --env-file .env.staging up --detach --pull never",
        shop.path("").display()
    ));
    shop.run("", "adopt shop --project shop --port 80 --prove-after 0 --yes").done();
    shop.write(".env.staging", "OTHER=1\n");
    shop.assert_rejected("", SET, "missing: SECRET_KEY");
    shop.write(".env.staging", "SECRET_KEY=staging\n");
    shop.run("TAG=2", SET).done();
    assert_eq!(shop.echo("$KEY"), "staging");
}

#[test]
fn workload_from_the_previous_release_keeps_its_values_before_and_after_the_level_rises() {
    let Some(mut shop) = Project::of(Release::PREVIOUS) else { return };
    shop.define(&format!("{FALLBACKS}, volumes: ['${{DATA:-./dev}}:/data'], ports: ['${{HTTP:-80}}:80']"));
    let data = shop.env.hosts.path("live");
    fs::create_dir(&data).unwrap();
    let staging = format!("SECRET_KEY=staging\nDEBUG=0\nTAG=2\nDATA={}\n", data.display());
    shop.write(".env.staging", &staging);
    let add = ADD.replace("compose.yaml", &shop.path("compose.yaml").display().to_string());
    let mut add = shop.env.hosts.command(0, &format!("workload {add} --yes").split(' ').collect::<Vec<_>>());
    let added = add.env("COMPOSE_ENV_FILES", shop.path(".env.staging")).output().unwrap();
    assert!(added.status.success(), "{added:?}");
    shop.env.hosts.cli(0, "workload wait shop").done();
    releases::switch(&mut shop.env.hosts, 0, Release::This);
    shop.env.hosts.until(0, "workload show shop", |shown| shown["status"]["state"] == "running");

    for is_raised in [false, true] {
        if is_raised {
            shop.env.hosts.until(0, "node raise-level --yes", |_| true);
        }
        shop.write(".env", &staging.replace("staging", "production"));
        shop.assert_rejected("", SET, "match .env.staging better");
        shop.remove(".env");
        shop.remove(".env.staging");
        shop.assert_rejected("", SET, "missing: DATA, DEBUG, SECRET_KEY, TAG");
        shop.write(".env.staging", &staging);
        // The file is recorded only at the new level, which takes a new revision.
        let updated = shop.run("COMPOSE_ENV_FILES=.env.staging", SET).done();
        assert_eq!(updated["status"]["revision"], if is_raised { 2 } else { 1 });
    }
    shop.write(".env", &staging.replace("staging", "production"));
    shop.run("", SET).done();
    assert_eq!(shop.echo("$KEY"), "staging");

    // The first revision has no record, but the workload still keeps its file.
    shop.run("", "rollback shop 1 --yes").done();
    shop.remove(".env.staging");
    shop.assert_rejected("", SET, ".env.staging, which does not exist");
}

#[test]
fn rollback_to_previous_credentials_needs_confirmation() {
    let Some(shop) = Project::new() else { return };
    let web = "image: 'web:1', stop_grace_period: 1s, secrets: [pw], environment: ['API_KEY=$KEY', 'COLOR=$COLOR']";
    shop.write("compose.yaml", &format!("services: {{ web: {{ {web} }} }}\nsecrets: {{ pw: {{ file: pw.txt }} }}\n"));
    shop.write("pw.txt", "old");
    shop.run("KEY=old COLOR=red", ADD).done();
    shop.run("KEY=old COLOR=blue", SET).done();
    shop.run("", "rollback shop").done();

    shop.write("pw.txt", "new");
    shop.run("KEY=new COLOR=red", SET).done();
    let error = shop.run("", "rollback shop 1").failed(3, "NOT_CONFIRMED");
    assert!(error.contains("API_KEY of web") && error.contains("the secret pw of web"), "{error}");
    assert!(shop.run("", "rollback shop 1 --yes").json["warnings"].to_string().contains("API_KEY of web"));
    assert_eq!(shop.echo("$API_KEY"), "old");
}
