//! Keeps a database that is started on the files of `restore --to` away from the live data.
//!
//! A database finds parts of its data by absolute path, and would overwrite the running database's files there. A host
//! path is restored to the same path below the target directory, so each such reference is redirected to that place:
//!
//! | reference | what happens to it |
//! |---|---|
//! | A symbolic link | It becomes a relative link, which dangles if its target is not part of the data. |
//! | A path in a database's own settings | The target directory is prepended. |
//! | A new tablespace in PostgreSQL's write-ahead log | The log has checksums, so the server is kept from starting. |

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, lchown, symlink},
    path::{Component, Path, PathBuf},
    time::Duration,
};

use postroad_actors::ports::data::DataRequest;
use postroad_cluster::workload::{container::mount::MountOrigin, data::DataRoot};
use postroad_copier::{Error, is_system_link};
use rustix::fs::{Mode, OFlags, open};

use super::{SystemData, fitness, layout, on_disk};

/// The files in which PostgreSQL, MySQL, MariaDB and Redis store the locations of their data. So do MariaDB's `.isl`
/// files.
const SETTINGS_FILES: [&str; 6] =
    ["postgresql.conf", "postgresql.auto.conf", "tablespace_map", "my.cnf", "redis.conf", "valkey.conf"];

/// A larger file is not a settings file.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// The largest `checkpoint_timeout`. Crash recovery does not replay the creation of a tablespace that is older.
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_hours(24);

/// PostgreSQL refuses to start with an unknown parameter, and its error shows the name and the line.
const START_BLOCK: &str = "
# Added by Postroad during a restore. Crash recovery may write to the live files of a new tablespace.
# Copy the restored files to a machine outside the cluster, and remove the next line there.
start_only_on_a_machine_without_the_live_data = on
";

struct Isolation {
    /// The target directory.
    top: PathBuf,
    /// The host paths that the workload writes to.
    live: Vec<PathBuf>,
    /// Whether paths in the data are host paths. A container's paths refer to its own mounts.
    is_process: bool,
}

impl Isolation {
    fn new(top: PathBuf, request: &DataRequest) -> Self {
        let mut live = Vec::new();
        for root in &request.roots {
            if let DataRoot::Path(path) = root {
                live.push(PathBuf::from(path));
            }
        }
        for mount in request.program.containers.iter().flat_map(|containers| &containers.mounts) {
            let is_written = mount.origin == MountOrigin::Bind && mount.is_lasting() && !mount.is_read_only;
            if is_written && !fitness::is_system(Path::new(&mount.source)) {
                live.push(PathBuf::from(&mount.source));
            }
        }
        Self { top, live, is_process: request.program.containers.is_none() }
    }

    /// Visits everything in these roots, which are relative to the target directory. Follows no links.
    fn run(&self, roots: Vec<PathBuf>) -> io::Result<()> {
        let mut left = roots;
        while let Some(relative) = left.pop() {
            let path = self.top.join(&relative);
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            let about = match fs::symlink_metadata(&path) {
                // The restore point does not have this root.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                about => about.map_err(named)?,
            };
            if about.is_dir() {
                for entry in fs::read_dir(&path).map_err(named)? {
                    left.push(relative.join(entry?.file_name()));
                }
            } else if about.is_symlink() {
                self.redirect_link(&relative, &about).map_err(named)?;
            } else if about.is_file() && about.len() <= SETTINGS_BYTES_MAX && is_settings_file(&path) {
                self.redirect_settings(&path).map_err(named)?;
            }
        }
        Ok(())
    }

    fn redirect_link(&self, relative: &Path, about: &fs::Metadata) -> io::Result<()> {
        let path = self.top.join(relative);
        let Some(target) = self.new_target(relative, &fs::read_link(&path)?) else { return Ok(()) };
        fs::remove_file(&path)?;
        symlink(target, &path)?;
        lchown(&path, Some(about.uid()), Some(about.gid()))?;
        match path.parent().filter(|directory| directory.ends_with("pg_tblspc")).and_then(Path::parent) {
            Some(database) => block_start_if_replayed(database, about),
            None => Ok(()),
        }
    }

    /// Returns a target inside the directory, or `None` if the link stays as it is.
    fn new_target(&self, link: &Path, target: &Path) -> Option<PathBuf> {
        let directory = link.parent()?;
        let mut resolved = if target.is_absolute() { PathBuf::new() } else { directory.to_owned() };
        let mut leaves_directory = target.is_absolute();
        for component in target.components() {
            match component {
                Component::Normal(name) => resolved.push(name),
                Component::ParentDir => leaves_directory |= !resolved.pop(),
                Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
            }
        }
        let on_host = Path::new("/").join(&resolved);
        let is_live = self.live.iter().any(|live| on_host.starts_with(live));
        let may_be_live = self.is_process && !is_system_link(&link.to_string_lossy(), &on_host.to_string_lossy());
        if !leaves_directory || !(is_live || may_be_live) {
            return None;
        }
        let mut relative = PathBuf::new();
        for ancestor in directory.ancestors() {
            if let Ok(below) = resolved.strip_prefix(ancestor) {
                relative.extend(below);
                break;
            }
            relative.push("..");
        }
        Some(if relative.as_os_str().is_empty() { PathBuf::from(".") } else { relative })
    }

    fn redirect_settings(&self, path: &Path) -> io::Result<()> {
        let mut content = Vec::new();
        open_file(path, OFlags::RDONLY)?.take(SETTINGS_BYTES_MAX).read_to_end(&mut content)?;
        let redirected = self.redirect_paths(&content);
        if redirected == content {
            return Ok(());
        }
        // The new content is longer, so nothing has to be truncated.
        open_file(path, OFlags::WRONLY)?.write_all_at(&redirected, 0)
    }

    /// Prepends the target directory to each path that is, or is below, a live path.
    fn redirect_paths(&self, content: &[u8]) -> Vec<u8> {
        let is_delimiter = |byte: &u8| byte.is_ascii_whitespace() || b"'\"=,;:".contains(byte);
        let mut redirected = Vec::new();
        for (at, byte) in content.iter().enumerate() {
            let starts_here = |live: &PathBuf| {
                let rest = content[at..].strip_prefix(live.as_os_str().as_encoded_bytes());
                rest.is_some_and(|rest| rest.first().is_none_or(|next| *next == b'/' || is_delimiter(next)))
            };
            if content[..at].last().is_none_or(is_delimiter) && self.live.iter().any(starts_here) {
                redirected.extend_from_slice(self.top.as_os_str().as_encoded_bytes());
            }
            redirected.push(*byte);
        }
        redirected
    }
}

fn is_settings_file(path: &Path) -> bool {
    SETTINGS_FILES.iter().any(|name| path.ends_with(name)) || path.extension().is_some_and(|found| found == "isl")
}

fn open_file(path: &Path, access: OFlags) -> io::Result<File> {
    Ok(open(path, access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Keeps PostgreSQL from starting if it may replay the creation of a tablespace, which points its `link` at the live
/// files again.
fn block_start_if_replayed(database: &Path, link: &fs::Metadata) -> io::Result<()> {
    // Each checkpoint rewrites the control file.
    let Ok(control) = fs::symlink_metadata(database.join("global/pg_control")) else { return Ok(()) };
    if control.modified()?.duration_since(link.modified()?).is_ok_and(|age| age > CHECKPOINT_INTERVAL_MAX) {
        return Ok(());
    }
    let mut settings = open_file(&database.join("postgresql.auto.conf"), OFlags::RDWR | OFlags::APPEND)?;
    let mut content = Vec::new();
    (&settings).take(SETTINGS_BYTES_MAX).read_to_end(&mut content)?;
    if content.ends_with(START_BLOCK.as_bytes()) {
        return Ok(());
    }
    settings.write_all(START_BLOCK.as_bytes())
}

impl SystemData {
    pub(super) async fn isolate_directory_now(&self, request: DataRequest, directory: String) -> Result<(), Error> {
        let user = self.user_for(&request.program).await?;
        let roots = layout::relative_paths(&request.roots)?;
        let isolation = Isolation::new(Path::new(&directory).components().collect(), &request);
        let isolate = move || match &user {
            Some(user) => user.act(|| isolation.run(roots)),
            None => isolation.run(roots),
        };
        on_disk(move || Ok(isolate())).await?.map_err(|error| {
            Error::Failed(format!(
                "the files in {directory} may still point to the live data, so do not start a database on them: {error}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn isolation(top: &Path, is_process: bool) -> Isolation {
        Isolation { top: top.to_owned(), live: ["/srv/pg", "/srv/wal"].map(PathBuf::from).into(), is_process }
    }

    #[test]
    fn no_link_leads_to_files_that_the_workload_may_write() {
        for (is_process, link, target, expected) in [
            (true, "srv/pg/pg_wal", "/srv/wal", Some("../wal")),
            (true, "srv/pg/pg_wal", "/srv/pg/../wal/", Some("../wal")),
            (true, "srv/pg/current", "/srv/pg/15/main", Some("15/main")),
            (true, "srv/pg/top", "/srv/pg", Some(".")),
            (true, "srv/pg/pg_wal", "/mnt/wal", Some("../../mnt/wal")),
            (true, "srv/pg/pg_wal", "../../../../srv/wal", Some("../wal")),
            (true, "srv/pg/pg_wal", "../wal", None),
            (true, "srv/pg/python", "/usr/bin/python3", None),
            (false, "volumes/db/pg_wal", "/srv/wal", Some("../../srv/wal")),
            (false, "volumes/db/pg_wal", "/srv/walrus", None),
        ] {
            let found = isolation(Path::new("/to"), is_process).new_target(Path::new(link), Path::new(target));
            assert_eq!(found.as_deref().and_then(Path::to_str), expected, "{link} -> {target}");
        }
    }

    #[test]
    fn only_whole_live_paths_in_settings_are_redirected() {
        for (content, expected) in [
            ("data_directory = '/srv/pg'", "data_directory = '/to/srv/pg'"),
            ("/srv/wal/shop/orders.ibd", "/to/srv/wal/shop/orders.ibd"),
            ("datadir=/srv/pg\ndir /srv/wal", "datadir=/to/srv/pg\ndir /to/srv/wal"),
            ("'/srv/pgbouncer' '/old/srv/pg'", "'/srv/pgbouncer' '/old/srv/pg'"),
        ] {
            assert_eq!(isolation(Path::new("/to"), true).redirect_paths(content.as_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn postgres_cannot_start_only_if_a_tablespace_is_new() {
        for (days_until_checkpoint, expected) in [(0, START_BLOCK), (2, "")] {
            let top = tempfile::tempdir().unwrap();
            let database = top.path().join("srv/pg");
            for directory in ["global", "pg_tblspc"] {
                fs::create_dir_all(database.join(directory)).unwrap();
            }
            for link in ["pg_tblspc/1", "pg_tblspc/2"] {
                symlink("/srv/wal", database.join(link)).unwrap();
            }
            let checkpoint = SystemTime::now() + Duration::from_hours(24 * days_until_checkpoint);
            File::create(database.join("global/pg_control")).unwrap().set_modified(checkpoint).unwrap();
            fs::write(database.join("postgresql.auto.conf"), "").unwrap();
            isolation(top.path(), true).run(vec!["srv/pg".into(), "srv/wal".into()]).unwrap();
            assert_eq!(fs::read_to_string(database.join("postgresql.auto.conf")).unwrap(), expected);
        }
    }
}
