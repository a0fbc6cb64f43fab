//! The commands that go from empty servers to a running site for the `shop` project, and helpers to wait for that site.

use super::{Datacenter, LAPTOP};

pub const SETUP: &str = "postroad setup harbour root@ams-1 root@fra-1 root@par-1";

pub const ADD: &str = "cd shop
    postroad workload add shop --compose compose.yaml --service web --port 80 --url https://shop.example.org --build";

/// The flags that a script adds to `setup` and `node add`.
pub const UNATTENDED: &str = "--yes --passphrase-file ~/passphrase";

/// Waits until a client that trusts Pebble gets this page, from the given server or else from any server in DNS.
#[track_caller]
pub fn until_served(datacenter: &Datacenter, server: Option<&str>, page: &str) {
    let through = server.map_or_default(|server| format!("--connect-to ::{server}:"));
    let request = format!("curl --silent --show-error --max-time 20 {through} https://shop.example.org");
    datacenter.until(LAPTOP, &request, |response| response == page);
}
