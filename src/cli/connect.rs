//! `postroad connect`: the remote end of a command that reaches a node over SSH. It prints a greeting line, then
//! proxies its stdin and stdout to a single connection to the node.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    thread,
    time::Duration,
};

use clap::Args;
use postroad_api::{endpoint, status::contact::Contact, types::deploy_key::DeployKey};
use postroad_client::remote::GREETING;
use postroad_cluster::id::Name;
use postroad_core::collect::Collect as _;
use postroad_host::output::{errors::Failure, result::Output};
use rustix::net::{Shutdown, shutdown};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    Context,
    deploy_key::{self, revocation::Authorization},
};

/// The console is on this host, so it responds immediately or not at all.
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node waits 2 s for a leader before it reports that there is none.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connect standard input and output to this host's node (used by remote commands over SSH)
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad connect\n\n\
                        The first line of output reports whether the node is running. After that line, standard \
                        input and output are connected to the node's API socket. If you have no node of your own, \
                        the command uses sudo to reach the host's service.")]
pub struct Command {
    /// Connect to the node's console instead of its API
    #[arg(long)]
    console: bool,
    /// Restrict the connection to the permissions of this deploy key (see postroad deploy-key)
    #[arg(long, value_name = "NAME", requires = "workload", conflicts_with = "console")]
    key: Option<Name>,
    /// A workload that the deploy key may deploy (can be repeated)
    #[arg(long, value_name = "NAME", requires = "key")]
    workload: Vec<Name>,
}

impl Command {
    /// Copies bytes until the node closes the connection.
    ///
    /// # Errors
    /// Fails if the node is not running. The error is also sent in the greeting.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::usage(
                "postroad connect is used by other commands over SSH, and cannot run on a terminal",
            )
            .hint("To connect to a cluster from this machine: postroad context add NAME TARGET"));
        }
        let opened = if self.console { console(context) } else { self.api(context) };
        let envelope = opened.as_ref().map_or_else(Failure::envelope, |(_, data)| json!({ "data": data }));
        let lost = |error: io::Error| Failure::unreachable(format!("connection lost: {error}"));
        // Bypass `stdout`, which is line-buffered.
        let mut output = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(lost)?);
        // Start with a newline, because a login script may have printed an unterminated line.
        output.write_all(format!("\n{GREETING}{envelope}\n").as_bytes()).map_err(lost)?;
        let mut node = File::from(opened?.0);
        let mut to_node = node.try_clone().map_err(lost)?;
        thread::spawn(move || {
            // Whether the input ends with EOF or an error, the node sees EOF and closes the connection.
            let _ = copy(&mut io::stdin().lock(), &mut to_node);
            let _ = shutdown(&to_node, Shutdown::Write);
        });
        copy(&mut node, &mut output).map_err(lost)?;
        Ok(Output::default())
    }

    fn api(&self, context: &Context) -> Result<(OwnedFd, Value), Failure> {
        let key =
            self.key.clone().map(|name| DeployKey { name, workloads: self.workload.iter().cloned().collect_set() });
        let authorization = key.as_ref().map(Authorization::check).transpose()?;
        let stream = api(context, key.as_ref())?;
        if let Some(authorization) = authorization {
            let node = stream.try_clone().map_err(|error| Failure::unreachable(format!("connection lost: {error}")))?;
            thread::spawn(move || {
                authorization.wait_for_revocation();
                // The node may have closed the connection already.
                let _ = shutdown(&node, Shutdown::Both);
            });
        }
        let contact = contact(context)?;
        Ok((stream.into(), json!({ "contact": contact })))
    }
}

/// Returns how well this host's node is connected to its cluster, or null if the node runs an older release.
fn contact(context: &Context) -> Result<Value, Failure> {
    let client = context.client()?;
    let request = endpoint::CONTACT_PAGE.request();
    context.block_on(async {
        Ok(match timeout(CONTACT_TIMEOUT, client.fetch(&request)).await {
            Ok(response) => response.map_or_default(|page| page.data),
            Err(_) => json!(Contact::Silent),
        })
    })
}

/// Copies through a buffer. `io::copy` would use `splice`, which holds the pipe's lock while it waits on the socket.
fn copy(from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to.write_all(&buffer[..count])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Connects to the API socket. If `key` is given, the node restricts the connection to that key's permissions.
fn api(context: &Context, key: Option<&DeployKey>) -> Result<UnixStream, Failure> {
    let client = context.client()?;
    context.block_on(async {
        let mut stream = client.open().await?;
        if let Some(key) = key {
            deploy_key::limit(&mut stream, key).await?;
        }
        let stream = stream.into_std().and_then(|stream| stream.set_nonblocking(false).map(|()| stream));
        stream.map_err(|error| Failure::unreachable(format!("could not use {}: {error}", client.socket().display())))
    })
}

/// Connects to the console. Also returns the greeting data, which includes the URL scheme and the node's release.
fn console(context: &Context) -> Result<(OwnedFd, Value), Failure> {
    let (stream, scheme) = own_console(context)?;
    let release = context.call(endpoint::STATS_PAGE.request()).ok().map(|(stats, _)| stats.version);
    Ok((stream.into(), json!({ "scheme": scheme, "release": release, "contact": contact(context)? })))
}

/// Connects to the console of this host's node. Also returns its scheme, `http` or `https`.
pub(super) fn own_console(context: &Context) -> Result<(TcpStream, &'static str), Failure> {
    // Check that the node is running first. Otherwise another program may be listening on the port.
    api(context, None)?;
    let console = context.locate_node()?.console;
    let off = |why: String| {
        Failure::refused("CONSOLE_OFF", format!("the node's console is not available: {why}")).hint(
            "Under [console] in the node's configuration, set serve = \"on\" and an unused address. Then reload the \
             node",
        )
    };
    if !console.serve {
        return Err(off("console.serve is off".to_owned()));
    }
    let address = match console.listen {
        SocketAddr::V4(any) if any.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, any.port()).into(),
        SocketAddr::V6(any) if any.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, any.port()).into(),
        address => address,
    };
    let stream = TcpStream::connect_timeout(&address, CONSOLE_TIMEOUT);
    let stream = stream.map_err(|error| off(format!("could not connect to {address}: {error}")))?;
    Ok((stream, if console.certificate.is_some() { "https" } else { "http" }))
}
