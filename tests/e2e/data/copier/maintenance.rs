//! Tests that real databases can shrink their files without a deletion alert, while `rm -rf` of the same files raises
//! one.

use std::{fs, path::Path, process::Command, sync::atomic::Ordering::Relaxed, time::Duration};

use postroad_copier::Hold;
use postroad_test_support::{
    mariadb::Mariadb, postgres::PostgresCluster, process::Process, programs, wait::eventually,
};

use super::bed::{CopierEnv, tick};

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// An owner and a standby. The databases run as other users, so the owner gets a mirror of their directory.
struct Mirror(CopierEnv);

impl Mirror {
    async fn new() -> Self {
        let mut env = CopierEnv::new(&[]).await;
        env.keep(&[Duration::from_hours(24)]);
        for host in [&env.owner, &env.standby] {
            host.watched.free.store(10 << 30, Relaxed);
        }
        Self(env)
    }

    /// Copies the directory, and returns the size of that copy.
    async fn copy(&mut self, directory: &Path) -> u64 {
        let mut rsync = Command::new("rsync");
        rsync.args(["--recursive", "--times", "--sparse", "--delete", "--modify-window=-1"]);
        output(rsync.arg(directory.join("")).arg(self.0.owner.path("data")));
        tick();
        self.0.copy().await.bytes
    }

    async fn holds(&mut self) -> Vec<Hold> {
        self.0.standby.kept().await.earlier.iter().filter_map(|copy| copy.hold).collect()
    }

    /// Copies the directory after its maintenance, and then again after `rm -rf`.
    async fn assert_only_deletion_is_held(mut self, directory: &Path, bytes_before: u64) {
        let bytes = self.copy(directory).await;
        assert!(bytes * 2 < bytes_before, "the maintenance shrank {bytes_before} bytes only to {bytes}");
        assert_eq!(self.holds().await, []);
        let earlier = self.0.standby.kept().await.earlier;
        assert!(earlier.iter().any(|copy| copy.bytes == bytes_before), "{earlier:?}");

        self.copy(tempfile::tempdir().unwrap().path()).await;
        assert_eq!(self.holds().await, [Hold::Deletion]);
    }
}

#[tokio::test]
async fn redis_aof_rewrite_is_not_treated_as_deletion() {
    if programs::find(&["redis-server", "redis-cli", "rsync"]).is_none() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let socket = home.path().join("socket");
    fs::create_dir(&data).unwrap();
    let mut server = Command::new("redis-server");
    server.args(["--port", "0", "--appendonly", "yes", "--save", "", "--unixsocket"]).arg(&socket);
    let _server = Process::start("redis", server.arg("--dir").arg(&data), &home.path().join("log")).unwrap();
    eventually("Redis listens", || socket.exists());
    let redis = |words: &[&str]| output(Command::new("redis-cli").arg("-s").arg(&socket).args(words));

    redis(&["-r", "100", "set", "key", &"x".repeat(20_000)]);
    let mut mirror = Mirror::new().await;
    let bytes = mirror.copy(&data).await;
    redis(&["bgrewriteaof"]);
    eventually("Redis has removed the old file", || !data.join("appendonlydir/appendonly.aof.1.incr.aof").exists());
    redis(&["shutdown"]);
    mirror.assert_only_deletion_is_held(&data, bytes).await;
}

#[tokio::test]
async fn sqlite_wal_checkpoint_is_not_treated_as_deletion() {
    if programs::find(&["python3", "rsync"]).is_none() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let sqlite = |script: &str| {
        let script = format!("import os, sqlite3\ndb = sqlite3.connect('app.db', isolation_level=None)\n{script}");
        output(Command::new("python3").args(["-c", &script]).current_dir(data.path()));
    };
    sqlite(
        "db.executescript('pragma journal_mode = wal; pragma synchronous = off; create table t as select 0 as n')\n\
         for n in range(900): db.execute('update t set n = n + 1')\n\
         os._exit(0)",
    );
    let mut mirror = Mirror::new().await;
    let bytes = mirror.copy(data.path()).await;
    sqlite("db.execute('select * from t').fetchall()\ndb.close()");
    mirror.assert_only_deletion_is_held(data.path(), bytes).await;
}

#[tokio::test]
async fn postgresql_reinitialization_is_treated_as_deletion_but_vacuum_is_not() {
    let Some(mut postgres) = programs::find(&["rsync"]).and_then(|_| PostgresCluster::start(0, false)) else { return };
    let Some(mut initialized) = PostgresCluster::start(0, false) else { return };
    initialized.stop(0);
    postgres.ask(0, "create unlogged table bloated as select repeat('x', 1000) from generate_series(1, 80000)");
    postgres.ask(0, "checkpoint");
    postgres.stop(0);
    let mut vacuumed = Mirror::new().await;
    let bytes = vacuumed.copy(&postgres.data(0)).await;

    // This is what a container does when it starts on a volume that was emptied.
    let mut emptied = Mirror::new().await;
    emptied.copy(&postgres.data(0)).await;
    emptied.copy(&initialized.data(0)).await;
    assert_eq!(emptied.holds().await, [Hold::Deletion]);

    postgres.launch(0);
    for query in ["delete from bloated", "vacuum full", "checkpoint"] {
        postgres.ask(0, query);
    }
    postgres.stop(0);
    vacuumed.assert_only_deletion_is_held(&postgres.data(0), bytes).await;
}

#[tokio::test]
async fn mariadb_binary_log_purge_is_not_treated_as_deletion() {
    let Some(mut mariadb) = programs::find(&["rsync"]).and_then(|_| Mariadb::start(0)) else { return };
    let data = Path::new(mariadb.ask(0, "select @@datadir").trim()).to_owned();
    mariadb.ask(
        0,
        "set binlog_format = row; use shop; create table log (line longtext) engine = myisam; \
         insert into log select repeat('x', 1000000) from seq_1_to_200; truncate log; flush binary logs",
    );
    let current_log = mariadb.ask(0, "show master status").split_whitespace().next().unwrap().to_owned();
    mariadb.stop(0);
    let mut mirror = Mirror::new().await;
    let bytes = mirror.copy(&data).await;
    mariadb.launch(0, &[]);
    mariadb.ask(0, &format!("purge binary logs to '{current_log}'"));
    mariadb.stop(0);
    mirror.assert_only_deletion_is_held(&data, bytes).await;
}
