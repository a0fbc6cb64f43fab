//! Runs a real migration before the first start of a process, and before each of its updates.

use std::fs;

use postroad_test_support::wait::eventually;
use rustix::process::Signal;

use super::Server;

const APP: &str = "/bin/sh -c 'echo \"starts $VERSION on $(cat schema)\" >>history; exec sleep 600'";

/// A migration that waits while the file `locked` exists, and fails while the file `broken` exists.
const MIGRATE: &str = "echo \"migrates to $VERSION with $PASSWORD\"
echo \"migrates to $VERSION\" >>history
while [ -e locked ]; do sleep 0.1; done
if [ -e broken ]; then echo 'no such table' >&2; exit 3; fi
echo $VERSION >schema
";

#[test]
fn migration_runs_once_per_revision_and_failure_keeps_old_revision_running() {
    let mut server = Server::start("");
    server.write("migrate", MIGRATE);
    server.write("password", "correct-horse");
    server.write("broken", "");
    let secret = server
        .hosts
        .command(0, &["secret", "set", "db"])
        .stdin(fs::File::open(server.path("password")).unwrap())
        .output();
    assert!(secret.as_ref().unwrap().status.success(), "{secret:?}");
    let history = |server: &Server| fs::read_to_string(server.path("history")).unwrap_or_default();

    let flags = ["--env", "VERSION=1", "--secret-env", "PASSWORD=db", "--before-rollout", "/bin/sh migrate"];
    let printed = server.add(APP, &[&flags[..], &["--health-command", "/bin/true"]].concat()).unwrap_err();
    assert!(printed.contains("exited with status 3") && printed.contains("  | no such table"), "{printed}");
    fs::remove_file(server.path("broken")).unwrap();
    server.hosts.cli(0, "workload retry app").done();
    server.hosts.cli(0, "workload wait app").done();
    // The health check passes before the shell has written anything.
    eventually("the replica starts", || history(&server).contains("starts 1"));
    assert_eq!(history(&server), "migrates to 1\nmigrates to 1\nstarts 1 on 1\n");
    let replica = server.keepers();

    server.write("broken", "");
    server.write("locked", "");
    let deploy = server.hosts.begin(0, "workload set app --env VERSION=2 --timeout 120");
    eventually("the command shows the migration", || {
        deploy.progress().contains("ams-1: the --before-rollout command is running")
    });
    fs::remove_file(server.path("locked")).unwrap();
    let failed = deploy.end();
    let data = &failed.json["data"];
    assert_eq!(
        (failed.exit, data["rollout"]["error"]["kind"].as_str()),
        (1, Some("before-rollout")),
        "{}",
        failed.text
    );
    let output = data["output"].as_str().unwrap();
    assert!(output.contains("migrates to 2 with [secret]") && output.contains("no such table"), "{output}");
    assert!(server.output().contains("before-rollout | no such table"), "{}", server.output());
    eventually("only the replica is left", || server.keepers() == replica);

    fs::remove_file(server.path("broken")).unwrap();
    server.write("locked", "");
    server.hosts.cli(0, "workload set app --env VERSION=3 --detach").done();
    eventually("the replica is running", || history(&server).ends_with("migrates to 3\n"));
    server.hosts.signal(0, Signal::KILL);
    server.hosts.start(0);
    server.hosts.until(0, "workload show app", |shown| shown["status"]["rollout"]["state"] == "rolled-back");
    let unknown = server.hosts.cli(0, "workload wait app");
    assert!(unknown.exit == 1 && unknown.text.contains("its node has restarted"), "{}", unknown.text);
    eventually("only the replica is left", || server.keepers() == replica);

    fs::remove_file(server.path("locked")).unwrap();
    server.hosts.cli(0, "workload set app --env VERSION=4").done();
    eventually("the replica starts", || history(&server).contains("starts 4"));
    assert!(
        history(&server).ends_with("migrates to 2\nmigrates to 3\nmigrates to 4\nstarts 4 on 4\n"),
        "{}",
        history(&server)
    );

    let replica = server.keepers();
    let script = "cat; echo \" $VERSION $PASSWORD $POSTROAD_EPOCH\"; exit 7";
    let mut run = server.hosts.command(0, &["workload", "run", "app", "-i", "--", "sh", "-c", script]);
    let ran = run.stdin(fs::File::open(server.path("password")).unwrap()).output().unwrap();
    let epoch = &server.hosts.cli(0, "workload show app").done()["status"]["copies"][0]["epoch"];
    let expected = format!("correct-horse 4 correct-horse {epoch}\n");
    assert_eq!((ran.status.code(), String::from_utf8_lossy(&ran.stdout)), (Some(7), expected.into()), "{ran:?}");
    eventually("only the replica is left", || server.keepers() == replica);
    server.stop("migrates to 4");
}
