//! The tools under comparison: Postroad, similar tools, and a direct connection.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use postroad::{
    demo::{
        fleet::{Fleet, Planned, Role},
        member::Member,
        setup::{self, CONSUMER, TARGET},
    },
    output::{errors::Failure, progress::ProgressOutput, result::Style},
};
use postroad_test_support::{
    paths,
    process::{Process, ports, program},
};
use rustix::process::{Pid, Signal, kill_process};

/// HAProxy's name in the tables.
pub(crate) const HAPROXY: &str = "haproxy TCP";

/// What the HAProxy master logs when a new worker is running.
const HAPROXY_LOADED: &str = "Loading success";

/// The name of the stunnel pair in the tables.
pub(crate) const STUNNEL: &str = "stunnel pair";

const RATHOLE: &str = "rathole TLS";
pub(crate) const SSH: &str = "ssh -L";
const IROH: &str = "iroh (dumbpipe)";

/// Tools that encrypt from node to node, as Postroad does, and that it must outperform.
pub(crate) const MUST_OUTPERFORM: [&str; 3] = [RATHOLE, SSH, IROH];

/// How long a tool may take before it carries connections.
pub(crate) const START_WITHIN: Duration = Duration::from_secs(10);

/// How long iroh may take to detect that its relays are unreachable, at each end.
const IROH_WITHIN: Duration = Duration::from_secs(30);

/// A tool that carries connections to the target.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    /// What its ends verify about each other, because that also has a cost.
    pub(crate) verifies: &'static str,
    /// The address for the consumer's applications.
    pub(crate) address: SocketAddr,
    /// Its processes, by their role.
    pub(crate) parts: Vec<(&'static str, Vec<u32>)>,
    processes: Vec<Process>,
    fleet: Option<Fleet>,
    replacement: Option<Replacement>,
}

/// How the first of a tool's processes is replaced by a new version.
enum Replacement {
    /// The process is stopped, and then restarted with this command and this log.
    Restart(Box<Command>, PathBuf),
    /// The process is a master that starts a new worker on SIGUSR2.
    Reload,
}

/// Starts a tool, given a directory for its files and the target. Returns `None` if the tool is not installed.
pub(crate) type Starter = fn(&Path, SocketAddr) -> Result<Option<Tool>, String>;

impl Tool {
    /// The cluster behind it, if it has one.
    pub(crate) const fn fleet(&mut self) -> Option<&mut Fleet> {
        self.fleet.as_mut()
    }

    /// The same tool, whose first process is replaced by stopping it and running this command.
    pub(crate) fn restarted_by(self, command: Command, log: PathBuf) -> Self {
        Self { replacement: Some(Replacement::Restart(Box::new(command), log)), ..self }
    }

    /// The processes that [`Tool::replace`] should replace.
    pub(crate) fn workers(&self) -> Vec<u32> {
        let pid = self.processes.first().map(Process::pid);
        match (pid, &self.replacement) {
            (Some(pid), Some(Replacement::Reload)) => {
                let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
                children.split_whitespace().filter_map(|child| child.parse().ok()).collect()
            }
            _ => pid.into_iter().collect(),
        }
    }

    /// Upgrades the tool the way its users would.
    pub(crate) fn replace(&mut self) -> Result<(), String> {
        let replacement = self.replacement.as_mut().ok_or_else(|| format!("{} cannot be replaced", self.name))?;
        let mut process = self.processes.remove(0);
        match replacement {
            Replacement::Restart(command, log) => {
                drop(process);
                process = Process::start(self.name, command, log)?;
                process.listens(self.address, START_WITHIN)?;
            }
            Replacement::Reload => {
                let loaded = |output: &str| output.matches(HAPROXY_LOADED).count();
                let before = loaded(&process.printed());
                let pid = Pid::from_raw(process.pid().cast_signed());
                kill_process(pid.ok_or("a process has no id")?, Signal::USR2).map_err(|error| error.to_string())?;
                process.await_output(START_WITHIN, |output| (loaded(output) > before).then_some(()))?;
            }
        }
        self.processes.insert(0, process);
        Ok(())
    }

    /// Adds a second link between the same two nodes, and uses it from now on. The first link must target an echo
    /// server.
    pub(crate) async fn link_to(&mut self, target: SocketAddr) -> Result<(), String> {
        let fleet = self.fleet.as_mut().ok_or_else(|| format!("{} has no cluster", self.name))?;
        self.address = loopback(ports(1)?[0]);
        let from = format!("{CONSUMER}={}", self.address);
        let to = format!("{TARGET}={target}");
        let step = fleet.step(setup::FIRST, &["link", "add", "second", "--from", &from, "--to", &to], None);
        step.map_err(|error| failure_text(&error))?.run().await.map_err(|error| failure_text(&error))?;
        Ok(())
    }

    pub(crate) async fn stop(mut self) {
        if let Some(fleet) = &mut self.fleet {
            fleet.stop().await;
        }
        self.processes.clear();
    }
}

pub(crate) fn failure_text(failure: &Failure) -> String {
    format!("{} {}", failure.message, failure.hint.as_deref().unwrap_or_default())
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// A direct connection between the applications.
pub(crate) fn raw(target: SocketAddr) -> Tool {
    let name = "raw loopback";
    let verifies = "nothing";
    Tool { name, verifies, address: target, parts: Vec::new(), processes: Vec::new(), fleet: None, replacement: None }
}

/// The benchmark's nodes. The first control node is also a relay, so there are three relays.
const NODES: [Planned; 5] = [
    (setup::FIRST, Role::Control, "1"),
    ("fra", Role::Relay, "fra"),
    ("ams", Role::Relay, "ams"),
    (CONSUMER, Role::Node, ""),
    (TARGET, Role::Node, ""),
];

/// Postroad's name in the tables.
pub(crate) const POSTROAD: &str = "postroad";

/// A Postroad cluster with a link to the target.
pub(crate) async fn postroad(target: SocketAddr) -> Result<Tool, String> {
    linked_fleet(&NODES, "relay", target).await
}

/// The fleet that most users have: three control nodes, each of which is a relay too.
const CONTROL_NODES: [Planned; 3] =
    [(setup::FIRST, Role::Control, "1"), (CONSUMER, Role::Control, "2"), (TARGET, Role::Control, "3")];

/// The name of this fleet in the tables.
pub(crate) const BETWEEN_RELAYS: &str = "postroad between relays";

/// Three control nodes, with a link to the target between two of them.
pub(crate) async fn between_relays(target: SocketAddr) -> Result<Tool, String> {
    let tool = linked_fleet(&CONTROL_NODES, "third", target).await?;
    Ok(Tool { name: BETWEEN_RELAYS, ..tool })
}

/// `others` is the label for the nodes that are not an end of the link.
async fn linked_fleet(nodes: &[Planned], others: &'static str, target: SocketAddr) -> Result<Tool, String> {
    let failed = |error: Failure| failure_text(&error);
    let mut fleet = Fleet::of(PathBuf::from(paths::program()), nodes, false).map_err(failed)?;
    let story = ProgressOutput::new(Style { colour: false }, true);
    setup::set_up(&mut fleet, &story, target.port()).await.map_err(failed)?;
    let pids = |is_of: &dyn Fn(&str) -> bool| {
        let members = fleet.members().iter().filter(|member| is_of(member.name));
        members.filter_map(Member::pid).collect::<Vec<u32>>()
    };
    // Flows use several relays, so all relays are counted together, including their other work.
    let ends = [CONSUMER, TARGET];
    let parts = vec![
        ("consumer", pids(&|name| name == CONSUMER)),
        (others, pids(&|name| !ends.contains(&name))),
        ("target", pids(&|name| name == TARGET)),
    ];
    let address = loopback(fleet.link_port);
    Ok(Tool { fleet: Some(fleet), ..link(address, parts) })
}

/// Wraps a link of a cluster that the caller manages.
pub(crate) fn link(address: SocketAddr, parts: Vec<(&'static str, Vec<u32>)>) -> Tool {
    let verifies = "both nodes' certificates, the grant of each connection";
    Tool { name: POSTROAD, verifies, address, parts, processes: Vec::new(), fleet: None, replacement: None }
}

/// Wraps running third-party processes, each with its role, as a tool.
pub(crate) fn started(
    name: &'static str,
    verifies: &'static str,
    address: SocketAddr,
    processes: Vec<(&'static str, Process)>,
) -> Tool {
    let parts = processes.iter().map(|(part, process)| (*part, vec![process.pid()])).collect();
    let processes = processes.into_iter().map(|(_, process)| process).collect();
    Tool { name, verifies, address, parts, processes, fleet: None, replacement: None }
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// HAProxy as a TCP proxy, with one process and no encryption.
pub(crate) fn haproxy(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    start_haproxy(directory, target, &["-db"])
}

/// HAProxy under a master, which hands the listener over on reload. An old worker serves its connections until they
/// close.
pub(crate) fn haproxy_master(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    let Some(mut tool) = start_haproxy(directory, target, &["-W", "-db"])? else { return Ok(None) };
    tool.processes[0].await_output(START_WITHIN, |output| output.contains(HAPROXY_LOADED).then_some(()))?;
    Ok(Some(Tool { replacement: Some(Replacement::Reload), ..tool }))
}

fn start_haproxy(directory: &Path, target: SocketAddr, flags: &[&str]) -> Result<Option<Tool>, String> {
    let Some(program) = program("haproxy")? else { return Ok(None) };
    let address = loopback(ports(1)?[0]);
    let config = directory.join("haproxy.cfg");
    let text = format!(
        "global\n  maxconn 8000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n\
         listen relay\n  bind {address}\n  server target {target}\n"
    );
    write(&config, &text)?;
    let mut process = Process::start(
        "haproxy",
        Command::new(program).args(flags).arg("-f").arg(&config),
        &directory.join("haproxy.log"),
    )?;
    process.listens(address, START_WITHIN)?;
    Ok(Some(started(HAPROXY, "nothing", address, vec![("proxy", process)])))
}

/// Two stunnel processes that are connected by TLS 1.3 with a pre-shared key.
pub(crate) fn stunnel(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    let Some(program) = program("stunnel")? else { return Ok(None) };
    let found = ports(2)?;
    let near = loopback(found[0]);
    let far = loopback(found[1]);
    let secrets = directory.join("stunnel.psk");
    write(&secrets, "bench:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n")?;
    let side = |name: &'static str, client: &str, accept: SocketAddr, connect: SocketAddr| {
        let config = directory.join(format!("stunnel-{name}.conf"));
        let text = format!(
            "foreground = yes\npid =\nsyslog = no\ndebug = 3\nsocket = l:TCP_NODELAY=1\nsocket = r:TCP_NODELAY=1\n\
             [{name}]\nclient = {client}\naccept = {accept}\nconnect = {connect}\nsslVersion = TLSv1.3\n\
             ciphersuites = TLS_AES_128_GCM_SHA256\nPSKsecrets = {}\n{}",
            secrets.display(),
            if client == "yes" { "PSKidentity = bench\n" } else { "ciphers = PSK\n" },
        );
        write(&config, &text)?;
        let mut process = Process::start(
            &format!("stunnel ({name})"),
            Command::new(&program).arg(&config),
            &directory.join(format!("stunnel-{name}.log")),
        )?;
        process.listens(accept, START_WITHIN)?;
        Ok::<_, String>(process)
    };
    let server = side("target", "no", far, target)?;
    let client = side("consumer", "yes", near, far)?;
    Ok(Some(started(STUNNEL, "a shared key, both ways", near, vec![("consumer", client), ("target", server)])))
}

/// rathole over TLS with a certificate from openssl, or over Noise if openssl is unavailable.
pub(crate) fn rathole(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    let Some(program) = program("rathole")? else { return Ok(None) };
    let found = ports(2)?;
    let control = loopback(found[0]);
    let near = loopback(found[1]);
    let (name, verifies, server, client) = if let Some((pfx, root)) = identity(directory) {
        (
            RATHOLE,
            "the server's certificate, a token once",
            format!(
                "type = \"tls\"\n[server.transport.tls]\npkcs12 = \"{}\"\npkcs12_password = \"bench\"\n",
                pfx.display()
            ),
            format!(
                "type = \"tls\"\n[client.transport.tls]\ntrusted_root = \"{}\"\nhostname = \"localhost\"\n",
                root.display()
            ),
        )
    } else {
        let (private, public) = keys(&program)?;
        (
            "rathole noise",
            "the server's key, a token once",
            format!("type = \"noise\"\n[server.transport.noise]\nlocal_private_key = \"{private}\"\n"),
            format!("type = \"noise\"\n[client.transport.noise]\nremote_public_key = \"{public}\"\n"),
        )
    };
    let server = format!(
        "[server]\nbind_addr = \"{control}\"\ndefault_token = \"bench\"\n[server.transport]\n{server}\
         [server.services.bench]\nbind_addr = \"{near}\"\nnodelay = true\n"
    );
    let client = format!(
        "[client]\nremote_addr = \"{control}\"\ndefault_token = \"bench\"\n[client.transport]\n{client}\
         [client.services.bench]\nlocal_addr = \"{target}\"\nnodelay = true\n"
    );
    let near_file = directory.join("rathole-server.toml");
    let far_file = directory.join("rathole-client.toml");
    write(&near_file, &server)?;
    write(&far_file, &client)?;
    let start = |file: &Path, flag: &str, log: &str| {
        Process::start("rathole", Command::new(&program).arg(flag).arg(file), &directory.join(log))
    };
    let mut near_end = start(&near_file, "--server", "rathole-server.log")?;
    near_end.listens(control, START_WITHIN)?;
    let far_end = start(&far_file, "--client", "rathole-client.log")?;
    near_end.listens(near, START_WITHIN)?;
    Ok(Some(started(name, verifies, near, vec![("consumer", near_end), ("target", far_end)])))
}

/// iroh's TCP pipe. It tries iroh's own relays first, and then continues without them.
pub(crate) fn iroh(directory: &Path, target: SocketAddr) -> Result<Option<Tool>, String> {
    let Some(program) = program("dumbpipe")? else { return Ok(None) };
    let near = loopback(ports(1)?[0]);
    let start = |mode: &str, flag: &str, address: SocketAddr, more: &[&str]| {
        let mut command = Command::new(&program);
        command.args([mode, flag, &address.to_string(), "--ipv4-addr", "127.0.0.1:0"]).args(more);
        Process::start(&format!("dumbpipe {mode}"), &mut command, &directory.join(format!("dumbpipe-{mode}.log")))
    };
    let mut far_end = start("listen-tcp", "--host", target, &[])?;
    let ticket = far_end.await_output(IROH_WITHIN, |output| {
        let mut words = output.split_whitespace();
        words.find(|word| word.starts_with("endpoint") && word.len() > 40).map(str::to_owned)
    })?;
    let mut near_end = start("connect-tcp", "--addr", near, &[&ticket])?;
    near_end.listens(near, IROH_WITHIN)?;
    Ok(Some(started(IROH, "both ends' keys", near, vec![("consumer", near_end), ("target", far_end)])))
}

/// Creates a localhost certificate for rathole, or returns `None` without openssl.
fn identity(directory: &Path) -> Option<(PathBuf, PathBuf)> {
    let file = |name: &str| directory.join(name);
    let key = file("bench.key");
    let certificate = file("bench.crt");
    let pfx = file("bench.pfx");
    let openssl = |arguments: &[&str], files: &[(&str, &Path)]| {
        let mut command = Command::new("openssl");
        command.args(arguments);
        for (flag, path) in files {
            command.arg(flag).arg(path);
        }
        command.output().is_ok_and(|output| output.status.success())
    };
    let generated = openssl(
        &[
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
            "-addext",
            "subjectAltName=DNS:localhost",
        ],
        &[("-keyout", &key), ("-out", &certificate)],
    ) && openssl(
        &["pkcs12", "-export", "-passout", "pass:bench"],
        &[("-inkey", &key), ("-in", &certificate), ("-out", &pfx)],
    );
    generated.then_some((pfx, certificate))
}

/// Generates a key pair with rathole.
fn keys(program: &Path) -> Result<(String, String), String> {
    let output = Command::new(program).arg("--genkey").output();
    let output = output.map_err(|error| format!("rathole --genkey: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    match lines[..] {
        [_, private, _, public, ..] => Ok((private.trim().to_owned(), public.trim().to_owned())),
        _ => Err(format!("rathole --genkey did not print two keys: {text}")),
    }
}
