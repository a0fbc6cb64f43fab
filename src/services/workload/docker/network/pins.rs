//! Pins a service's names to specific addresses in the `/etc/hosts` of a running container, while the service's old and
//! new containers are both running. The engine's DNS would return the addresses of both, and it cannot remove a name
//! from a container without disconnecting the container.
//!
//! The engine regenerates the file each time that the container starts.

use std::{fs::OpenOptions, io::Write as _, path::Path};

use postroad_actors::ports::engine::Container;
use postroad_cluster::workload::container::is_engine_name;

use super::hosts;

/// The comment that marks each pinned line.
const MARK: &str = "# pinned by Postroad during an update";

/// Returns whether a hosts file contains pinned entries.
pub(in super::super) fn are_written(path: &Path) -> bool {
    hosts::read(path).is_ok_and(|text| text.contains(MARK))
}

/// Replaces the pinned entries in a container's hosts file with entries for the `pinned` containers that share a
/// network with it.
pub(super) fn write(container: &Container, pinned: &[&Container]) -> Result<(), String> {
    // A container that shares another container's network also shares its hosts file.
    if container.endpoints.is_empty() {
        return Ok(());
    }
    let path = Path::new(&container.hosts_path);
    let failed =
        |reason: String| format!("could not update the addresses in the container {}: {reason}", container.name);
    let before = hosts::read(path).map_err(|error| failed(error.to_string()))?;
    let after = with_pins(&before, container, pinned);
    if after == before {
        return Ok(());
    }
    // The file is bind-mounted, so it must be rewritten in place. Truncate it last, so that no lookup sees an empty
    // file.
    let written = OpenOptions::new().write(true).open(path).and_then(|mut file| {
        file.write_all(after.as_bytes())?;
        file.set_len(after.len() as u64)
    });
    written.map_err(|error| failed(error.to_string()))
}

/// Returns the containers whose addresses go into `container`'s hosts file. If the other version of its own service is
/// pinned, `container` points that name at itself instead, because its health check may call the service by name.
fn targets<'a>(container: &'a Container, pinned: &[&'a Container]) -> Vec<&'a Container> {
    let mut targets = pinned.to_vec();
    if pinned.iter().all(|other| other.id != container.id) {
        targets.retain(|other| other.service != container.service);
        if targets.len() < pinned.len() {
            targets.push(container);
        }
    }
    targets
}

fn with_pins(text: &str, container: &Container, pinned: &[&Container]) -> String {
    let mut own: String = text.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(MARK)).collect();
    let mut lines = Vec::new();
    for other in targets(container, pinned) {
        for endpoint in &other.endpoints {
            if container.endpoints.iter().all(|joined| joined.network != endpoint.network) {
                continue;
            }
            let name = if other.wanted_name.is_empty() { &other.name } else { &other.wanted_name };
            let mut names: Vec<&str> = endpoint.aliases.iter().chain([name]).map(String::as_str).collect();
            // A link or an `extra_hosts` entry takes precedence over a service with the same name.
            names.retain(|name| is_engine_name(name) && hosts::address_of(&own, name).is_none());
            for address in &endpoint.addresses {
                if !names.is_empty() {
                    lines.push(format!("{address}\t{} {MARK}\n", names.join(" ")));
                }
            }
        }
    }
    if !lines.is_empty() && !own.is_empty() && !own.ends_with('\n') {
        own.push('\n');
    }
    own + &lines.concat()
}

#[cfg(test)]
mod tests {
    use postroad_actors::ports::services::Endpoint;

    use super::*;

    fn container(name: &str, network: &str, address: &str) -> Container {
        let aliases = vec!["web".to_owned(), "db".to_owned()];
        let endpoint = Endpoint { network: network.to_owned(), addresses: vec![address.parse().unwrap()], aliases };
        let service = if name == "proxy" { "proxy" } else { "web" }.to_owned();
        Container {
            id: name.to_owned(),
            name: name.to_owned(),
            service,
            endpoints: vec![endpoint],
            ..Container::default()
        }
    }

    #[test]
    fn each_version_resolves_its_own_service_to_itself() {
        let old = container("old", "front", "10.0.0.3");
        let new = container("new", "front", "10.0.0.4");
        for pinned in [&old, &new] {
            assert_eq!(with_pins("", &old, &[pinned]), format!("10.0.0.3\tweb db old {MARK}\n"));
            assert_eq!(with_pins("", &new, &[pinned]), format!("10.0.0.4\tweb db new {MARK}\n"));
        }
    }

    #[test]
    fn pins_replace_earlier_pins_and_keep_other_entries() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hosts");
        let own = "127.0.0.1 localhost\n127.77.0.9 db\n";
        std::fs::write(&path, own).unwrap();
        let proxy = Container { hosts_path: path.display().to_string(), ..container("proxy", "front", "10.0.0.2") };
        let old = container("shop-web-1", "front", "10.0.0.30");
        let new = Container { wanted_name: "shop-web-1".to_owned(), ..container("draft", "front", "10.0.0.4") };
        let apart = container("shop-cron-1", "back", "10.1.0.2");
        for (pinned, added) in [
            (vec![&old, &apart], format!("10.0.0.30\tweb shop-web-1 {MARK}\n")),
            (vec![&new], format!("10.0.0.4\tweb shop-web-1 {MARK}\n")),
            (vec![], String::new()),
        ] {
            write(&proxy, &pinned).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{own}{added}"));
        }
    }
}
