//! Tests what a keeper provides to a replica in addition to its command: a user, a directory, variables, secrets,
//! signals and checks.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

use postroad::workload::{
    message::{ContainmentKind, ProcessSetup, ReplicaEnd, ReplicaSpec},
    replicas::{Replicas, RunningReplica},
};
use postroad_actors::ports::replica::{ReplicaSecret, SecretPlace};
use postroad_cluster::workload::{
    lease::keeper::Order,
    settings::{ProcessSettings, ProcessSignal},
};
use postroad_test_support::paths;
use rustix::process::geteuid;
use tempfile::TempDir;

use super::{Host, STUBBORN, STUBBORN_PROCESSES, WAIT_TIMEOUT, kill, kinds, ms, processes, wait_until, within};

/// Returns settings with a non-root user: `nobody` if the test runs as root, and otherwise the current user.
fn ordinary() -> ProcessSettings {
    let user = if geteuid().is_root() { "nobody".to_owned() } else { geteuid().as_raw().to_string() };
    ProcessSettings { user: Some(user), ..ProcessSettings::default() }
}

fn spec(host: &Host, kind: ContainmentKind, settings: ProcessSettings, script: &str) -> ReplicaSpec {
    ReplicaSpec {
        setup: ProcessSetup { settings, ..ProcessSetup::default() },
        ..host.spec(kind, within(WAIT_TIMEOUT), script)
    }
}

fn open_directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

fn write(path: &Path, mode: u32, text: &str) -> String {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    path.display().to_string()
}

/// Runs a script outside any replica and returns its output.
fn outside(script: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

async fn check(replica: &RunningReplica, script: &str, timeout: Duration) -> Result<(), String> {
    replica.check(["/bin/sh", "-c", script].map(str::to_owned).to_vec(), timeout).await
}

async fn end(host: &Host, replica: &RunningReplica) {
    replica.order(Order::Kill).unwrap();
    replica.ended().await;
    host.assert_clean().await;
}

#[tokio::test]
async fn replica_and_checks_run_with_configured_user_directory_and_variables() {
    for kind in kinds().await {
        let host = Host::new();
        let place = open_directory();
        let text = "\u{feff}# comment\r\nexport A='from file'\r\nPOSTROAD_EPOCH=0\r\nhush\r\n";
        let file = write(&place.path().join("api.env"), 0o644, text);
        let workdir = place.path().canonicalize().unwrap().display().to_string();
        let settings = ProcessSettings { workdir: Some(workdir.clone()), env_file: Some(file.clone()), ..ordinary() };
        let user = settings.user.clone().unwrap();
        let state = "echo $(id -u) $(id -g) $USER $HOME $(pwd) $A $B $POSTROAD_EPOCH";
        let masks = "grep -E '^(SigBlk|CapEff|CapPrm)' /proc/self/status | grep -v '\\s0*$'";
        // Servers often open their log through such a path, which requires permission to open the pipe.
        let mut spec = spec(&host, kind, settings, &format!("{masks}; {state} >/dev/stdout; sleep 600"));
        spec.environment.extend([("A", "overridden"), ("B", "kept")].map(|(a, b)| (a.to_owned(), b.to_owned())));
        let replica = host.replicas.start(&spec).await.unwrap();

        let entry = outside(&format!("getent passwd {user} | cut -d: -f1,6 | tr : ' '"));
        let ids = outside(&format!("echo $(id -u {user}) $(id -g {user})"));
        let expected = format!("{} {} {workdir} from file kept {}", ids.trim(), entry.trim(), spec.label.epoch.0);
        wait_until("the program has started", || host.output().contains("kept")).await;
        let warning = format!("postroad: ignoring line 4 of {file}, because it is not of the form NAME=VALUE");
        assert_eq!(host.output(), format!("{warning}\n{expected}\n"));

        fs::remove_file(file).unwrap();
        assert_eq!(check(&replica, &format!("test \"$({state})\" = '{expected}'"), WAIT_TIMEOUT).await, Ok(()));
        if geteuid().is_root() {
            let groups = format!("test \"$(id -G)\" = '{}'", outside("id -G nobody").trim());
            assert_eq!(check(&replica, &groups, WAIT_TIMEOUT).await, Ok(()));
        }
        end(&host, &replica).await;
    }
}

#[tokio::test]
async fn missing_or_forbidden_host_resources_are_reported_and_nothing_runs() {
    let Some(&kind) = kinds().await.first() else { return };
    let host = Host::new();
    let place = open_directory();
    // Only root can read this file.
    let closed = write(&place.path().join("closed.env"), 0o000, "A=hush\n");
    let some = |text: &str| Some(text.to_owned());
    let mut cases = vec![
        (ProcessSettings { user: some("no-such"), ..ordinary() }, None, "the user no-such does not exist".to_owned()),
        (ProcessSettings { group: some("no-such"), ..ordinary() }, None, "the group no-such does not exist".to_owned()),
        (ProcessSettings { workdir: some("/no/such"), ..ordinary() }, None, "directory /no/such: No such".to_owned()),
        (ProcessSettings { env_file: some("/no/such"), ..ordinary() }, None, "file /no/such: No such".to_owned()),
        (ProcessSettings { env_file: some(&closed), ..ordinary() }, None, format!("{closed}: Permission denied")),
        (ProcessSettings::default(), Some(vec!["4000001".to_owned()]), "workload.users on this host".to_owned()),
    ];
    if !geteuid().is_root() {
        cases.push((ProcessSettings { user: some("root"), ..ordinary() }, None, "is not running as root".to_owned()));
    }
    for (settings, allowed_users, expected) in cases {
        let mut spec = spec(&host, kind, settings, "echo started");
        spec.setup.allowed_users = allowed_users;
        let error = host.replicas.start(&spec).await.unwrap_err().to_string();
        assert!(error.contains(&expected), "{error}");
        host.assert_clean().await;
        assert_eq!(host.output(), "");
    }
}

// A process that changes its user is no longer killed when its parent dies.
#[tokio::test]
async fn a_replica_of_another_user_stops_with_its_keeper() {
    for kind in kinds().await {
        let host = Host::new();
        let spec = spec(&host, kind, ordinary(), STUBBORN);
        // Use a runtime that shuts down, so that no node is left to kill the replica when the keeper dies.
        let replicas = host.replicas.clone();
        let start = move || tokio::runtime::Runtime::new().unwrap().block_on(replicas.start(&spec)).map(drop);
        std::thread::spawn(start).join().unwrap().unwrap();
        wait_until("all processes are running", || host.running().len() >= STUBBORN_PROCESSES).await;
        kill(host.keeper());
        wait_until("the kernel has stopped all processes", || host.running().is_empty()).await;
        assert_eq!(host.replicas.find().await.unwrap()[0].ended().await, ReplicaEnd::KeeperLost);
    }
}

#[tokio::test]
async fn the_program_gets_the_reload_signal_and_all_processes_get_the_stop_signal() {
    for kind in kinds().await {
        let mut host = Host::new();
        // A node that was started with `nohup` and `&` passes these ignored signals on to its children.
        let wrapper = format!("#!/bin/sh\ntrap '' HUP INT QUIT\nexec '{}' \"$@\"\n", paths::program());
        let source = write(&host.data.join("source"), 0o755, &wrapper);
        // A child forked by another test would inherit the open file, which could then not run until that child's
        // `exec`.
        outside(&format!("cp -p '{source}' '{source}.sh'"));
        host.replicas = Replicas::open(&host.data, format!("{source}.sh")).unwrap();

        let wait = "while :; do sleep 0.05; done";
        let child =
            format!("trap 'echo child reloads' HUP; trap 'sleep 0.2; echo saved; exit' USR1; echo started; {wait}");
        let script = format!("trap 'echo reloads' HUP; trap exit USR1; ({child}) & {wait}");
        let settings = ProcessSettings { stop_signal: Some(ProcessSignal::Usr1), ..ordinary() };
        let replica = host.replicas.start(&spec(&host, kind, settings, &script)).await.unwrap();
        wait_until("the replica is running", || host.output().contains("started")).await;
        assert_eq!(check(&replica, "grep '^SigIgn.*0000$' /proc/self/status", WAIT_TIMEOUT).await, Ok(()));
        assert_eq!(replica.reload(ProcessSignal::Hup).await, Ok(()));
        wait_until("the program reloads", || host.output().contains("reloads")).await;
        for order in [Order::StopTimeout(WAIT_TIMEOUT), Order::Stop] {
            replica.order(order).unwrap();
        }
        assert_eq!(replica.ended().await, ReplicaEnd::Stopped);
        host.assert_clean().await;
        let output = host.output();
        assert!(output.contains("saved") && !output.contains("child"), "{output}");
        assert!(replica.reload(ProcessSignal::Hup).await.is_err());
    }
}

#[tokio::test]
async fn check_times_out_reports_failure_reason_and_leaves_no_processes() {
    for kind in kinds().await {
        let host = Host::new();
        let _earlier_node = host.replicas.start(&spec(&host, kind, ordinary(), "exec sleep 600")).await.unwrap();
        let replica = host.replicas.find().await.unwrap().remove(0);
        let late = Err("the command did not finish within 0.3 s");
        for (script, timeout, expected) in [
            ("(setsid sleep 600 &); true", WAIT_TIMEOUT, Ok(())),
            ("seq 100000; echo refused >&2; exit 3", WAIT_TIMEOUT, Err("the command exited with status 3: refused")),
            ("trap '' TERM; (setsid sleep 600 &); sleep 600", ms(300), late),
            ("yes ''", ms(300), late),
        ] {
            assert_eq!(check(&replica, script, timeout).await, expected.map_err(str::to_owned), "{script}");
            assert!(host.running().len() <= 1, "extra processes are left after {script}");
        }
        let missing = replica.check(vec!["/no/such".to_owned()], WAIT_TIMEOUT).await.unwrap_err();
        assert!(missing.starts_with("could not run /no/such: No such file"), "{missing}");
        assert_eq!(host.output(), "");

        // A hung check does not delay a stop.
        let stop = async {
            wait_until("the check runs", || host.running().len() > 1).await;
            end(&host, &replica).await;
        };
        let (checked, ()) = tokio::join!(check(&replica, "sleep 600", WAIT_TIMEOUT), stop);
        assert!(checked.is_err());
    }
}

#[tokio::test]
async fn secrets_reach_the_replica_and_nothing_else() {
    for kind in kinds().await {
        let host = Host::new();
        let value = format!("hush-{}", host.policy);
        let secret = |place| ReplicaSecret { place, value: value.clone().into_bytes(), service: None };
        let script =
            "cd $CREDENTIALS_DIRECTORY; test \"$(cat key)\" = \"$KEY\" && test -O key && ! chmod u+w . 2>/dev/null &&
            echo ${#KEY} $(stat -c %a . key) $(stat -f -c %T .) $PWD || echo wrong; exec sleep 600";
        let mut spec = spec(&host, kind, ordinary(), script);
        spec.setup.secrets =
            [SecretPlace::File("key".into()), SecretPlace::Variable("KEY".into())].map(secret).to_vec();
        let replica = host.replicas.start(&spec).await.unwrap();
        wait_until("the program has read the files", || host.output().ends_with('\n')).await;
        let output = host.output();
        let directory = output.trim().strip_prefix(&format!("{} 500 400 ramfs ", value.len())).expect(&output);
        assert_eq!(fs::read_dir(directory).unwrap().count(), 0, "the files are visible on the host");

        let failure = check(&replica, "echo \"bad key $KEY\"; false", WAIT_TIMEOUT).await.unwrap_err();
        assert!(failure.ends_with("contains a secret"), "{failure}");
        let has_value = |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(&value);
        assert_eq!(processes(|process| has_value(&process.join("cmdline"))), [0; 0]);
        assert!(
            processes(|process| has_value(&process.join("environ"))).len() <= 1,
            "the value leaked into another process's environment"
        );
        let record = fs::read_to_string(host.record_file()).unwrap();
        assert!(!record.contains(&value) && !record.contains("secrets"), "{record}");
        end(&host, &replica).await;

        let mut spec = self::spec(&host, kind, ordinary(), "");
        spec.setup.secrets = vec![secret(SecretPlace::File("../key".into()))];
        let error = host.replicas.start(&spec).await.unwrap_err().to_string();
        assert!(error.ends_with("is not a plain file name"), "{error}");
        host.assert_clean().await;
    }
}
