//! Adds link names to the `/etc/hosts` of a running container. Newly created containers get the names from the engine.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _, Write as _},
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use postroad_cluster::workload::links;

/// A container can write to its own hosts file, so the node limits how much it reads.
const BYTES_MAX: u64 = 1 << 20;

/// Why a container's `/etc/hosts` could not be read or extended.
#[derive(Debug, thiserror::Error)]
pub(super) enum HostsError {
    #[error("the engine does not manage its /etc/hosts")]
    Unmanaged,
    #[error("could not read {}: {error}", .path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("its /etc/hosts is 1 MiB or larger")]
    TooLarge,
    #[error("its /etc/hosts already maps {name} to {address}")]
    Conflict { name: String, address: Ipv4Addr },
    #[error("could not write {}: {error}", .path.display())]
    Write { path: PathBuf, error: io::Error },
}

pub(super) fn read(path: &Path) -> Result<String, HostsError> {
    if path.as_os_str().is_empty() {
        return Err(HostsError::Unmanaged);
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
    if read.map_err(|error| HostsError::Read { path: path.to_owned(), error })? as u64 == BYTES_MAX {
        return Err(HostsError::TooLarge);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Appends the missing names. The file is bind-mounted into the container, so it cannot be replaced by a rename.
pub(super) fn add<'a>(path: &Path, names: impl Iterator<Item = &'a str>) -> Result<(), HostsError> {
    let text = read(path)?;
    let mut lines = Vec::new();
    let mut result = Ok(());
    for name in names {
        let address = links::address_of(name);
        match address_of(&text, name) {
            None => lines.push(format!("{address}\t{name}\n")),
            Some(other) if other != address => {
                result = Err(HostsError::Conflict { name: name.to_owned(), address: other });
            }
            Some(_) => {}
        }
    }
    if !lines.is_empty() {
        let break_before = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        let added = [break_before, &lines.concat()].concat();
        let written = OpenOptions::new().append(true).open(path).and_then(|mut file| file.write_all(added.as_bytes()));
        written.map_err(|error| HostsError::Write { path: path.to_owned(), error })?;
    }
    result
}

/// Returns the first IPv4 address for a name, which is the address that a resolver uses.
pub(super) fn address_of(hosts: &str, name: &str) -> Option<Ipv4Addr> {
    hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse().ok()?;
        words.any(|word| word.eq_ignore_ascii_case(name)).then_some(address)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn appends_name_once_and_reports_conflicting_address() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hosts");
        let names = ["cache", "db"];
        let [cache, db] = names.map(links::address_of);
        let before = "127.0.0.1 localhost # db\r\n10.0.0.9 db-1";
        fs::write(&path, before).unwrap();
        for _ in 0..2 {
            add(&path, names.into_iter()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("{before}\n{cache}\tcache\n{db}\tdb\n"));
        }
        fs::write(&path, "10.0.0.7 redis CACHE\n").unwrap();
        assert_eq!(
            add(&path, names.into_iter()).unwrap_err().to_string(),
            "its /etc/hosts already maps cache to 10.0.0.7"
        );
        assert!(fs::read_to_string(&path).unwrap().ends_with("\tdb\n"), "the other link still gets its name");
        fs::write(&path, vec![b'#'; BYTES_MAX as usize]).unwrap();
        assert!(matches!(add(&path, names.into_iter()), Err(HostsError::TooLarge)));
        assert!(matches!(add(&directory.path().join("gone"), names.into_iter()), Err(HostsError::Read { .. })));
    }
}
