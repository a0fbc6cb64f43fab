//! Renders systemd units: the command, its privileges, and how systemd monitors it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use postroad_cluster::refusal::Kind;
use postroad_host::config::Config;
use postroad_services::workload::{activation::SOCKET_VARIABLE, secret_files::RUNTIME_DIRECTORY};

use super::syntax;

pub(super) const NODE: &str = "postroad.service";

/// The data directory that systemd creates for a node.
pub(super) const STATE: &str = "/var/lib/postroad";

/// The default configuration file of a node's unit.
pub(super) const CONFIG: &str = "/etc/postroad/postroad.toml";

const PACKAGED_PROGRAM: &str = "/usr/bin/postroad";

/// The units that start a keeper for each replica.
pub(super) const KEEPER_UNITS: [&str; 2] = ["postroad-keeper.socket", "postroad-keeper@.service"];

/// The parent slice of all containers, and a drop-in for each replica's slice.
pub(super) const SLICE_UNITS: [&str; 2] = ["postroad.slice", "postroad-.slice.d/10-postroad.conf"];

const SLICE: &str = "[Unit]
Description=Postroad containers
# Otherwise a shutdown would stop the containers at once, instead of leaving that to their keepers.
DefaultDependencies=no
";

const KEEPER_SOCKET: &str = "/run/postroad-keeper.socket";

/// The directories that `ProtectHome=yes` and `PrivateTmp=yes` hide, respectively.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// The sandbox settings for a service that runs no other programs. They do not depend on where its files are.
const FORBIDDEN: &str = "NoNewPrivileges=yes
ProtectSystem=strict
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service";

/// A service and its requirements on the host. All paths are absolute and valid UTF-8.
#[derive(Clone, Debug, Default)]
pub(super) struct Unit {
    /// The unit name, including its extension.
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) user: String,
    pub(super) environment: BTreeMap<String, String>,
    /// A file that can hold a password separately from a configuration that other users can read.
    pub(super) environment_file: Option<PathBuf>,
    /// The names of the directories that systemd creates in `/var/lib`, `/var/log` and `/run`, respectively.
    pub(super) state_directory: Option<String>,
    pub(super) logs_directory: Option<String>,
    pub(super) runtime_directory: Option<String>,
    /// Whether the unit creates [`STATE`] for root with a command. `StateDirectory=` would change the owner of every
    /// file below it whenever the directory's own owner or group differs, and that includes the workloads' data.
    pub(super) creates_state_itself: bool,
    /// The files that the service reads.
    pub(super) reads: BTreeSet<PathBuf>,
    /// The other directories that the service writes to.
    pub(super) writes: BTreeSet<PathBuf>,
    pub(super) runs_workloads: bool,
    pub(super) runs_containers: bool,
    pub(super) command_key: Option<&'static str>,
}

/// Returns a configuration key that is set to one of the operator's own programs, if there is one.
pub(super) fn command_key(config: &Config) -> Option<&'static str> {
    if config.alert.command.is_some() {
        return Some("alert.command");
    }
    config.health.dns_command.as_ref().map(|_| "health.dns_command")
}

impl Unit {
    /// Returns the packaged node unit, which uses the default paths.
    pub(super) fn packaged() -> Self {
        let mut unit = Self {
            name: NODE.to_owned(),
            program: PACKAGED_PROGRAM.into(),
            arguments: vec!["node".to_owned()],
            user: "postroad".to_owned(),
            state_directory: Some("postroad".to_owned()),
            ..Self::default()
        };
        unit.read_roots_config();
        unit
    }

    /// Makes the service read the same optional configuration file as root's commands, regardless of its user.
    pub(super) fn read_roots_config(&mut self) {
        self.environment.insert("XDG_CONFIG_HOME".to_owned(), "/etc".to_owned());
    }

    pub(super) fn is_node(&self) -> bool {
        self.name == NODE
    }

    pub(super) fn is_root(&self) -> bool {
        matches!(self.user.as_str(), "root" | "0")
    }

    /// Returns the name and content of each unit file, starting with the service itself.
    pub(super) fn files(&self) -> Vec<(&str, String)> {
        let mut files = vec![(self.name.as_str(), self.text())];
        if self.runs_workloads {
            files.extend(KEEPER_UNITS.into_iter().zip([self.keeper_socket(), self.keeper_service()]));
        }
        if self.runs_containers {
            files.extend(SLICE_UNITS.map(|name| (name, SLICE.to_owned())));
        }
        files
    }

    pub(super) fn text(&self) -> String {
        let description = if self.is_node() { "Postroad node" } else { "Postroad database balancer" };
        let [needs, runs, rights] = [self.needs(), self.runs(), self.privileges()].map(|lines| lines.join("\n"));
        format!(
            "[Unit]
Description={description}
{needs}
# Restart without a limit: a busy port or a full disk may last for any time.
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=main
{runs}
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
# A reload in the first moment of the process still terminates it.
RestartForceExitStatus=SIGHUP
# Peers keep open connections waiting for only a short time.
RestartSec=1
# This is also how long the supervisor waits for a worker that hangs.
WatchdogSec=20
# An orderly stop takes one minute at most.
TimeoutStopSec=75
LimitNOFILE=1048576
OOMScoreAdjust=-500
# The supervisor replaces a worker that has run out of memory, and keeps its ports open meanwhile.
OOMPolicy=continue

{rights}
UMask=0077

[Install]
WantedBy=multi-user.target
"
        )
    }

    fn needs(&self) -> Vec<String> {
        let keepers = if self.runs_workloads { format!(" {}", KEEPER_UNITS[0]) } else { String::new() };
        let mut lines = vec![
            format!("Wants=network-online.target{keepers}"),
            format!("After=network-online.target time-sync.target{keepers}"),
        ];
        if self.program == Path::new(PACKAGED_PROGRAM) {
            // Units in `/etc` remain after the package is removed, and would otherwise fail every second forever.
            lines.push(format!("Documentation=man:postroad(1)\nConditionFileIsExecutable={PACKAGED_PROGRAM}"));
        }
        if self.creates_state_itself {
            lines.push(format!("RequiresMountsFor={STATE}"));
        }
        lines.extend(self.writes.iter().map(|directory| format!("RequiresMountsFor={}", listed(directory))));
        lines
    }

    fn runs(&self) -> Vec<String> {
        let arguments: Vec<String> = self.arguments.iter().map(|word| syntax::argument(word)).collect();
        let mut lines = vec![format!("ExecStart={} {}", listed(&self.program), arguments.join(" "))];
        let assignments = self.environment.iter().map(|(name, value)| syntax::assignment(&format!("{name}={value}")));
        lines.extend(assignments.map(|assignment| format!("Environment={assignment}")));
        if self.runs_workloads {
            lines.push(format!("Environment={SOCKET_VARIABLE}={KEEPER_SOCKET}"));
        }
        if let Some(file) = &self.environment_file {
            lines.push(format!("EnvironmentFile=-{}", syntax::pattern(&file.to_string_lossy())));
        }
        if let Some(name) = &self.state_directory {
            lines.push(format!("StateDirectory={name}\nStateDirectoryMode=0700"));
        }
        if self.creates_state_itself {
            lines.push(format!("ExecStartPre=-/usr/bin/install -d -o 0 -g 0 -m 0700 {STATE}"));
        }
        if let Some(name) = &self.logs_directory {
            lines.push(format!("LogsDirectory={name}"));
        }
        if let Some(name) = &self.runtime_directory {
            lines.push(format!("RuntimeDirectory={name}\nRuntimeDirectoryPreserve=yes"));
        }
        if self.is_node() {
            // Restarting does not help a node that was removed from its cluster or never joined one.
            lines.push(format!("RestartPreventExitStatus={}", Kind::Refused.exit_status()));
        }
        lines
    }

    /// Returns the user, capability and sandbox settings. The capabilities allow ports below 1024 and, for a node,
    /// socket buffers above the system limit.
    fn privileges(&self) -> Vec<String> {
        let capabilities = if self.is_node() { "CAP_NET_ADMIN CAP_NET_BIND_SERVICE" } else { "CAP_NET_BIND_SERVICE" };
        let user = format!("User={}\nAmbientCapabilities={capabilities}", self.user);
        let programs = if self.runs_workloads { Some("workloads") } else { self.command_key };
        if let Some(what) = programs {
            return vec![format!("# There is no sandbox, because the needs of {what} are unknown."), user];
        }
        // Without this capability, root could not read a key that only its owner may read.
        let files = if self.is_root() { " CAP_DAC_OVERRIDE" } else { "" };
        let mut lines = vec![
            "# The service needs only sockets and its own files.".to_owned(),
            user,
            format!("CapabilityBoundingSet={capabilities}{files}"),
            format!("ProtectHome={}", if self.uses(&HOMES) { "read-only" } else { "yes" }),
            format!("PrivateTmp={}", if self.uses(&TEMPORARY) { "no" } else { "yes" }),
            FORBIDDEN.to_owned(),
        ];
        lines.extend(self.writes.iter().map(|directory| format!("ReadWritePaths={}", listed(directory))));
        lines
    }

    /// Returns whether the service needs any path in these directories, directly or through a symbolic link.
    fn uses(&self, directories: &[&str]) -> bool {
        let paths = self.reads.iter().chain(&self.writes).chain([&self.program]);
        let resolved = paths.flat_map(|path| path.ancestors()).flat_map(|path| [Ok(path.into()), path.canonicalize()]);
        resolved.flatten().any(|path: PathBuf| directories.iter().any(|directory| path.starts_with(directory)))
    }

    fn keeper_socket(&self) -> String {
        let user = &self.user;
        format!(
            "[Unit]
Description=Postroad socket that starts a keeper for each replica
PartOf={NODE}
# This socket restarts with the node. After a few failed starts of the node, a limit would leave the socket stopped.
StartLimitIntervalSec=0

[Socket]
ListenStream={KEEPER_SOCKET}
SocketUser={user}
SocketMode=0600
Accept=yes
# The node decides how many replicas run, and how often they start.
MaxConnections=65536
TriggerLimitIntervalSec=0
"
        )
    }

    fn keeper_service(&self) -> String {
        let program = listed(&self.program);
        let user = &self.user;
        // Only keepers are ordered after the engine. A hung engine must not prevent the node from starting.
        let engine = if self.runs_containers { " docker.service" } else { "" };
        format!(
            "[Unit]
Description=Postroad keeper of a replica
# At a shutdown the replica stops while the node still renews its lease and carries its links.
After={NODE} network-online.target remote-fs.target{engine}
CollectMode=inactive-or-failed

[Service]
ExecStart={program} keeper
Environment={SOCKET_VARIABLE}={KEEPER_SOCKET}
StandardInput=socket
StandardOutput=journal
User={user}
UMask=0077
# This directory stays empty. Each replica mounts its own secrets on it.
RuntimeDirectory={RUNTIME_DIRECTORY}
RuntimeDirectoryPreserve=yes
# The keeper makes a cgroup for the replica, and sets its limits there.
Delegate=yes
TasksMax=infinity
OOMPolicy=continue
OOMScoreAdjust=-500
# The keeper stops the replica, and kills it when the workload's time to stop is over.
KillMode=mixed
TimeoutStopSec=65min
"
        )
    }
}

/// Returns the path, or its nearest ancestor that can be written in a unit's path list.
pub(super) fn nearest_listable_path(path: &Path) -> &Path {
    let is_plain = |path: &&Path| !path.to_string_lossy().contains(|ch: char| ch.is_ascii_control());
    path.ancestors().find(is_plain).unwrap_or(path)
}

fn listed(path: &Path) -> String {
    syntax::path(&nearest_listable_path(path).to_string_lossy())
}
