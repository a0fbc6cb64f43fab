//! Tests managing the cluster as files, with `export`, `plan` and `apply` on real nodes.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use postroad_test_support::{
    hosts::{CommandOutput, Hosts},
    own_user,
    ports::free_ports,
    workloads::{cluster, join_relays},
};
use serde_json::{Value, json};

const SECRET: &str = "a-value-that-no-file-has";

const MEDIA: &str =
    "balancers = [\"par-1\"]\n[relays.ams]\naddress = \"127.0.0.1:CLOSED\"\n[prefix_pins]\n\"live/\" = \"ams\"\n";

/// Replaces `CLOSED` in `text` with a port that is reserved for these tests and on which nothing listens.
fn filled(text: &str) -> String {
    static CLOSED: LazyLock<u16> = LazyLock::new(|| free_ports(1)[0]);
    text.replace("CLOSED", &CLOSED.to_string())
}

fn fleet() -> Hosts {
    let mut hosts = cluster("");
    join_relays(&mut hosts);
    hosts
}

/// Runs a command on the control node. The line is split into words as a shell would split it.
fn cli(hosts: &Hosts, line: &str) -> CommandOutput {
    let words = shlex::split(&filled(line)).unwrap();
    let words: Vec<&str> = ["--json"].into_iter().chain(words.iter().map(String::as_str)).collect();
    let output = hosts.command(0, &words).current_dir(hosts.path("")).output().unwrap();
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
}

fn set_secret(hosts: &Hosts, name: &str) {
    fs::write(hosts.path("value"), SECRET).unwrap();
    let value = fs::File::open(hosts.path("value")).unwrap();
    assert!(hosts.command(0, &["secret", "set", name]).stdin(value).output().unwrap().status.success());
}

fn write(hosts: &Hosts, name: &str, text: impl AsRef<[u8]>) {
    let path = hosts.path(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn read(hosts: &Hosts, name: &str) -> String {
    fs::read_to_string(hosts.path(name)).unwrap()
}

fn tree(top: &Path) -> BTreeMap<PathBuf, String> {
    let mut folders = vec![top.to_owned()];
    let mut files = BTreeMap::new();
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else {
                files.insert(path.strip_prefix(top).unwrap().to_owned(), fs::read_to_string(path).unwrap());
            }
        }
    }
    files
}

/// Returns the changes of a non-empty plan, in the form `add link db`.
#[track_caller]
fn planned(output: &CommandOutput) -> Vec<String> {
    assert_eq!(output.exit, 6, "{}", output.text);
    let title = |change: &Value| ["action", "kind", "name"].map(|key| change[key].as_str().unwrap()).join(" ");
    output.json["data"]["changes"].as_array().unwrap().iter().map(title).collect()
}

/// Returns the audit entries that were caused by commands. The cluster may add its own entries at any time.
fn audit(hosts: &Hosts) -> Vec<Value> {
    let mut entries = cli(hosts, "audit").done()["lines"].as_array().unwrap().clone();
    entries.retain(|entry| entry["by"] == "ams-1" && !entry["action"].as_str().unwrap().starts_with("relay "));
    assert!(!entries.is_empty(), "{}", cli(hosts, "audit").text);
    entries
}

/// Returns the configuration as the regular commands report it, without the fields that differ between clusters.
fn configuration(hosts: &Hosts) -> Value {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                let state = [
                    "id",
                    "made",
                    "changed",
                    "generation",
                    "version",
                    "runs",
                    "current",
                    "primary",
                    "error",
                    "trouble",
                ];
                fields.retain(|key, _| !state.contains(&key.as_str()));
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let output_for = |line: &str| cli(hosts, line).done();
    let lists = ["link list", "balancer list", "health server list", "setting list"].map(output_for);
    let workloads = ["api", "job"].map(|name| output_for(&format!("workload show {name}"))["spec"].clone());
    let mut all =
        json!([lists, workloads, output_for("media show")["table"], output_for("certificate list")["directory"]]);
    strip(&mut all);
    all
}

#[test]
fn export_recreates_fleet_on_new_cluster_and_apply_is_idempotent() {
    let old = fleet();
    let new = fleet();
    let [db, cache, api] = free_ports(3)[..] else { unreachable!() };
    set_secret(&old, "password");
    write(&old, "media.toml", filled(MEDIA));
    for line in [
        &format!(
            "link add cache --from par-1=127.0.0.1:{cache} --from ams-1=http://a.test --from ams-1=http://b.test --to fra-1=127.0.0.1:CLOSED"
        ),
        &format!("link add db --from fra-1=127.0.0.1:{db} --to par-1=127.0.0.1:CLOSED --spread 3"),
        "link set db --reserved on",
        "balancer add orders --to db-1=127.0.0.1:CLOSED --to 'my db=[::1]:CLOSED' --on par-1 --on fra-1",
        "health server add shop --address 127.0.0.1:CLOSED --probe https --name shop.test --path /up --status 204 \
         --contains 007 --route shop --route all --zone nl",
        "health server add edge --address 127.0.0.1:CLOSED --on fra-1 --local= --checker",
        "health server add inner --address 127.0.0.1:CLOSED --on par-1",
        "setting set flow_wait_seconds 90",
        "setting set health_probe_seconds 20",
        "media publish media.toml",
        "certificate enable https://127.0.0.1:CLOSED/directory --agree-terms",
        &format!(
            "workload add api --run \"/bin/sh -c 'sleep 600' 'a b'\" --on fra-1 --on par-1 --port 8080 --memory 512M \
             --from ams-1=127.0.0.1:{api} --env 'LINES=a\n\t\"b\"\r\n' --env PIN=007 --env EMPTY= --failover slow \
             --secret-env PASSWORD=password --secret-file password=db.key --stop-timeout 3 --detach"
        ),
        "workload add job --run '/bin/sleep 600' --on any --replicas 2 --detach",
    ] {
        cli(&old, line).done();
    }

    let needs = cli(&old, "export fleet").done()["needs"].clone();
    assert_eq!((&needs["secrets"], &needs["nodes"]), (&json!(["password"]), &json!(["ams-1", "fra-1", "par-1"])));
    let files = tree(&old.path("fleet"));
    assert_eq!(files.len(), 11, "{files:#?}");
    assert!(files.values().all(|text| !text.contains(SECRET)));
    let link = format!(
        "[link]\nname = \"db\"\nto = \"par-1=127.0.0.1:CLOSED\"\nspread = 3\nreserved = true\n\n[from]\nfra-1 = \"127.0.0.1:{db}\"\n"
    );
    assert_eq!(read(&old, "fleet/links/db.toml"), filled(&link));
    assert!(read(&old, "fleet/workloads/api.toml").contains("memory = \"512M\"\n"));
    assert_eq!(cli(&old, "plan fleet --prune").done()["changes"], json!([]));
    // An exported workload file also works with the existing `workload apply` command.
    let before = audit(&old);
    cli(&old, "workload apply fleet/workloads/job.toml --detach").done();
    assert_eq!(audit(&old), before);
    let expected = configuration(&old);
    drop(old);

    for (path, text) in &files {
        write(&new, &format!("fleet/{}", path.display()), text);
    }
    let before = audit(&new);
    let refusal = cli(&new, "apply fleet --yes").failed(1, "CONFIG_INVALID");
    assert!(refusal.contains("api.toml:") && refusal.contains("postroad secret set password"), "{refusal}");
    assert_eq!(audit(&new), before);
    set_secret(&new, "password");
    assert_eq!(planned(&cli(&new, "plan fleet")).len(), 12);
    assert_eq!(cli(&new, "apply fleet --yes --detach").done()["applied"], 12);
    assert_eq!(configuration(&new), expected);
    cli(&new, "export again").done();
    assert_eq!(tree(&new.path("again")), files);

    let before = audit(&new);
    assert_eq!(cli(&new, "apply fleet --prune").done()["applied"], 0);
    assert_eq!(audit(&new), before);
    // Changing another option sends the multi-line variable back unchanged.
    for seconds in [4, 3] {
        cli(&new, &format!("workload set api --stop-timeout {seconds} --detach")).done();
    }
    assert_eq!(cli(&new, "plan fleet").done()["changes"], json!([]));
    // Other nodes only know part of the state, and `--prune` with such an export would remove the rest.
    assert_eq!(new.cli(1, &format!("export {}", new.path("part").display())).exit, 3);
    assert!(!new.path("part").exists());
}

fn link(name: &str, port: u16) -> String {
    let text =
        format!("[link]\nname = \"{name}\"\nto = \"par-1=127.0.0.1:CLOSED\"\n[from]\nfra-1 = \"127.0.0.1:{port}\"\n");
    filled(&text)
}

#[test]
fn apply_runs_only_reviewed_plan_and_removes_only_on_request() {
    let hosts = fleet();
    let port = free_ports(1)[0];
    set_secret(&hosts, "password");
    write(&hosts, "f/links/db.toml", link("db", port));
    write(&hosts, "f/cluster.toml", "[settings]\nflow_wait_seconds = 90\n");
    let job = "[workload]\nname = \"job\"\nrun = \"/bin/sleep 600\"\non = \"fra-1\"\n[secret_env]\nA = \"password\"\n";
    write(&hosts, "f/workloads/job.toml", job.replacen("on =", &format!("{}on =", own_user::key()), 1));
    let id = |line: &str| cli(&hosts, line).json["data"]["plan"].as_str().unwrap().to_owned();
    let reviewed = id("plan f");
    cli(&hosts, "apply f").failed(3, "NOT_CONFIRMED");

    cli(&hosts, "setting set flow_wait_seconds 70").done();
    let before = audit(&hosts);
    let hint = cli(&hosts, &format!("apply f --yes --plan {reviewed}")).failed(3, "PLAN_STALE");
    assert!(hint.contains("postroad plan f"), "{hint}");
    let reviewed = id("plan f");
    write(&hosts, "f/cluster.toml", "[settings]\nflow_wait_seconds = 91\n");
    cli(&hosts, &format!("apply f --yes --plan {reviewed}")).failed(3, "PLAN_STALE");
    assert_eq!(audit(&hosts), before);
    // Items that the plan does not touch may change, and a repeated job succeeds.
    let reviewed = id("plan f");
    cli(&hosts, "health server add other --address 127.0.0.1:CLOSED").done();
    for applied in [3, 0] {
        assert_eq!(cli(&hosts, &format!("apply f --yes --plan {reviewed}")).done()["applied"], applied);
    }
    assert_eq!(cli(&hosts, "plan f").done()["kept"], json!([{ "kind": "server", "name": "other" }]));

    // The new link needs the old link's port, so the old link is removed first.
    for name in ["links/db.toml", "workloads/job.toml", "cluster.toml"] {
        fs::remove_file(hosts.path("f").join(name)).unwrap();
    }
    write(&hosts, "f/links/pg.toml", link("pg", port));
    assert!(cli(&hosts, "plan f").failed(1, "CONFIG_INVALID").contains("pg.toml:5:9: from.fra-1"));
    let order = ["remove workload job", "remove server other", "remove link db", "add link pg"];
    assert_eq!(planned(&cli(&hosts, "plan f --prune")), [&order[..], &["remove setting flow_wait_seconds"]].concat());
    assert!(cli(&hosts, "apply f --prune").failed(3, "NOT_CONFIRMED").contains("removes workload job, server other"));
    cli(&hosts, "apply f --prune --yes").done();
    assert_eq!(cli(&hosts, "workload list").done()["workloads"], json!([]));
    assert_eq!(cli(&hosts, "secret list").done()["secrets"][0]["name"], "password");
    assert_eq!(cli(&hosts, "setting show flow_wait_seconds").done()["value"], 60);

    // Neither an empty directory nor a mistyped folder name is treated as an empty cluster.
    fs::create_dir(hosts.path("empty")).unwrap();
    cli(&hosts, "apply empty --prune --yes").failed(1, "CONFIG_UNREADABLE");
    write(&hosts, "f/cluster.toml", "");
    fs::rename(hosts.path("f/links"), hosts.path("f/link")).unwrap();
    assert!(cli(&hosts, "apply f --prune --yes").failed(1, "CONFIG_INVALID").contains("did you mean links?"));
    cli(&hosts, "link show pg").done();
}

fn write_workload(hosts: &Hosts, name: &str, run: &str) {
    let text = format!("[workload]\nname = \"{name}\"\nrun = \"{run}\"\non = \"fra-1, par-1\"\n{}", own_user::key());
    write(hosts, &format!("f/workloads/{name}.toml"), text);
}

#[test]
fn new_workloads_start_concurrently_and_nothing_starts_after_failure() {
    let hosts = fleet();
    write_workload(&hosts, "a", "/bin/sleep 600");
    write_workload(&hosts, "b", "/bin/sleep 600");
    let output = cli(&hosts, "apply f --yes");
    let at = |line: &str| output.text.find(line).unwrap_or_else(|| panic!("no {line:?} in {}", output.text));
    assert!(at("workload b added") < at("workload a is running on"), "{}", output.text);
    assert_eq!(output.done()["applied"], 2);

    write_workload(&hosts, "c", "/bin/false");
    write_workload(&hosts, "d", "/bin/sleep 600");
    // Without a port, the workload would briefly count as running on each retry.
    let missing = "/nowhere".repeat(30);
    let port = free_ports(1)[0];
    let user = own_user::key();
    let text = format!("[workload]\nname = \"e\"\nrun = \"{missing}\"\nport = {port}\non = \"fra-1, par-1\"\n{user}");
    write(&hosts, "f/workloads/e.toml", text);
    cli(&hosts, "health server add other --address 127.0.0.1:CLOSED").done();
    let files = hosts.path("f").display().to_string();
    let output = hosts.command(0, &["apply", files.as_str(), "--yes", "--prune"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(5), "{text}");
    let stop = format!(
        "apply stopped at workload c in {files}/workloads/c.toml; 1 of 4 changes were applied; also added, but not \
         confirmed to be running: e. Run it again to resume"
    );
    assert!(text.contains("workload d is running on") && text.contains(&stop), "{text}");
    assert_eq!(planned(&cli(&hosts, "plan f --prune")), ["remove server other"]);
    let again = cli(&hosts, "apply f --yes --prune");
    let warnings = again.json["warnings"].to_string();
    assert!(warnings.contains("workload e matches its file, but is down"), "{warnings}");
    assert!(!warnings.contains("workload d"), "{warnings}");
    assert_eq!(again.done()["applied"], 1);
    // An overlong reason is shortened in the middle, which preserves the cause at its end.
    hosts.until(0, "workload history e", |history| {
        history["rollouts"][0]["rollout"]["error"]["reason"].to_string().contains("No such file")
    });
}

#[test]
fn error_in_any_file_reports_line_and_key_and_nothing_is_applied() {
    let hosts = fleet();
    let port = free_ports(1)[0];
    write(&hosts, "f/links/a.toml", link("a", port));
    let before = audit(&hosts);
    let job = |lines: &str| format!("[workload]\nname = \"b\"\nrun = \"/a\"\n{lines}\n{}", own_user::key());
    for (file, text, expected) in [
        ("links/b.toml", link("a", 1), "b.toml:2:8: link.name: the name a is already used in f/links/a.toml"),
        ("links/b.toml", link("b", port), "b.toml:5:9: from.fra-1: "),
        ("links/b.toml", link("b", 1).replace("fra-1", "fra1"), "b.toml:5:8: from.fra1: harbour has no node fra1"),
        ("links/b.toml", link("b", 1).replace("[from]", "spred = 1\n[from]"), "b.toml:4:1: unknown key link.spred"),
        ("links/b.toml", link("b", 1).replace("[from]", "spread = 9\n[from]"), "b.toml:4:10: link.spread: "),
        (
            "links/b.toml",
            link("b", 1).replace(&filled("par-1=127.0.0.1:CLOSED"), "par-1"),
            "b.toml:3:6: link.to is \"par-1\"",
        ),
        ("links/b.toml", job(""), "b.toml:1:2: unknown section [workload]"),
        ("links/b.toml", "<<<<<<< HEAD\n".to_owned(), "b.toml:1:"),
        ("servers/b.toml", "[server]\nname = \"b\"\n".to_owned(), "b.toml:2:8: server.name: b cannot be probed"),
        (
            "balancers/b.toml",
            "[balancer]\nname = \"b\"\non = \"fra-1\"\n[to]\na = \"a\"\n".to_owned(),
            "b.toml:5:5: to.a is",
        ),
        ("workloads/b.toml", job("service = \"web\""), "b.toml:4:11: workload.service: "),
        ("workloads/b.toml", job("health = \"/up\""), "b.toml:4:10: workload.health: "),
        (
            "workloads/b.toml",
            "[workload]\nname = \"b\"\ncompose = \"b/c.yaml\"\n".to_owned(),
            "b.toml:3:11: workload.compose: ",
        ),
        ("cluster.toml", "[settings]\n\nhealth_quorum = 1\n".to_owned(), "cluster.toml:3:17: settings.health_quorum: "),
        (
            "cluster.toml",
            "[cluster]\nacme = \"https://127.0.0.1:CLOSED\"\n".to_owned(),
            "cluster.toml:2:8: cluster.acme: ",
        ),
        ("media.toml", "mode = \"fast\"\n".to_owned(), "media.toml:1:"),
    ] {
        write(&hosts, &format!("f/{file}"), filled(&text));
        let output = cli(&hosts, "apply f --yes");
        let message = output.json["error"]["message"].as_str().unwrap_or_default().to_owned();
        assert!(message.contains(expected), "{expected}: {}", output.text);
        output.failed(1, "CONFIG_INVALID");
        fs::remove_file(hosts.path("f").join(file)).unwrap();
    }
    assert_eq!(audit(&hosts), before);
}

#[test]
fn accepts_manually_edited_files_and_export_preserves_edits() {
    let hosts = fleet();
    let port = free_ports(1)[0];
    let plain = link("db", port);
    write(&hosts, "f/links/db.toml", &plain);
    cli(&hosts, "apply f --yes").done();
    for name in [
        "db.toml~",
        ".db.toml.swp",
        "#db.toml#",
        ".#db.toml",
        "db.toml.bak",
        "db.toml.orig",
        "._db.toml",
        "old/db.toml",
    ] {
        write(&hosts, &format!("f/links/{name}"), b"\xff no TOML");
    }
    let windows = format!("\u{feff}# The database.\n{plain}").replace('\n', "\r\n");
    for bytes in [
        plain.replace(" = ", "\t=\t").trim_end().as_bytes().to_vec(),
        plain.replace('\n', "\r").into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        [b"# f\xfcr Anna\n", plain.as_bytes()].concat(),
        windows.into_bytes(),
    ] {
        write(&hosts, "f/links/db.toml", &bytes);
        cli(&hosts, "plan f --prune").done();
        cli(&hosts, "export f").done();
        assert_eq!(fs::read(hosts.path("f/links/db.toml")).unwrap(), bytes);
    }

    let edited = plain.replace("[from]", "spread = 3 # for the night\n[from]").replace('\n', "\r\n");
    write(&hosts, "f/links/db.toml", &edited);
    write(&hosts, "f/links/new.toml", link("new", 1));
    cli(&hosts, "link set db --spread 4 --reserved on").done();
    cli(&hosts, "setting set health_quorum 4").done();
    let settings = read(&hosts, "f/cluster.toml");
    cli(&hosts, "export f").failed(3, "NOT_CONFIRMED");
    assert_eq!((read(&hosts, "f/links/db.toml"), read(&hosts, "f/cluster.toml")), (edited.clone(), settings.clone()));
    let output = cli(&hosts, "export f --yes");
    assert!(
        output.json["warnings"][0].as_str().unwrap().contains("link new does not exist in the cluster"),
        "{}",
        output.text
    );
    let expected = edited.replace("3 # for the night", "4 # for the night\r\nreserved = true");
    assert_eq!(read(&hosts, "f/links/db.toml"), expected);
    assert_eq!(read(&hosts, "f/cluster.toml"), settings + "health_quorum = 4\n");
    assert_eq!(planned(&cli(&hosts, "plan f")), ["add link new"]);
}
