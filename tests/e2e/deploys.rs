//! Tests rollouts from the perspective of an operator and of a deploy script. `tests/release_alone/deploys.rs` covers
//! every kind of bad version.

use std::{fs, os::unix::process::ExitStatusExt as _, process::Stdio};

use postroad_test_support::{
    console::{reader_url, request},
    deploys::{Case, Version},
    hosts::{CommandOutput, Hosts},
    own_user,
    ports::free_port,
    programs,
    wait::eventually,
    workloads::cluster,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

#[test]
fn unhealthy_version_is_rolled_back_even_if_leader_dies() {
    let Some(_) = programs::find(&["python3", "ip"]) else { return };
    let case = Case { version: Version::Unhealthy, kills_leader: true, unhealthy_after: 1, flags: "--drain 1" };
    let Some(deploy) = case.run() else { return };
    deploy.check();
}

/// The version `bad` fails and prints markup. Every version exits when the test's directory is removed.
const PROGRAM: &str = "#!/bin/sh
[ \"$VERSION\" = bad ] && { echo '<i>no database</i>'; exit 7; }
trap 'echo $VERSION >>DIR/reloaded' HUP
: >DIR/ready-$VERSION
while [ -e $0 ]; do sleep 0.1; done
";

/// Starts one node whose workload `api` has the proven revision 1. Also returns the URL of its console.
fn proven() -> (Hosts, String) {
    let mut hosts = cluster(PROGRAM);
    let console = format!("127.0.0.1:{}", free_port());
    hosts.configure(0, &format!("[workload]\nrun = \"on\"\n[console]\nserve = \"on\"\nlisten = \"{console}\"\n"));
    hosts.signal(0, Signal::TERM);
    hosts.start(0);
    hosts.until(0, "control list", |control| control["leader"].is_u64());
    let flags = "--on ams-1 --mode available --drain 0 --env VERSION=1 --reload-signal HUP --prove-after 1 --detach";
    hosts.cli(0, &format!("workload add api --run {} {flags}", hosts.path("api").display())).done();
    ended(hosts.cli(0, "workload wait api"), 0, "done");
    let console = reader_url(&hosts, 0, console);
    (hosts, console)
}

#[track_caller]
fn ended(output: CommandOutput, exit: i32, outcome: &str) -> Value {
    assert_eq!((output.exit, output.json["data"]["outcome"].as_str()), (exit, Some(outcome)), "{}", output.text);
    let CommandOutput { mut json, .. } = output;
    json["data"].take()
}

#[test]
fn failed_rollout_is_reported_until_operator_accepts_it() {
    let (hosts, console) = proven();
    hosts.cli(0, "workload rollback api").failed(3, "WORKLOAD_NO_PROVEN_REVISION");
    let failed = hosts.command(0, &["workload", "set", "api", "--env", "VERSION=bad", "--prove-after", "600"]).output();
    let failed = failed.unwrap();
    let text = String::from_utf8_lossy(&failed.stdout);
    assert_eq!(failed.status.code(), Some(1), "{failed:?}");
    for part in [
        "revision 2 failed on ams-1: ",
        "rolled back to revision 1",
        "  | <i>no database</i>",
        "Serving now: revision 1 on ams-1",
        "postroad workload rollback api 1",
        "To undo: postroad workload set api --prove-after 1",
    ] {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
    assert_eq!(ended(hosts.cli(0, "workload wait api"), 1, "failed")["rollout"]["error"]["node"], "ams-1");

    // Every node can read the status, so it includes the failure but not the output.
    let status = hosts.cli(0, "status").text;
    assert!(status.contains("WORKLOAD_ROLLOUT_FAILED") && !status.contains("no database"), "{status}");
    let page = |path| request(&console, "GET", path, "").2;
    let rollouts = page("/rollouts/api");
    assert!(rollouts.contains("&lt;i&gt;no database") && !rollouts.contains("<i>no"), "{rollouts}");
    assert!(page("/workloads").contains("href=\"/rollouts/api\""));
    eventually("the metrics show the rollback", || {
        let metrics = page("/metrics");
        [
            "rollout{workload=\"api\",state=\"rolled-back\"} 1",
            "revision{workload=\"api\"} 1",
            "replicas_healthy{workload=\"api\"} 1",
        ]
        .iter()
        .all(|line| metrics.contains(&format!("postroad_workload_{line}")))
    });

    hosts.cli(0, "workload rollback api 2").failed(3, "WORKLOAD_NO_PROVEN_REVISION");
    hosts.cli(0, "workload rollback api 9").failed(3, "WORKLOAD_REVISION_UNKNOWN");
    assert_eq!(ended(hosts.cli(0, "workload rollback api"), 0, "done")["status"]["revision"], 1);
    assert!(!hosts.cli(0, "status").text.contains("WORKLOAD_ROLLOUT_FAILED"));

    let good = ended(hosts.cli(0, "workload set api --env VERSION=3 --prove-after 1"), 0, "done");
    assert_eq!(good["status"]["copies"][0]["revision"], 3, "{good}");
    eventually("the program handles its signal", || hosts.path("ready-3").exists());
    let reloaded = hosts.cli(0, "workload reload api").done();
    assert_eq!(reloaded["status"]["copies"][0]["epoch"], good["status"]["copies"][0]["epoch"]);
    eventually("the program has reloaded", || {
        fs::read_to_string(hosts.path("reloaded")).is_ok_and(|text| text == "3\n")
    });

    let back = ended(hosts.cli(0, "workload rollback api"), 0, "done");
    assert_eq!(back["spec"]["program"]["environment"]["VERSION"], "1");
    let history = hosts.cli(0, "workload history api").done();
    assert_eq!((&history["current"], &history["rollouts"][1]["output"]), (&1.into(), &"<i>no database</i>".into()));
    let table = hosts.command(0, &["workload", "history", "api"]).output().unwrap().stdout;
    let table = String::from_utf8_lossy(&table);
    assert!(["current, proven", "failed", "env VERSION=bad"].iter().all(|part| table.contains(part)), "{table}");
    hosts.cli(0, "workload stop api").done();
}

#[test]
fn rollback_past_a_rotation_keeps_the_current_secret() {
    let (hosts, _) = proven();
    let program = "#!/bin/sh\n[ \"$VERSION $PASSWORD\" = '2 third' ] && exit 7\necho $VERSION $PASSWORD >DIR/running\n\
                   while [ -e $0 ]; do sleep 0.1; done\n";
    let directory = hosts.path("api").parent().unwrap().display().to_string();
    fs::write(hosts.path("reader"), program.replace("DIR", &directory)).unwrap();
    let set_secret = |value: &str| {
        fs::write(hosts.path("value"), value).unwrap();
        hosts.cli(0, &format!("secret set db --file {}", hosts.path("value").display())).done();
    };
    let runs = |expected: &str| {
        eventually(expected, || fs::read_to_string(hosts.path("running")).is_ok_and(|text| text.trim() == expected));
    };
    set_secret("first");
    let file = hosts.path("api.toml");
    let run = format!("[\"/bin/sh\", \"{}\"]", hosts.path("reader").display());
    let settings = "on = \"ams-1\"\nmode = \"available\"\ndrain_seconds = 0\nprove_after_seconds = 1";
    let tables = "[environment]\nVERSION = 2\n[secret_env]\nPASSWORD = \"db\"";
    fs::write(&file, format!("[workload]\nname = \"api\"\nrun = {run}\n{settings}\n{tables}\n")).unwrap();
    hosts.cli(0, &format!("workload apply {} --yes", file.display())).done();
    hosts.cli(0, "workload set api --env VERSION=3").done();
    set_secret("second");

    let back = hosts.cli(0, "workload rollback api 2");
    assert!(!back.json["warnings"].to_string().contains("previous value"), "{}", back.text);
    assert_eq!(ended(back, 0, "done")["status"]["revision"], 5);
    runs("2 second");

    // Version 2 cannot start with the third value, so the trial of that combination fails.
    hosts.cli(0, "workload set api --env VERSION=4").done();
    set_secret("third");
    hosts.cli(0, "workload set api --prove-after 600").done();
    ended(hosts.cli(0, "workload rollback api 2"), 1, "failed");
    runs("4 third");
    hosts.cli(0, "workload stop api").done();
}

#[test]
fn rollback_and_later_deploys_warn_about_a_previous_secret_value() {
    let (hosts, _) = proven();
    let set_secret = |value: &str| {
        fs::write(hosts.path("value"), value).unwrap();
        hosts.cli(0, &format!("secret set db --file {}", hosts.path("value").display())).done();
    };
    let warnings = |line: &str| {
        let output = hosts.cli(0, line);
        assert_eq!(output.exit, 0, "{}", output.text);
        output.json["warnings"].to_string()
    };
    let pass_secret = "workload set api --secret-env PASSWORD=db";
    set_secret("first");
    hosts.cli(0, pass_secret).done();
    set_secret("second");
    for line in ["workload rollback api", "workload set api --env VERSION=2"] {
        let found = warnings(line);
        assert!(found.contains("previous value of secret db") && found.contains("PASSWORD=db"), "{line}: {found}");
    }
    assert!(!warnings(pass_secret).contains("previous value"));
    assert_eq!(hosts.cli(0, "secret list").done()["secrets"][0]["outdated"].to_string(), "[]");
}

#[test]
fn repeated_deploy_is_only_done_if_the_workload_runs() {
    let (hosts, _) = proven();
    let program = hosts.path("api");
    let file = hosts.path("api.toml");
    fs::write(
        &file,
        format!(
            "[workload]\nname = \"job\"\nrun = \"{}\"\non = \"ams-1\"\nprove_after_seconds = 1\n{}",
            program.display(),
            own_user::key()
        ),
    )
    .unwrap();
    let apply = format!("workload apply {} --yes", file.display());
    hosts.cli(0, &apply).done();
    ended(hosts.cli(0, "workload wait job"), 0, "done");
    let deploys = [apply, format!("workload set job --run {}", program.display())];
    for deploy in &deploys {
        ended(hosts.cli(0, deploy), 0, "done");
    }

    fs::remove_file(program).unwrap();
    // The first restart is immediate, and the workload counts as running during it. Wait until that restart has failed.
    hosts.until(0, "workload show job", |shown| {
        shown["status"]["state"] == "down" && shown["status"].to_string().contains("could not run")
    });
    for deploy in &deploys {
        ended(hosts.cli(0, &format!("{deploy} --timeout 1")), 5, "timed-out");
    }
    hosts.cli(0, "workload stop job").done();
    for deploy in &deploys {
        ended(hosts.cli(0, deploy), 0, "deferred");
    }
}

// AV-6
// AV-61, AV-62, with `restart_waits_for_the_rollout_and_stop_pauses_the_rollout`,
// `stop_right_after_adoption_waits_for_the_takeover`, `av10_no_other_node_starts_before_the_original_is_taken_over`
// and `concurrent_workload_changes_are_limited`.
#[test]
fn distinguishes_timeout_interruption_later_change_and_stop() {
    let (hosts, _) = proven();
    let is_on_trial =
        |revision: u32| hosts.until(0, "workload show api", |shown| shown["status"]["revision"] == revision);
    let detached = ended(hosts.cli(0, "workload set api --env VERSION=2 --prove-after 600 --detach"), 0, "detached");
    // Repeating the same command must not be mistaken for a success.
    let again = ended(hosts.cli(0, "workload set api --env VERSION=2 --timeout 1"), 5, "timed-out");
    assert_eq!((&again["rollout"]["id"], &again["rollout"]["state"]), (&detached["rollout"]["id"], &"proving".into()));

    let progress = hosts.path("progress");
    let mut waits = hosts.command(0, &["--json", "workload", "wait", "api", "--timeout", "90"]);
    let waits = waits.stdout(Stdio::piped()).stderr(fs::File::create(&progress).unwrap()).spawn().unwrap();
    eventually("the command prints its progress", || {
        fs::read_to_string(&progress).is_ok_and(|text| text.contains("is on trial"))
    });
    // A test that runs in the background of a script inherits an ignored SIGINT.
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let is_ignored = ignored.unwrap() & 2 != 0;
    kill_process(Pid::from_child(&waits), Signal::INT).unwrap();
    let waits = if is_ignored {
        Some(waits)
    } else {
        let interrupted = waits.wait_with_output().unwrap();
        let output: Value = serde_json::from_slice(&interrupted.stdout).unwrap_or_default();
        assert_eq!(
            (interrupted.status.signal(), &output["data"]["outcome"]),
            (Some(2), &"interrupted".into()),
            "{output}"
        );
        None
    };

    let third = hosts.begin(0, "workload set api --env VERSION=3 --timeout 90");
    is_on_trial(3);
    if let Some(waits) = waits {
        assert_eq!(waits.wait_with_output().unwrap().status.code(), Some(3), "an ignored signal should stay ignored");
    }
    let fourth = hosts.begin(0, "workload set api --env VERSION=4 --timeout 90");
    assert_eq!(ended(third.end(), 3, "superseded")["rollout"]["revision"], 3);
    eventually("the command prints its progress", || fourth.progress().contains("revision 4 is on trial"));
    hosts.cli(0, "workload stop api").done();
    ended(fourth.end(), 3, "stopped");
    ended(hosts.cli(0, "workload set api --env VERSION=5"), 0, "deferred");
}
