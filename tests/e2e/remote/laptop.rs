//! A machine without a node, and a real sshd on loopback whose keys map to the hosts of a cluster.

use std::{
    fmt::Write as _,
    fs,
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use postroad_test_support::{
    hosts::{CommandOutput, Hosts},
    paths,
    ports::free_port,
    programs,
    wait::eventually,
};
use serde_json::Value;

/// The node names, which are also the ssh aliases of their hosts.
pub(super) const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

/// Forced commands on the first host, by alias.
const FORCED: [(&str, &str); 3] = [
    ("forced", "postroad connect"),
    // The node receives the request, and the connection is closed once the node has responded.
    (
        "cut",
        "exec 3<&0; { postroad connect <&3 2>&- & } | { read -r a; read -r b; printf \"\\n%s\\n\" \"$b\"; read -r c; }",
    ),
    ("bare", "no-postroad-here connect"),
];

pub(super) struct Laptop {
    home: tempfile::TempDir,
    ssh: PathBuf,
    sshd: Child,
}

pub(super) fn script(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("#!/bin/sh\n{text}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

impl Laptop {
    /// The hosts must already be configured. Returns `None` if OpenSSH is not installed.
    pub(super) fn for_hosts(hosts: &Hosts) -> Option<Self> {
        let [ssh, sshd, keygen] = programs::find(&["ssh", "sshd", "ssh-keygen"])?.try_into().unwrap();
        let home = tempfile::tempdir().unwrap();
        let port = free_port();
        let path = |name: &str| home.path().join(name);
        let at = home.path().display();
        let key = |name: &str| {
            let status = Command::new(&keygen).args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(path(name)).status();
            assert!(status.unwrap().success());
            fs::read_to_string(path(&format!("{name}.pub"))).unwrap()
        };
        let mut config = String::new();
        let mut keys = String::new();
        let logins = NAMES.iter().take(hosts.ports.len()).enumerate();
        let logins = logins.map(|(host, name)| (*name, host, "exec sh -c \"$SSH_ORIGINAL_COMMAND\""));
        for (alias, host, command) in logins.chain(FORCED.map(|(alias, command)| (alias, 0, command))) {
            let program = hosts.command(host, &[]);
            let mut login = format!("echo {alias} >>{at}/logins\nexport PATH={at}/hosts:/usr/bin:/bin\n");
            for (name, value) in program.get_envs() {
                writeln!(login, "export {}='{}'", name.display(), value.unwrap().display()).unwrap();
            }
            let data = hosts.path(&format!("data-{host}"));
            writeln!(login, "export POSTROAD_NODE_DATA={}", data.display()).unwrap();
            script(
                &path(&format!("login-{alias}")),
                &format!("{login}printf 'Welcome\\nto {alias}'\necho Mail >&2\n{command}"),
            );
            write!(keys, "command=\"{at}/login-{alias}\" {}", key(alias)).unwrap();
            writeln!(config, "Host {alias}\nIdentityFile {at}/{alias}\nPort {port}").unwrap();
        }
        // Options that are common for interactive logins must not interfere.
        write!(
            config,
            "Host *\nHostName 127.0.0.1\nIdentitiesOnly yes\nBatchMode yes\nUserKnownHostsFile {at}/known_hosts\n\
             RequestTTY force\nRemoteCommand tmux\n"
        )
        .unwrap();
        fs::write(path("ssh_config"), config).unwrap();
        fs::write(path("authorized_keys"), keys).unwrap();
        fs::write(path("known_hosts"), format!("[127.0.0.1]:{port} {}", key("host"))).unwrap();
        let settings = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {at}/host\nAuthorizedKeysFile {at}/authorized_keys\n\
             StrictModes no\nPidFile none\nPasswordAuthentication no\nPermitUserRC no\n"
        );
        fs::write(path("sshd_config"), settings).unwrap();
        fs::create_dir(path("hosts")).unwrap();
        std::os::unix::fs::symlink(paths::program(), path("hosts/postroad")).unwrap();
        // ssh locates its configuration through the user's account and ignores HOME.
        script(&path("bin/ssh"), &format!("exec {} -F {at}/ssh_config \"$@\"", ssh.display()));
        script(&path("bin/xdg-open"), &format!("echo \"$1\" >{at}/opening; mv {at}/opening {at}/opened"));
        if rustix::process::geteuid().is_root() {
            // When run as root, sshd needs this empty directory, which its service normally creates.
            fs::create_dir_all("/run/sshd").unwrap();
        }
        let sshd =
            Command::new(sshd).args(["-D", "-f"]).arg(path("sshd_config")).arg("-E").arg(path("sshd.log")).spawn();
        let laptop = Self { home, ssh, sshd: sshd.unwrap() };
        eventually("sshd listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        Some(laptop)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Adds an alias to ssh's configuration.
    pub(super) fn alias(&self, lines: &str) {
        let before = fs::read_to_string(self.path("ssh_config")).unwrap();
        fs::write(self.path("ssh_config"), format!("{lines}\n{before}")).unwrap();
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(paths::program());
        command.env_clear().env("USER", "kim").env("HOME", self.home.path()).env("XDG_RUNTIME_DIR", self.home.path());
        command.env("PATH", format!("{}:/usr/bin:/bin", self.path("bin").display()));
        // For root, the default would be the machine's real data directory.
        command.env("STATE_DIRECTORY", self.path("data"));
        command.args(shlex::split(line).unwrap()).current_dir(self.home.path()).stdin(Stdio::null());
        command
    }

    pub(super) fn cli(&self, line: &str) -> CommandOutput {
        Self::run(self.command(&format!("--json {line}")))
    }

    pub(super) fn run(mut command: Command) -> CommandOutput {
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
    }

    /// Returns the aliases on which commands were run since the last call.
    pub(super) fn logins(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("logins")).unwrap_or_default();
        fs::write(self.path("logins"), "").unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns the total number of ssh connections so far.
    pub(super) fn connections(&self) -> usize {
        fs::read_to_string(self.path("sshd.log")).unwrap().matches("Accepted publickey").count()
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        let sockets = self.path(&format!("postroad-ssh-{}", rustix::process::geteuid().as_raw()));
        for socket in fs::read_dir(sockets).into_iter().flatten().flatten() {
            let _ =
                Command::new(&self.ssh).args(["-F", "none", "-O", "exit", "-S"]).arg(socket.path()).arg("any").output();
        }
        let _ = self.sshd.kill();
        let _ = self.sshd.wait();
    }
}
