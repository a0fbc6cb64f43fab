//! Listening ports that a node keeps trying to open in the background. Startup continues without them, because links
//! and replicas matter more. A reload must fail instead, or it would replace a working port with a broken one.

use std::{collections::BTreeMap, net::SocketAddr};

use postroad_host::{
    config::Config,
    output::errors::Failure,
    system::{
        handover::{kept, worker},
        net,
    },
};

/// The only UDP port among them.
const MEDIA: &str = "media.listen";

/// Returns the configured listen addresses by configuration key.
pub(super) fn configured(config: &Config) -> BTreeMap<String, SocketAddr> {
    let keys = [
        ("http.listen", config.http.listen),
        ("http.listen_tls", config.http.listen_tls),
        (MEDIA, config.media.listen),
    ];
    keys.into_iter().filter_map(|(key, address)| Some((key.to_owned(), address?))).collect()
}

/// Opens the addresses that are new in this reload, and leaves the sockets with the supervisor until their servers
/// claim them. Addresses that the previous worker also had are skipped, so that a port that is already failing cannot
/// block an update.
pub(super) fn open_new(config: &Config) -> Result<(), Failure> {
    let Some(launch) = worker::launch().filter(|launch| launch.is_candidate) else { return Ok(()) };
    for (key, address) in configured(config).into_iter().filter(|(key, new)| launch.ports.get(key) != Some(new)) {
        let opened =
            if key == MEDIA { kept::udp(address, net::bind_udp).map(drop) } else { kept::tcp(address).map(drop) };
        opened.map_err(|error| Failure::failed("SOCKET", format!("could not listen on {key} {address}: {error}")))?;
    }
    Ok(())
}
