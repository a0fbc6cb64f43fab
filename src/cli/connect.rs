//! `postroad connect`: what ssh runs on a host for a command on another machine. It writes one line of greeting, and
//! then copies bytes between its standard streams and one connection to the node.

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

use super::{Context, deploy_key};

/// The console is on this host, and answers at once or never.
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node waits 2 s for its leader, and then says that it has none.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connect standard input and output to this host's node; commands on other machines run this over ssh
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad connect\n\n\
                        The first line of the output says whether the node runs. After it, the input goes to the \
                        node's API socket, and the output comes from there. A user without a node of their own \
                        reaches the host's service through sudo.")]
pub struct Command {
    /// Connect to the node's console instead of its API
    #[arg(long)]
    console: bool,
    /// Limit the connection to what a deploy key of this name may do; postroad deploy-key prints the command
    #[arg(long, value_name = "NAME", requires = "workload", conflicts_with = "console")]
    key: Option<Name>,
    /// A workload of the deploy key; repeat for each
    #[arg(long, value_name = "NAME", requires = "key")]
    workload: Vec<Name>,
}

impl Command {
    /// Copies bytes until the node closes the connection.
    ///
    /// # Errors
    /// When the node does not run. The greeting has the failure too.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::usage("postroad connect is what other commands run over ssh, and takes no terminal")
                .hint("To reach a cluster from this machine: postroad context add NAME TARGET"));
        }
        let opened = if self.console { console(context) } else { self.api(context) };
        let envelope = opened.as_ref().map_or_else(Failure::envelope, |(_, data)| json!({ "data": data }));
        let lost = |error: io::Error| Failure::unreachable(format!("the connection has ended: {error}"));
        // Without the buffer of `stdout`, which waits for the ends of lines.
        let mut output = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(lost)?);
        // A login's scripts may have printed half a line.
        output.write_all(format!("\n{GREETING}{envelope}\n").as_bytes()).map_err(lost)?;
        let mut node = File::from(opened?.0);
        let mut to_node = node.try_clone().map_err(lost)?;
        thread::spawn(move || {
            // However the input ends, the node sees its end, and closes the connection.
            let _ = copy(&mut io::stdin().lock(), &mut to_node);
            let _ = shutdown(&to_node, Shutdown::Write);
        });
        copy(&mut node, &mut output).map_err(lost)?;
        Ok(Output::default())
    }

    fn api(&self, context: &Context) -> Result<(OwnedFd, Value), Failure> {
        let key =
            self.key.clone().map(|name| DeployKey { name, workloads: self.workload.iter().cloned().collect_set() });
        let stream = api(context, key.as_ref())?;
        let contact = contact(context)?;
        Ok((stream.into(), json!({ "contact": contact })))
    }
}

/// How well this host's node can answer for its cluster. It is null for a node of an earlier release.
fn contact(context: &Context) -> Result<Value, Failure> {
    let client = context.client()?;
    let request = endpoint::CONTACT_PAGE.request();
    context.block_on(async {
        Ok(match timeout(CONTACT_TIMEOUT, client.fetch(&request)).await {
            Ok(answer) => answer.map(|page| page.data).unwrap_or_default(),
            Err(_) => json!(Contact::Silent),
        })
    })
}

/// Copies through a buffer. `io::copy` would use `splice`, which holds a pipe's lock while it waits for a socket.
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

/// One connection to the API's socket. With a key, the node limits the connection to what that key may do.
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

/// One connection to the console, and the scheme of its address.
fn console(context: &Context) -> Result<(OwnedFd, Value), Failure> {
    let (stream, scheme) = own_console(context)?;
    Ok((stream.into(), json!({ "scheme": scheme, "contact": contact(context)? })))
}

/// A connection to the console of this host's node, and `http` or `https`.
pub(super) fn own_console(context: &Context) -> Result<(TcpStream, &'static str), Failure> {
    // While the node is down, another program may have the port.
    api(context, None)?;
    let console = context.locate_node()?.console;
    let off = |why: String| {
        Failure::refused("CONSOLE_OFF", format!("the node serves no console: {why}"))
            .hint("Set serve = \"on\" and a free address in [console] of its configuration, and reload the node")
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
