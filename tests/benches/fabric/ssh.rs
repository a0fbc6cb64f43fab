//! Runs OpenSSH for comparison: a separate server with its own keys, and a client that forwards a port.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use postroad_test_support::{
    networks::Networks,
    process::{Process, ports, program},
};

use crate::{
    tools::{SSH, START_WITHIN, Tool, loopback, started, write},
    wan,
};

const VERIFIES: &str = "the host key and the user key, once";

/// The programs, and the directory of their keys and settings.
struct OpenSsh {
    server: PathBuf,
    client: PathBuf,
    directory: PathBuf,
}

impl OpenSsh {
    /// Returns `None` if OpenSSH is not installed.
    fn prepare(directory: &Path) -> Result<Option<Self>, String> {
        let (Some(server), Some(client), Some(keygen)) = (program("sshd")?, program("ssh")?, program("ssh-keygen")?)
        else {
            return Ok(None);
        };
        let this = Self { server, client, directory: directory.to_owned() };
        for key in ["host", "user"] {
            let generated =
                Command::new(&keygen).args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(this.file(key)).status();
            if !generated.is_ok_and(|status| status.success()) {
                return Err("ssh-keygen did not create a key".to_owned());
            }
        }
        let [host, user, known] = ["host", "user", "known"].map(|name| this.file(name).display().to_string());
        let public = fs::read_to_string(this.file("host.pub"))
            .map_err(|error| format!("cannot read the host's public key: {error}"))?;
        write(&this.file("known"), &format!("* {public}"))?;
        let server = format!(
            "HostKey {host}\nAuthorizedKeysFile {user}.pub\nStrictModes no\nUsePAM no\nPidFile none\n\
             PasswordAuthentication no\nPermitRootLogin prohibit-password\n"
        );
        write(&this.file("server"), &server)?;
        // The settings go into a file, because only the file also applies to the client's connection to a jump host.
        let client = format!(
            "Ciphers aes128-gcm@openssh.com\nExitOnForwardFailure yes\nIdentityFile {user}\n\
             UserKnownHostsFile {known}\nServerAliveInterval 15\n"
        );
        write(&this.file("client"), &client)?;
        // As root, sshd needs the empty directory that its service creates at each start.
        let _ = fs::create_dir_all("/run/sshd");
        Ok(Some(this))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.join(format!("ssh-{name}"))
    }

    fn serve(&self, mut command: Command, entry_address: SocketAddr) -> Result<Process, String> {
        command.args(["-D", "-e", "-o", &format!("ListenAddress={entry_address}"), "-f"]).arg(self.file("server"));
        let mut server = Process::start("sshd", &mut command, &self.file(&format!("{entry_address}.log")))?;
        server.listens(entry_address, START_WITHIN)?;
        Ok(server)
    }

    /// The client command without its destination.
    fn client(&self, near: SocketAddr, target: SocketAddr) -> Command {
        let mut command = Command::new(&self.client);
        command.args(["-N", "-F"]).arg(self.file("client")).args(["-L", &format!("{near}:{target}")]);
        command
    }

    fn connect(&self, command: &mut Command, entry_address: SocketAddr, near: SocketAddr) -> Result<Process, String> {
        command.args(["-p", &entry_address.port().to_string(), &entry_address.ip().to_string()]);
        let mut client = Process::start("ssh", command, &self.file("client.log"))?;
        client.listens(near, START_WITHIN)?;
        Ok(client)
    }
}

/// Forwards a port of this host to `target`.
pub(crate) fn forward(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    let Some(ssh) = OpenSsh::prepare(directory)? else { return Ok(None) };
    let found = ports(2)?;
    let entry_address = loopback(found[0]);
    let near = loopback(found[1]);
    let far_end = ssh.serve(Command::new(&ssh.server), entry_address)?;
    let mut command = ssh.client(near, target);
    let near_end = ssh.connect(&mut command, entry_address, near)?;
    let tool = started(SSH, VERIFIES, near, vec![("consumer", near_end), ("target", far_end)]);
    Ok(Some(tool.restarted_by(command, ssh.file("client.log"))))
}

/// Forwards a port of this host through a jump host to `target`, which is an address on a third host.
pub(crate) fn through_jump_host(
    directory: &Path,
    networks: Networks,
    [jump_host, target_host]: [usize; 2],
    target: SocketAddr,
) -> Result<Option<Tool>, String> {
    let Some(ssh) = OpenSsh::prepare(directory)? else { return Ok(None) };
    let entry_address = |host| SocketAddr::from((wan::address(host), 22));
    let serve = |host| ssh.serve(networks.command(host, &ssh.server.to_string_lossy()), entry_address(host));
    let jump = serve(jump_host)?;
    let far_end = serve(target_host)?;
    let near = loopback(ports(1)?[0]);
    let mut command = ssh.client(near, target);
    let near_end =
        ssh.connect(command.args(["-J", &entry_address(jump_host).to_string()]), entry_address(target_host), near)?;
    Ok(Some(started(SSH, VERIFIES, near, vec![("consumer", near_end), ("relay", jump), ("target", far_end)])))
}
