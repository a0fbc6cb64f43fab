//! Tests backups to a directory with real restic, and restoring them with and without Postroad.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
    process::{Command, Stdio},
};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts, await_restore_point, problem, texts},
    programs,
};
use serde_json::Value;

const APP: &str = "#!/bin/sh\necho $$ >>/srv/starts\nexec sleep 1000\n";

/// A cluster whose workload `app` has the file `ledger`, and has been backed up once.
struct BackedUp {
    fleet: DataHosts,
    storage: Storage,
    /// The host that owns the data.
    owner: usize,
    /// The response to `backups set`.
    page: Value,
}

impl BackedUp {
    fn on_one_host() -> Option<Self> {
        Self::start(DataHosts::start_with(1)?, 0, "--on ams-1")
    }

    fn with_standby() -> Option<Self> {
        Self::start(DataHosts::start()?, 1, "--on fra-1 --on par-1")
    }

    fn start(fleet: DataHosts, owner: usize, nodes: &str) -> Option<Self> {
        let hosts = fleet.hosts();
        let storage = Storage::directory(hosts)?;
        let run = fleet.program("app", APP);
        fs::write(fleet.create_data(owner).join("ledger"), "backed up").unwrap();
        hosts
            .cli(0, &format!("workload add app --run {run} --data-in {DATA} {nodes} --max-pause 10 --prove-after 1"))
            .done();
        hosts.cli(0, "backups run").failed(3, "BACKUPS_OFF");
        let relative = format!("backups set backups --key-file {}", storage.key_file.display());
        hosts.cli(0, &relative).failed(3, "BACKUP_LOCATION_INVALID");

        let set = hosts.cli(0, &storage.set_line());
        let printed = format!("{}{}{}", set.text, hosts.log(0), hosts.log(owner));
        let page = set.done();
        assert!(!printed.contains(&storage.key()) && !printed.contains(&storage.password("app")), "{printed}");
        Some(Self { fleet, storage, owner, page })
    }

    fn ledger(&self) -> String {
        fs::read_to_string(self.fleet.data(self.owner).join("ledger")).unwrap()
    }

    fn change_ledger(&self) {
        fs::write(self.fleet.data(self.owner).join("ledger"), "a mistake").unwrap();
    }

    #[track_caller]
    fn assert_first_process_runs(&self) {
        let starts = fs::read_to_string(self.fleet.data(self.owner).with_file_name("starts")).unwrap();
        assert!(starts.lines().count() == 1 && Path::new("/proc").join(starts.trim()).exists(), "{starts}");
    }

    #[track_caller]
    fn assert_backup_fails(&self, cause: &str) {
        let failed = self.fleet.hosts().cli(0, "backups run app");
        let backup = &failed.json["data"]["workloads"]["app"];
        assert!(failed.exit == 1 && backup["failure"]["cause"] == cause, "{cause}: {}", failed.text);
        assert_eq!(backup["last"]["snapshot"], self.page["workloads"]["app"]["last"]["snapshot"]);
        self.assert_first_process_runs();
    }
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn the_standby_backs_up_and_plain_restic_opens_each_repository() {
    let Some(env) = BackedUp::with_standby() else { return };
    let hosts = env.fleet.hosts();
    let storage = &env.storage;
    let last = &env.page["workloads"]["app"]["last"];
    assert!(last["node"] == "par-1" && last["warning"].is_null(), "{last}");
    assert_eq!(fs::metadata(&storage.key_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(hosts.cli(0, "workload data app").done()["backup"]["last"]["snapshot"], last["snapshot"]);

    let whole = texts(&env.fleet.data(env.owner));
    env.change_ledger();
    let backup = await_restore_point(hosts, "app", "backup");
    hosts.cli(0, &format!("workload restore app --at {backup} --to /srv/restored")).done();
    assert_eq!(texts(&env.fleet.data(env.owner).with_file_name("restored").join("srv/data")), whole);
    assert_eq!(env.ledger(), "a mistake");
    env.assert_first_process_runs();

    let dump = ["dump", "--tag", "postroad", "--host", "app", "latest", "/srv/data/ledger"];
    assert_eq!(output(storage.restic(Some("app")).args(dump)), b"backed up");
    let file = hosts.path("cluster.backup");
    fs::write(&file, output(storage.restic(None).args(["dump", "latest", "/cluster.backup"]))).unwrap();
    hosts
        .cli(0, &format!("restore {} --check --passphrase-file {}", file.display(), storage.key_file.display()))
        .done();
}

#[test]
fn copies_continue_during_slow_first_upload() {
    let Some(fleet) = DataHosts::start() else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let restic = programs::find(&["restic"]).unwrap().remove(0);
    let slow = format!(
        "#!/bin/sh\nif [ $1 = backup ]; then touch /srv/uploading; until [ -e /srv/fast ]; do sleep 0.1; done; fi\n\
         exec {} \"$@\"\n",
        restic.display()
    );
    let standby = fleet.bed.engine(2);
    standby.install("restic", &slow);
    let ledger = fleet.create_data(1).join("ledger");
    fs::write(&ledger, "first").unwrap();
    let options = "--on fra-1 --on par-1 --copy-every 2 --max-pause 10";
    hosts.cli(0, &format!("workload add app --run {} --data-in {DATA} {options}", fleet.program("app", APP))).done();

    let setting = hosts.begin(0, &storage.set_line());
    fleet.bed.eventually("the upload starts", || standby.path("srv/uploading").exists());
    fs::write(&ledger, "second").unwrap();
    fleet.bed.eventually("a copy arrives", || texts(&fleet.data(2)).values().eq(["second"]));
    standby.run("touch /srv/fast");
    setting.end().done();

    let snapshots: Value =
        serde_json::from_slice(&output(storage.restic(Some("app")).args(["snapshots", "--json"]))).unwrap();
    assert_eq!(snapshots.as_array().unwrap().len(), 1, "{snapshots}");
    assert_eq!(output(storage.restic(Some("app")).args(["dump", "latest", "/srv/data/ledger"])), b"second");
}

#[test]
fn single_host_restores_backup_and_undoes_restore() {
    let Some(env) = BackedUp::on_one_host() else { return };
    let hosts = env.fleet.hosts();
    assert_eq!(env.page["workloads"]["app"]["last"]["node"], "ams-1");
    env.assert_first_process_runs();
    assert_eq!(output(env.storage.restic(Some("app")).args(["dump", "latest", "/srv/data/ledger"])), b"backed up");

    env.change_ledger();
    hosts.cli(0, "workload restore app --at latest --yes").done();
    assert_eq!(env.ledger(), "backed up");
    hosts.cli(0, "workload restore app --undo --yes").done();
    assert_eq!(env.ledger(), "a mistake");

    hosts.cli(0, "backups disable").done();
    assert!(hosts.cli(0, "backups").done()["location"].is_null());
    assert!(Path::new(&env.storage.location).join("workload-app/config").exists());
}

#[test]
fn restore_fails_if_the_program_keeps_exiting_on_the_restored_data() {
    let Some(env) = BackedUp::on_one_host() else { return };
    let hosts = env.fleet.hosts();
    env.change_ledger();
    let panics = "if grep -q backed /srv/data/ledger; then sleep 3; echo PANIC; exit 1; fi";
    env.fleet.program("app", &format!("#!/bin/sh\n{panics}\nexec sleep 1000\n"));
    // The trial must be much longer than the program's life, even if a busy host reports the exit late.
    hosts.cli(0, "workload set app --prove-after 12").done();

    let restore = hosts.cli(0, "workload restore app --at latest --yes");
    let result = &restore.json["data"];
    assert!(restore.exit == 1 && result["outcome"] == "failed" && result["down_ms"].is_null(), "{}", restore.text);
    assert!(result["output"].to_string().contains("PANIC"), "{}", restore.text);
    hosts.cli(0, "workload restore app --undo --yes").done();
    assert_eq!(env.ledger(), "a mistake");
}

#[test]
fn restored_files_get_the_current_ids_of_the_workloads_user() {
    let Some(fleet) = DataHosts::start_with(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let host = fleet.bed.engine(0);
    let number_user = |id: u32| {
        let users = format!("root:x:0:0::/root:/bin/sh\nledger:x:{id}:{id}::/:/bin/sh\n");
        fs::write(host.path("srv/passwd"), users).unwrap();
    };
    number_user(4_101);
    // The host has its own mount namespace.
    host.run("mount --bind /srv/passwd /etc/passwd");
    let ledger = fleet.create_data(0).join("ledger");
    fs::write(&ledger, "backed up").unwrap();
    chown(&ledger, Some(4_101), Some(4_101)).unwrap();
    let run = fleet.program("app", "#!/bin/sh\nexec sleep 1000\n");
    let options = "--user ledger --on ams-1 --max-pause 10 --prove-after 1";
    hosts.cli(0, &format!("workload add app --run {run} --data-in {DATA} {options}")).done();
    hosts.cli(0, &storage.set_line()).done();

    number_user(4_120);
    hosts.cli(0, "workload restore app --at latest --yes").done();
    let restored = fs::metadata(&ledger).unwrap();
    assert_eq!((restored.uid(), restored.gid()), (4_120, 4_120));
}

#[test]
fn unusable_repository_reports_cause_and_replica_keeps_running() {
    let Some(env) = BackedUp::on_one_host() else { return };
    let hosts = env.fleet.hosts();
    let repository = Path::new(&env.storage.location).join("workload-app");
    let aside = hosts.path("aside");
    fs::rename(&repository, &aside).unwrap();
    env.assert_backup_fails("absent");
    assert!(!repository.exists(), "a previously used repository should not be recreated");
    hosts.until(0, "status", |status| problem(status, "BACKUP_FAILED").is_some());
    fs::rename(&aside, &repository).unwrap();

    // This restic holds an exclusive lock while it waits for the new password.
    let mut changing = env.storage.restic(Some("app"));
    let mut changing = changing.args(["key", "passwd"]).stdin(Stdio::piped()).spawn().unwrap();
    env.fleet
        .bed
        .eventually("the repository is locked", || fs::read_dir(repository.join("locks")).unwrap().count() > 0);
    env.assert_backup_fails("locked");

    writeln!(changing.stdin.take().unwrap(), "another password").unwrap();
    assert!(changing.wait().unwrap().success());
    env.assert_backup_fails("wrong-password");

    fs::write(&env.storage.key_file, "another key of more than thirty-two characters\n").unwrap();
    hosts.cli(0, &env.storage.set_line()).failed(3, "BACKUP_REPOSITORY");
}

#[test]
fn data_is_reported_as_a_single_copy_until_its_first_backup_which_needs_no_command() {
    let Some(fleet) = DataHosts::start_with(1) else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::directory(hosts) else { return };
    let run = fleet.program("app", APP);
    let data = fleet.create_data(0);
    let add = |name: &str| {
        fs::create_dir(data.join(name)).unwrap();
        fs::write(data.join(name).join("ledger"), name).unwrap();
        let options = "--on ams-1 --user root --prove-after 1";
        hosts.cli(0, &format!("workload add {name} --run {run} --data-in {DATA}/{name} {options}")).done();
    };
    add("old");
    let status = hosts.cli(0, "status").done();
    let single_copy = problem(&status, "WORKLOAD_DATA_SINGLE_COPY").unwrap_or_else(|| panic!("{status}"));
    assert_eq!(single_copy["severity"], "at-risk");

    hosts.cli(0, &storage.set_line()).done();
    add("new");
    hosts.until(0, "workload show new", |shown| shown["status"]["backup"]["last"].is_object());
    assert_eq!(problem(&hosts.cli(0, "status").done(), "WORKLOAD_DATA_SINGLE_COPY"), None);
}
