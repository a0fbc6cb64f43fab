//! Backup storage for a test cluster: a directory, or a bucket on a real S3 server.

use std::{fs, path::PathBuf, process::Command};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::{hosts::Hosts, process::Process, programs, wait::eventually};

const ACCESS_KEY: &str = "harbour";
const SECRET_KEY: &str = "a-secret-of-the-tests";

/// The server runs on the hosts' switch, which all hosts can reach and which outlives them.
const SERVER: &str = "10.97.0.200";

/// The server creates sockets with fixed names in `/tmp`, so it gets a private `/tmp`, which also holds the bucket.
const SERVE: &str = r#"weed=$1 address=$2 identities=$3
ip link set lo up; ip address add "$address/24" dev bridge
mount -t tmpfs storage /tmp; cd /tmp; echo "$identities" >s3.json
exec "$weed" server -dir=/tmp -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=256 \
    -volume.max=16 -volume.minFreeSpace=0 -s3 -s3.ip.bind="$address" -s3.config=/tmp/s3.json -s3.port.iceberg=0"#;

pub struct Storage {
    pub location: String,
    /// `backups set` creates this file.
    pub key_file: PathBuf,
    /// The credentials of a bucket.
    pub env_file: Option<PathBuf>,
    /// The S3 server of a bucket.
    pub server: Option<Process>,
}

impl Storage {
    /// An empty directory that all hosts share. Returns `None` if restic is not installed.
    pub fn directory(hosts: &Hosts) -> Option<Self> {
        programs::find(&["restic"])?;
        let directory = hosts.path("backups");
        fs::create_dir(&directory).unwrap();
        let location = directory.display().to_string();
        Some(Self { location, key_file: hosts.path("backup.key"), env_file: None, server: None })
    }

    /// An empty bucket that requires credentials. The hosts must have their own network namespaces.
    pub fn bucket(hosts: &Hosts) -> Option<Self> {
        let weed = programs::find(&["weed", "restic", "curl"])?.remove(0);
        let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let actions = ["Admin", "Read", "Write", "List"];
        let identities =
            json!({ "identities": [{ "name": "backups", "credentials": credentials, "actions": actions }] });
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "ip", "netns", "exec"]).arg(hosts.networks().name("bridge"));
        command.args(["sh", "-ec", SERVE, "sh"]).arg(weed).arg(SERVER).arg(identities.to_string());
        let server = Process::start("weed", &mut command, &hosts.path("weed.log")).unwrap();

        let bucket = format!("http://{SERVER}:8333/backups");
        eventually("SeaweedFS has created the bucket", || {
            let mut curl = hosts.networks().command(0, "curl");
            curl.args(["--noproxy", "*", "--fail", "--max-time", "10", "--request", "PUT"]);
            curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256:UNSIGNED-PAYLOAD"]);
            curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}"), &bucket]).output().unwrap().status.success()
        });

        let env_file = hosts.path("backup.env");
        fs::write(&env_file, format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n")).unwrap();
        Some(Self {
            location: format!("s3:{bucket}"),
            key_file: hosts.path("backup.key"),
            env_file: Some(env_file),
            server: Some(server),
        })
    }

    /// Returns the command that makes a cluster back up to this storage.
    pub fn set_line(&self) -> String {
        let line = format!("backups set {} --key-file {}", self.location, self.key_file.display());
        match &self.env_file {
            Some(file) => format!("{line} --env-file {}", file.display()),
            None => line,
        }
    }

    pub fn key(&self) -> String {
        fs::read_to_string(&self.key_file).unwrap().trim().to_owned()
    }

    /// Returns the password of a workload's repository, derived as the manual describes.
    pub fn password(&self, workload: &str) -> String {
        HEXLOWER.encode(digest(&SHA256, format!("{workload}:{}", self.key()).as_bytes()).as_ref())
    }

    /// Returns a plain restic command for a workload's repository, or the cluster's. Works only with directory storage.
    pub fn restic(&self, workload: Option<&str>) -> Command {
        let name = workload.map_or_else(|| "cluster".to_owned(), |workload| format!("workload-{workload}"));
        let password = workload.map_or_else(|| self.key(), |workload| self.password(workload));
        let mut command = Command::new("restic");
        command
            .env("RESTIC_PASSWORD", password)
            .arg("--no-cache")
            .arg("--repo")
            .arg(format!("{}/{name}", self.location));
        command
    }
}
