//! Lists a container's listening Unix sockets from `/proc`, and looks up the files at their paths.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::Path,
};

use postroad_actors::ports::services::UnixListener;
use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, openat2};

/// The value of the flags column for a listening socket.
const LISTENING: &str = "00010000";

/// How many listeners are examined. A server has a few, but a container can create any number.
const LISTENERS_MAX: usize = 64;

/// Lists the listeners in a process's network namespace. Their paths are resolved as that process would resolve them.
pub(super) fn listeners_of(pid: u32) -> io::Result<Vec<UnixListener>> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let directory = fs::read_link(format!("/proc/{pid}/cwd"))?;
    let table = BufReader::new(File::open(format!("/proc/{pid}/net/unix"))?);
    let lines = table.split(b'\n').map_while(Result::ok);
    let bound = lines.filter_map(|line| parse(&String::from_utf8_lossy(&line))).take(LISTENERS_MAX);
    Ok(bound.map(|(id, path)| UnixListener { id, file: inode(&root, &directory.join(&path)), path }).collect())
}

/// Parses a line of `/proc/net/unix` into the socket's inode and path, if it describes a listener with a path.
fn parse(line: &str) -> Option<(u64, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, _, _, LISTENING, _, _, id, path @ ..] = &fields[..] else { return None };
    let is_abstract = path.first()?.starts_with('@');
    if is_abstract { None } else { Some((id.parse().ok()?, path.join(" "))) }
}

/// Returns the inode of a path in the container's `root`. An absolute symlink, such as `/var/run`, is resolved within
/// `root`.
fn inode(root: &File, path: &Path) -> Option<u64> {
    let file = openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
    Some(fstat(file).ok()?.st_ino)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net;

    use super::*;

    #[test]
    fn listener_reports_the_file_currently_at_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app 1.sock");
        let files = || {
            let mut listeners = listeners_of(std::process::id()).unwrap();
            listeners.retain(|listener| Path::new(&listener.path) == path);
            listeners.into_iter().map(|listener| listener.file).collect::<Vec<_>>()
        };
        let _first = net::UnixListener::bind(&path).unwrap();
        let [Some(original)] = files()[..] else { panic!("{:?}", files()) };
        fs::remove_file(&path).unwrap();
        assert_eq!(files(), [None]);
        let _second = net::UnixListener::bind(&path).unwrap();
        assert!(matches!(files()[..], [Some(one), Some(other)] if one == other && one != original));
    }
}
