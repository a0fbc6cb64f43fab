//! `postroad console --web`: a node's console in this machine's browser. From afar, a port on loopback passes each
//! connection on through ssh, so the node checks hosts, origins and tokens as it does for its own host.

use std::{
    io,
    net::Ipv4Addr,
    process::{Command, Stdio},
    sync::Arc,
};

use postroad_client::remote::Remote;
use postroad_host::output::{
    errors::Failure,
    progress::ProgressOutput,
    result::{Output, print},
};
use serde_json::json;
use tokio::{io::copy_bidirectional, net::TcpListener, sync::Semaphore};

use crate::cli::{Context, connect};

/// Each is an ssh process. A browser opens six, and more wait in the backlog.
const CONNECTIONS_MAX: usize = 32;

pub(super) fn open(context: &Context) -> Result<Output, Failure> {
    let failed = |error: io::Error| Failure::failed("CONSOLE_SOCKET", format!("could not serve the console: {error}"));
    let Some(hosts) = context.route()?.hosts() else {
        let (stream, scheme) = connect::own_console(context)?;
        let url = format!("{scheme}://{}", stream.peer_addr().map_err(failed)?);
        browse(context, &url);
        return Ok(Output::new(json!({ "url": url }), format!("The console is at {url}")));
    };
    let remote = Arc::new(Remote::new(hosts.targets(), &["postroad", "connect", "--console"]));
    if hosts.named.is_none()
        && let Some(saved) = &hosts.saved
        && let Some(file) = saved.memory_file()
    {
        remote.remember_in(file);
    }
    context.block_on(async {
        let (_, login) = remote.connect().await?;
        let target = remote.current().map(ToString::to_string).unwrap_or_default();
        let Some(scheme @ ("http" | "https")) = login.greeting["scheme"].as_str() else {
            return Err(Failure::refused(
                "HOST_FORCES_COMMAND",
                format!("{target} does not let this key open the console"),
            )
            .hint("Use a key that has no command in authorized_keys"));
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        let url = format!("{scheme}://{}", listener.local_addr().map_err(failed)?);
        drop(login);
        let human = format!("The console of {target} is at {url} until you press Ctrl-C");
        print(&Ok(Output::new(json!({ "url": url }), human)), context.global.json);
        browse(context, &url);
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let place = Arc::clone(&places).acquire_owned().await;
            let (mut browser, _) = listener.accept().await.map_err(failed)?;
            let remote = Arc::clone(&remote);
            let style = context.style;
            tokio::spawn(async move {
                let _place = place;
                match remote.connect().await {
                    // Browsers close their connections as they like.
                    Ok((mut console, _login)) => drop(copy_bidirectional(&mut browser, &mut console).await),
                    Err(failure) => ProgressOutput::new(style, true).line(format!("warning: {failure}")),
                }
            });
        }
    })
}

/// Without a desktop, the address that is printed has to do.
fn browse(context: &Context, url: &str) {
    if !context.global.json {
        let _ =
            Command::new("xdg-open").arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
}
