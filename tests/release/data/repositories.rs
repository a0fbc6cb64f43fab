//! Tests repositories that are damaged or modified externally, and backups of data that is partly missing.

use std::{
    fs,
    os::unix::fs::{FileExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    backups::Storage,
    data_hosts::{DATA, DataHosts, problem},
    hosts::Hosts,
    programs,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const APP: &str = "#!/bin/sh\nexec sleep 1000\n";

/// One host whose workload `app` has 2 MB of data and one backup.
struct Site {
    fleet: DataHosts,
    storage: Storage,
}

impl Site {
    /// `restic` is the name of the program that the host runs as restic.
    fn start(restic: &str) -> Option<Self> {
        let program = programs::find(&[restic])?.remove(0);
        let fleet = DataHosts::start_with(1)?;
        let storage = Storage::directory(fleet.hosts())?;
        fleet.bed.engine(0).install("restic", &format!("#!/bin/sh\nexec {} \"$@\"\n", program.display()));
        fleet.create_data(0);
        let site = Self { fleet, storage };
        site.write_new_data();
        let run = site.fleet.program("app", APP);
        site.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} --on ams-1")).done();
        site.hosts().cli(0, &site.storage.set_line()).done();
        Some(site)
    }

    fn hosts(&self) -> &Hosts {
        self.fleet.hosts()
    }

    fn run(&self, script: &str) -> String {
        self.fleet.bed.engine(0).run(script)
    }

    fn write_new_data(&self) {
        self.run("head -c 2000000 /dev/urandom >/srv/data/ledger");
    }

    fn largest_pack(&self) -> PathBuf {
        let directories = fs::read_dir(Path::new(&self.storage.location).join("workload-app/data")).unwrap();
        let packs = directories.flat_map(|directory| fs::read_dir(directory.unwrap().path()).unwrap());
        packs.map(|pack| pack.unwrap().path()).max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap()
    }

    /// The files in a directory of the workload's repository.
    fn repository_files(&self, directory: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(Path::new(&self.storage.location).join("workload-app").join(directory)).unwrap();
        files.map(|file| file.unwrap().path()).collect()
    }

    /// Corrupts a file of the repository, and deletes the host's cache, which has an intact copy.
    fn corrupt(&self, file: &Path) {
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
        fs::File::options().write(true).open(file).unwrap().write_all_at(b"bit rot", 40).unwrap();
        fs::remove_dir_all(self.hosts().path("data-0/restic/cache")).unwrap();
    }

    #[track_caller]
    fn failed_backup(&self, command: &str) -> Value {
        let mut failed = self.hosts().cli(0, command);
        assert_eq!(failed.exit, 1, "{}", failed.text);
        failed.json["data"]["workloads"]["app"].take()
    }

    #[track_caller]
    fn await_alert(&self, code: &str) -> Value {
        problem(&self.hosts().until(0, "status", |status| problem(status, code).is_some()), code).unwrap().clone()
    }

    #[track_caller]
    fn assert_healthy_and_restorable(&self) {
        self.hosts().until(0, "status", |status| problem(status, "BACKUP_CHECK_FAILED").is_none());
        self.hosts().cli(0, "workload restore app --at latest --to /srv/restored").done();
        self.run("cmp /srv/data/ledger /srv/restored/srv/data/ledger");
    }
}

#[test]
fn a_lost_pack_raises_an_alert_and_the_next_backup_uploads_its_data_again() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        fs::remove_file(site.largest_pack()).unwrap();
        let backup = site.failed_backup("backups run app");
        assert_eq!(backup["damage"]["incomplete"].as_array().unwrap().len(), 2, "{restic}: {backup}");
        let alert = site.await_alert("BACKUP_CHECK_FAILED");
        assert!(alert["hint"].as_str().unwrap().ends_with("postroad backups run app"), "{alert}");
        assert!(site.hosts().cli(0, "backups run app").done()["workloads"]["app"]["verified"].is_u64());
        site.assert_healthy_and_restorable();
    }
}

/// Unlike a single host, a standby gives restic the same files every night, so restic skips those that are unchanged.
#[test]
fn the_next_backup_of_a_standby_uploads_the_unchanged_files_of_a_lost_pack_again() {
    let Some(fleet) = DataHosts::start() else { return };
    let Some(storage) = Storage::directory(fleet.hosts()) else { return };
    fleet.create_data(0);
    let site = Site { fleet, storage };
    site.write_new_data();
    let run = site.fleet.program("app", APP);
    let options = "--on ams-1 --on fra-1 --max-pause 10";
    site.hosts().cli(0, &format!("workload add app --run {run} --data-in {DATA} {options}")).done();
    site.hosts().until(0, "workload data app", |data| data["copy"].is_object());
    let page = site.hosts().cli(0, &site.storage.set_line()).done();
    assert_eq!(page["workloads"]["app"]["last"]["node"], "fra-1");

    fs::remove_file(site.largest_pack()).unwrap();
    site.failed_backup("backups run app");
    site.hosts().cli(0, "backups run app").done();
    site.assert_healthy_and_restorable();
}

#[test]
fn a_repair_deletes_only_the_backups_whose_data_is_gone_for_good() {
    let Some(site) = Site::start("restic") else { return };
    fs::remove_file(site.largest_pack()).unwrap();
    site.write_new_data();
    // The first new backup is incomplete too, because its manifest is identical to the manifest in the lost pack.
    site.failed_backup("backups run app");
    let backup = site.failed_backup("backups run app");
    assert!(backup["failure"].is_null(), "{backup}");
    let list = site.hosts().cli(0, "workload restore app").done();
    assert!(list["moments"][0]["is_damaged"].is_null() && list["moments"][2]["is_damaged"] == true, "{list}");

    site.hosts().cli(0, "backups repair app").failed(3, "NOT_CONFIRMED");
    let repair = site.hosts().cli(0, "backups repair app --yes").done();
    let deleted = list["moments"][2]["id"].as_str().unwrap();
    assert!(repair["workloads"]["app"]["last"]["warning"].to_string().contains(deleted), "{repair}");
    assert_eq!(site.hosts().cli(0, "workload restore app").done()["moments"].as_array().unwrap().len(), 3);
    site.assert_healthy_and_restorable();
}

#[test]
fn a_restore_that_needs_a_lost_pack_recommends_an_older_backup_and_a_repair() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        fs::remove_file(site.largest_pack()).unwrap();
        let restore = site.hosts().cli(0, "workload restore app --at latest --to /srv/restored");
        let advice = ["older backup", "postroad backups repair app"];
        assert!(advice.iter().all(|words| restore.text.contains(words)), "{restic}: {}", restore.text);
    }
}

#[test]
fn a_corrupt_pack_is_found_by_reading_it() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        site.hosts().cli(0, &format!("{} --verify-days 1", site.storage.set_line())).done();
        let pack = site.largest_pack();
        fs::set_permissions(&pack, fs::Permissions::from_mode(0o600)).unwrap();
        fs::File::options().write(true).open(&pack).unwrap().write_all_at(b"bit rot", 1_000).unwrap();
        let backup = site.failed_backup("backups run app");
        assert_eq!(backup["damage"]["is_located"], false, "{restic}: {backup}");

        let repair = site.hosts().cli(0, "backups repair app --yes");
        if repair.exit != 0 {
            // restic before 0.17 cannot salvage a pack file, so the operator removes it.
            let name = pack.file_name().unwrap().to_str().unwrap();
            assert!(restic == "restic" && repair.text.contains(name), "{}", repair.text);
            fs::remove_file(&pack).unwrap();
            site.hosts().cli(0, "backups repair app --yes").done();
        }
        site.assert_healthy_and_restorable();
    }
}

#[test]
fn a_damaged_index_fails_neither_a_restore_nor_a_backup() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        let assert_restorable = |directory: &str| {
            site.hosts().cli(0, &format!("workload restore app --at latest --to {directory}")).done();
            site.run(&format!("cmp /srv/data/ledger {directory}/srv/data/ledger"));
        };
        site.corrupt(&site.repository_files("index")[0]);
        assert_restorable("/srv/after-corruption");

        // The next backup's own index lists its directories, but not the unchanged contents of the ledger.
        let first_index = site.repository_files("index");
        site.run("touch /srv/data/ledger");
        site.hosts().cli(0, "backups run app").done();
        for file in first_index {
            fs::remove_file(file).unwrap();
        }
        assert_restorable("/srv/after-partial-loss");

        for file in site.repository_files("index") {
            fs::remove_file(file).unwrap();
        }
        assert_restorable("/srv/after-complete-loss");

        site.corrupt(&site.repository_files("index")[0]);
        site.hosts().cli(0, "backups run app").done();
        site.assert_healthy_and_restorable();
    }
}

#[test]
fn backups_continue_after_a_snapshot_file_is_corrupted_and_the_alert_names_the_file() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        let snapshot = site.repository_files("snapshots").remove(0);
        site.corrupt(&snapshot);
        site.write_new_data();
        let backup = site.failed_backup("backups run app");
        assert!(backup["failure"].is_null(), "{restic}: {backup}");
        let advice = format!("move snapshots/{}", &snapshot.file_name().unwrap().to_str().unwrap()[..8]);
        assert!(site.await_alert("BACKUP_CHECK_FAILED").to_string().contains(&advice), "{restic}: {backup}");

        fs::remove_file(snapshot).unwrap();
        site.hosts().cli(0, "backups repair app --yes").done();
        site.assert_healthy_and_restorable();
    }
}

#[test]
fn a_corrupt_cache_on_the_host_hides_no_backup_and_fails_none() {
    let Some(site) = Site::start("restic") else { return };
    let cache = site.hosts().path("data-0/restic/cache");
    let corrupt_cache = |kind: &str| {
        let files = format!("{}/*/{kind}/*/*", cache.display());
        let script = format!("for file in {files}; do echo bit rot | dd of=$file bs=1 seek=8 conv=notrunc; done");
        assert!(Command::new("sh").args(["-ec", &script]).output().unwrap().status.success());
    };
    for kind in ["snapshots", "index", "data"] {
        corrupt_cache(kind);
        site.hosts().cli(0, &format!("workload restore app --at latest --to /srv/{kind}-restored")).done();
        site.run(&format!("cmp /srv/data/ledger /srv/{kind}-restored/srv/data/ledger"));
        corrupt_cache(kind);
        site.hosts().cli(0, "backups run app").done();
    }
}

#[test]
fn links_in_a_restored_directory_do_not_lead_into_the_live_data() {
    let Some(site) = Site::start("restic") else { return };
    site.run("cd /srv/data; mkdir wal; ln -s /srv/data/wal pg_wal; ln -s /etc/hosts hosts");
    site.hosts().cli(0, "backups run app").done();
    site.assert_healthy_and_restorable();
    let targets = site.run("cd /srv/restored/srv/data; readlink -f pg_wal; readlink hosts");
    assert_eq!(targets.lines().collect::<Vec<_>>(), ["/srv/restored/srv/data/wal", "/etc/hosts"]);
}

#[test]
fn postgres_on_a_restored_directory_changes_no_live_file() {
    let Some(programs) = programs::find(&["initdb", "setpriv"]) else { return };
    let Some(site) = Site::start("restic") else { return };
    let as_postgres = |script: &str| {
        let bin = programs[0].canonicalize().unwrap().with_file_name("");
        let user = "setpriv --reuid postgres --regid postgres --clear-groups";
        site.fleet.bed.engine(0).try_run(&format!("cd /; PATH={}:$PATH {user} sh -ec \"{script}\"", bin.display()))
    };
    site.run("chmod 755 /srv; install -d -o postgres /srv/data/pg /srv/wal");
    as_postgres(
        "initdb --no-sync --waldir /srv/wal/pg /srv/data/pg; echo data_directory = \\'/srv/data/pg\\' \
         >>/srv/data/pg/postgresql.conf",
    )
    .unwrap();
    site.hosts().cli(0, "backups run app").done();
    site.hosts().cli(0, "workload restore app --at latest --to /srv/restored").done();
    site.run("chmod 755 /srv/restored /srv/restored/srv");

    let live = || site.run("find /srv/data/pg /srv/wal -type f | sort | xargs cat | cksum");
    let before = live();
    let write = "echo 'create table copied (n int)' | postgres --single -D /srv/restored/srv/data/pg postgres";
    assert!(as_postgres(write).is_err(), "the write-ahead log is not part of the data");
    site.run("cp -a /srv/wal /srv/restored/srv/wal");
    as_postgres(write).unwrap();
    assert_eq!(live(), before);
}

#[test]
fn only_a_restore_to_a_directory_warns_about_the_settings_of_other_programs() {
    let Some(site) = Site::start("restic") else { return };
    for (flags, expected) in [("--yes", false), ("--to /srv/followed", true), ("--to /srv/detached --detach", true)] {
        let restore = site.hosts().cli(0, &format!("workload restore app --at latest {flags}"));
        assert_eq!(restore.exit, 0, "{}", restore.text);
        let warnings = restore.json["warnings"].to_string();
        assert_eq!(warnings.contains("check its own settings"), expected, "{flags}: {warnings}");
    }
}

#[test]
fn names_that_differ_only_in_invalid_utf8_are_restored() {
    for restic in ["restic", "restic-newest"] {
        let Some(site) = Site::start(restic) else { return };
        let names = r"link=$(printf 'caf\350'); other=$(printf 'caf\351')";
        site.run(&format!("{names}; cd /srv/data; ln -s ledger $link.csv; echo file >$other.csv"));
        site.run(&format!("{names}; cd /srv/data; ln -s . $link; mkdir $other; echo nested >$other/file"));
        site.hosts().cli(0, "backups run app").done();
        site.assert_healthy_and_restorable();
        let read = "readlink $link.csv; readlink $link; cat $other.csv $other/file";
        let restored = site.run(&format!("{names}; cd /srv/restored/srv/data; {read}"));
        assert_eq!(restored.lines().collect::<Vec<_>>(), ["ledger", ".", "file", "nested"], "{restic}");
    }
}

#[test]
fn backups_that_were_deleted_from_outside_are_not_reported() {
    let Some(site) = Site::start("restic") else { return };
    for workload in [Some("app"), None] {
        assert!(site.storage.restic(workload).args(["forget", "--prune", "latest"]).output().unwrap().status.success());
    }
    let list = site.hosts().cli(0, "backups");
    assert!(list.text.contains("no longer in its repository"), "{}", list.text);
    let page = list.done();
    assert!(page["workloads"]["app"]["last"].is_null() && page["cluster"]["last"].is_null(), "{page}");
}

#[test]
fn a_backup_of_a_bare_mount_point_raises_an_alert_and_holds_the_last_full_one() {
    let Some(site) = Site::start("restic") else { return };
    site.run("mv /srv/data /srv/disk; mkdir /srv/data");
    site.hosts().cli(0, "backups run app").done();
    let alert = site.await_alert("WORKLOAD_DATA_DELETED");
    let list = site.hosts().cli(0, "workload restore app").done();
    assert!(list["moments"][0]["bytes"] == 0 && list["moments"][1]["bytes"] == 2_000_000, "{list}");
    assert!(alert["hint"].as_str().unwrap().ends_with(list["moments"][1]["id"].as_str().unwrap()), "{alert}");

    let released = site.hosts().cli(0, "workload data app --release --yes").done();
    assert_eq!(released["released"][0], list["moments"][1]["id"]);
    site.hosts().until(0, "status", |status| problem(status, "WORKLOAD_DATA_DELETED").is_none());
}

#[test]
fn the_snapshots_of_another_cluster_are_neither_expired_nor_the_latest() {
    let Some(site) = Site::start("restic") else { return };
    let listed = site.storage.restic(Some("app")).args(["snapshots", "--json"]).output().unwrap().stdout;
    let listed: Value = serde_json::from_slice(&listed).unwrap();
    let mut tags = listed[0]["tags"].as_array().unwrap().iter().filter_map(Value::as_str);
    let own = tags.find(|tag| tag.starts_with("cluster:")).unwrap();
    let add_snapshot = |cluster: &str, options: &[&str]| {
        let mut restic = site.storage.restic(Some("app"));
        restic.args(["backup", "--host=app", "--tag=postroad", "--tag", cluster]).args(options).arg(site.fleet.data(0));
        assert!(restic.output().unwrap().status.success());
    };
    for time in ["2020-01-01 01:00:00", "2020-01-01 02:00:00", "2020-01-01 03:00:00"] {
        add_snapshot(own, &["--time", time]);
        add_snapshot("cluster:rehearsal-0", &["--time", time]);
    }
    let page = site.hosts().cli(0, "backups run app").done();
    assert!(page["workloads"]["app"]["last"]["warning"].is_null(), "{page}");
    add_snapshot("cluster:rehearsal-0", &[]);

    let list = site.hosts().cli(0, "workload restore app").done();
    let (foreign, own): (Vec<_>, Vec<_>) =
        list["moments"].as_array().unwrap().iter().partition(|point| point["is_foreign"] == true);
    assert_eq!([foreign.len(), own.len()], [4, 4], "{list}");
    site.assert_healthy_and_restorable();
}

#[test]
fn an_upload_to_a_frozen_server_is_aborted_and_copies_continue() {
    let Some(fleet) = DataHosts::start() else { return };
    let hosts = fleet.hosts();
    let Some(storage) = Storage::bucket(hosts) else { return };
    let ledger = fleet.create_data(1).join("ledger");
    fs::write(&ledger, "first").unwrap();
    let options = "--on fra-1 --on par-1 --copy-every 2 --max-pause 10";
    hosts.cli(0, &format!("workload add app --run {} --data-in {DATA} {options}", fleet.program("app", APP))).done();
    hosts.cli(0, &storage.set_line()).done();

    // The upload is slow enough to still be in progress when the server freezes.
    let restic = programs::find(&["restic"]).unwrap().remove(0);
    let standby = fleet.bed.engine(2);
    let slow = format!(
        "#!/bin/sh\nif [ $1 = backup ]; then touch /srv/uploading; fi\nexec {} --limit-upload 500 \"$@\"\n",
        restic.display()
    );
    standby.install("restic", &slow);
    fleet.bed.engine(1).run("head -c 20000000 /dev/urandom >/srv/data/large");
    hosts.cli(0, "backups run app --no-wait").done();
    fleet.bed.eventually("the upload starts", || standby.path("srv/uploading").exists());
    sleep(Duration::from_secs(5));
    let server = Pid::from_raw(storage.server.as_ref().unwrap().pid().try_into().unwrap()).unwrap();
    kill_process(server, Signal::STOP).unwrap();
    fs::write(&ledger, "second").unwrap();

    let deadline = Instant::now() + Duration::from_mins(4);
    while fs::read_to_string(fleet.data(2).join("ledger")).unwrap() != "second" {
        assert!(Instant::now() < deadline, "no copy reached the standby");
        sleep(Duration::from_secs(1));
    }
    let backup = |data: &Value| data["backup"]["failure"]["reason"].as_str().unwrap_or_default().to_owned();
    let reason = backup(&hosts.until(0, "workload data app", |data| !backup(data).is_empty()));
    assert!(reason.contains("made no progress"), "{reason}");
}

#[test]
fn a_restore_to_a_directory_writes_the_data_that_the_workload_no_longer_has() {
    let Some(site) = Site::start("restic") else { return };
    site.run("mkdir /srv/renamed");
    site.hosts().cli(0, "workload set app --no-data-in /srv/data --data-in /srv/renamed --detach --yes").done();
    site.assert_healthy_and_restorable();
}
