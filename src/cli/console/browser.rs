//! Opens a URL that contains a secret key in the local browser, without exposing the key to other users.
//!
//! Any user can read a process's arguments, and a sandboxed browser cannot read a private file. The browser is
//! therefore sent to a local port, which redirects it to the URL only if the kernel reports that the connection belongs
//! to the current user.

use std::{io, net::Ipv4Addr, process::Stdio, time::Duration};

use postroad_host::api::local_client::is_own_user;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
    time::timeout,
};

/// How long to wait for the browser to start.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(20);

/// Browsers also open speculative connections and send nothing on them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Larger than a browser's request headers, including cookies set by other programs on loopback.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// Returns once the browser has received the URL. Without a desktop, the user has to open the printed URL manually.
pub(super) async fn open(url: &str) {
    let _ = timeout(BROWSER_TIMEOUT, launch(url)).await;
}

async fn launch(url: &str) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let mut command = Command::new("xdg-open");
    command.arg(format!("http://{}", listener.local_addr()?));
    // Use a separate process group, so that Ctrl-C does not kill a browser started here.
    let mut opener =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()?;
    let has_failed = async { opener.wait().await.is_ok_and(|status| !status.success()) };
    tokio::select! {
        biased;
        redirected = redirect_once(&listener, url) => redirected,
        true = has_failed => Ok(()),
    }
}

async fn redirect_once(listener: &TcpListener, url: &str) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        if let Ok(Ok(true)) = timeout(REQUEST_TIMEOUT, respond(stream, url)).await {
            return Ok(());
        }
    }
}

/// Responds to one request, and returns whether the client received the URL.
async fn respond(mut stream: TcpStream, url: &str) -> io::Result<bool> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let mut is_from_a_page = false;
    loop {
        let Some(line) = lines.next_line().await? else { return Ok(false) };
        if line.is_empty() {
            break;
        }
        if let Some(site) = line.to_ascii_lowercase().strip_prefix("sec-fetch-site:") {
            is_from_a_page = site.trim() != "none";
        }
    }
    let is_ours = is_own_user(stream.peer_addr()?, stream.local_addr()?).await;
    let is_given = is_ours && !is_from_a_page;
    let response = if is_given {
        format!("HTTP/1.1 303 See Other\r\nLocation: {url}\r\nCache-Control: no-store\r\nContent-Length: 0\r\n\r\n")
    } else {
        "HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
         Open the address that postroad console --web prints.\n"
            .to_owned()
    };
    stream.write_all(response.as_bytes()).await?;
    Ok(is_given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_own_browser_but_rejects_cross_site_requests() {
        postroad_client::runtime().unwrap().block_on(async {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let address = listener.local_addr().unwrap();
            let visit = async |site: &str| {
                let mut stream = TcpStream::connect(address).await.unwrap();
                stream.write_all(format!("GET / HTTP/1.1\r\nSec-Fetch-Site: {site}\r\n\r\n").as_bytes()).await.unwrap();
                let mut response = String::new();
                stream.read_to_string(&mut response).await.unwrap();
                response
            };
            let visits = async { [visit("cross-site").await, visit("none").await] };
            let (served, [page, browser]) = tokio::join!(redirect_once(&listener, "http://console/#key=k"), visits);
            served.unwrap();
            assert!(page.starts_with("HTTP/1.1 403") && !page.contains("key=k"), "{page}");
            assert!(browser.contains("Location: http://console/#key=k\r\n"), "{browser}");
        });
    }
}
