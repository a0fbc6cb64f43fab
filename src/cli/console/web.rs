//! `postroad console --web`: opens the console in the local browser, with the permissions of the CLI user.
//!
//! On a node's host, the command creates a session key for the node's console and exits. On any other machine, it
//! serves the console itself. A second port then tunnels each connection over SSH to the node's own console, which
//! serves the metrics.

use std::{
    ffi::OsString,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
};

use postroad_admin::console::{
    server::afar::Afar,
    sessions::{LIFETIME, Sessions},
};
use postroad_client::remote::{Remote, login_name};
use postroad_cluster::{archive::ReleaseVersion, id::Name};
use postroad_host::{
    api::local_client::{is_own_user, users_listening_on},
    output::{
        errors::Failure,
        format,
        progress::ProgressOutput,
        result::{Output, Style, print},
    },
    system::owner,
};
use serde_json::{Value, json};
use tokio::{io::copy_bidirectional, net::TcpListener, sync::Semaphore};

use super::browser;
use crate::cli::{Context, connect, context::route::Hosts};

/// Each connection uses one SSH process. A browser opens six. Connections over the limit wait in the listen backlog.
const CONNECTIONS_MAX: usize = 32;

/// The maximum length of a name.
const NAME_CHARS_MAX: usize = 63;

fn failed(error: &io::Error) -> Failure {
    Failure::failed("CONSOLE_SOCKET", format!("could not serve the console: {error}"))
}

pub(super) fn open(context: &Context) -> Result<Output, Failure> {
    match context.route()?.hosts() {
        Some(hosts) => context.block_on(serve_remote(context, hosts)),
        None => open_local(context),
    }
}

fn open_local(context: &Context) -> Result<Output, Failure> {
    let (stream, scheme) = connect::own_console(context)?;
    let address = stream.peer_addr().map_err(|error| failed(&error))?;
    let data = context.locate_node()?.node.data;
    reject_foreign_listener(address, &data)?;
    let user = operator_name(&login_name());
    let as_owner = owner::act_as(&data)?;
    let key = Sessions::within(&data).begin(&user, format::now())?;
    drop(as_owner);
    let url = format!("{scheme}://{address}");
    let operator_url = format!("{url}/#key={key}");
    let hours = LIFETIME.as_secs() / 3_600;
    let human = format!(
        "Console: {operator_url}\nAnyone with this URL can act as {user} for {hours} hours, or until the node stops."
    );
    let output = Output::new(json!({ "url": url, "operator_url": operator_url }), human);
    if context.global.json {
        return Ok(output);
    }
    // Print the URL first, because the browser may be slow to start.
    let _ = print(&Ok(output), false);
    context.block_on(async {
        browser::open(&operator_url).await;
        Ok(Output::default())
    })
}

/// Fails if another user listens on the console's port. The node then runs without a console, and the key must not be
/// sent to that user's page.
fn reject_foreign_listener(address: SocketAddr, data: &Path) -> Result<(), Failure> {
    let node_user = fs::metadata(data).map_err(|error| failed(&error))?.uid();
    let users = users_listening_on(address.port()).map_err(|error| failed(&error))?;
    if users.iter().all(|user| [0, node_user].contains(user)) {
        return Ok(());
    }
    Err(Failure::refused("CONSOLE_OFF", format!("the port of {address} is in use by another user on this host"))
        .hint("Stop that program or change console.listen, and then reload the node"))
}

async fn serve_remote(context: &Context, hosts: &Hosts) -> Result<Output, Failure> {
    let remote = Arc::new(Remote::new(hosts.targets(), &["postroad", "connect", "--console"]));
    if hosts.named.is_none()
        && let Some(saved) = &hosts.saved
        && let Some(file) = saved.last_host_file()
    {
        remote.remember_in(file);
    }
    let (_, login) = remote.connect().await?;
    let target = remote.current().map_or_default(ToString::to_string);
    let Some(scheme @ ("http" | "https")) = login.greeting["scheme"].as_str() else {
        return Err(Failure::refused(
            "HOST_FORCES_COMMAND",
            format!("this SSH key is not allowed to open the console on {target}"),
        )
        .hint("Use a key without a forced command in authorized_keys"));
    };
    let (tunnel, url) = listen(scheme).await?;
    drop(login);
    let (listener, own_url) = listen("http").await?;
    let user = operator_name(&login_name());
    let afar = Afar { client: context.client()?, flags: flags_for(hosts), user, node_url: url.clone() };
    let (key, serving) = afar.serve(listener);
    let operator_url = format!("{own_url}/#key={key}");
    let human =
        format!("Console for {target}: {operator_url}\nAnyone with this URL can act as you until you press Ctrl-C.");
    let _ = print(&Ok(Output::new(json!({ "url": url, "operator_url": operator_url }), human)), context.global.json);
    if !context.global.json {
        tokio::spawn(async move { browser::open(&operator_url).await });
    }
    let ended = tokio::select! {
        biased;
        ended = serving => ended,
        ended = forward(tunnel, remote, context.style) => ended,
    };
    ended.map(|()| Output::default()).map_err(|error| failed(&error))
}

/// Binds a free loopback port, and returns the listener and its URL.
async fn listen(scheme: &str) -> Result<(TcpListener, String), Failure> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|error| failed(&error))?;
    let address = listener.local_addr().map_err(|error| failed(&error))?;
    Ok((listener, format!("{scheme}://{address}")))
}

/// Returns the flags that pin a command to these hosts, even if the user later switches the current context.
fn flags_for(hosts: &Hosts) -> Vec<OsString> {
    let mut flags = vec![format!("--context={}", hosts.context).into()];
    if let Some((node, _)) = &hosts.named {
        flags.push(format!("--node={node}").into());
    }
    flags
}

/// Tunnels connections to the node's console. The node checks their host, origin and token as for local connections.
async fn forward(listener: TcpListener, remote: Arc<Remote>, style: Style) -> io::Result<()> {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let address = listener.local_addr()?;
    loop {
        let place = Arc::clone(&places).acquire_owned().await;
        let (mut browser, from) = listener.accept().await?;
        let remote = Arc::clone(&remote);
        tokio::spawn(async move {
            let _place = place;
            match remote.connect().await {
                Ok((mut console, login)) => {
                    if requires_token(&login.greeting) || is_own_user(from, address).await {
                        // Ignore errors, because browsers close connections at any time.
                        let _ = copy_bidirectional(&mut browser, &mut console).await;
                    }
                }
                Err(failure) => ProgressOutput::new(style, true).line(format!("warning: {failure}")),
            }
        });
    }
}

/// Whether the node that sent this greeting requires a token for its pages. Before release 0.6.0, a node showed them to
/// every local client, so other users of this machine must not reach it through the tunnel.
fn requires_token(greeting: &Value) -> bool {
    let release = greeting["release"].as_str().and_then(ReleaseVersion::parse);
    release.is_some_and(|release| (release.major, release.minor) >= (0, 6))
}

/// Converts a login name to a name for the audit log, which allows fewer characters.
fn operator_name(login: &str) -> Name {
    let chars = login.chars().take(NAME_CHARS_MAX);
    let name: String = chars.map(|ch| if ch.is_ascii_alphanumeric() { ch.to_ascii_lowercase() } else { '-' }).collect();
    name.trim_matches('-').parse().unwrap_or_else(|_| "operator".parse().expect("valid name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_reports_a_recent_release_requires_a_token() {
        for (release, expected) in
            [(None, false), (Some("0.5.0+af87fb2"), false), (Some("0.6.0"), true), (Some("1.0.0"), true)]
        {
            assert_eq!(requires_token(&json!({ "scheme": "http", "release": release })), expected, "{release:?}");
        }
    }

    #[test]
    fn any_login_maps_to_valid_operator_name() {
        for (login, name) in [("ann", "ann"), ("Ann.Lee", "ann-lee"), ("_apt", "apt"), ("мария", "operator")] {
            assert_eq!(operator_name(login).as_str(), name);
        }
    }
}
