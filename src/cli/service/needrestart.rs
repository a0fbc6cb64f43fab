//! Exempts Postroad's units from needrestart, which Ubuntu runs after every automatic upgrade. It would otherwise
//! restart the node and its keepers, and with them all replicas.

use std::{fs, path::Path};

use postroad_host::output::errors::Failure;

use super::{
    failed,
    installed::{PACKAGED, UNITS},
    remove_files, write,
};

pub(in crate::cli) const PATH: &str = "/etc/needrestart/conf.d/postroad.conf";

/// The Debian package contains the same file, so dpkg finds no conflict if it is installed later.
pub(in crate::cli) const EXEMPTION: &str = include_str!("needrestart.conf");

/// Writes the exemption unless the file exists, and returns a line that reports it. needrestart may be installed later,
/// so this does not depend on whether the host has it.
pub(super) fn add_exemption(units: &Path) -> Result<Option<String>, Failure> {
    let path = Path::new(PATH);
    if units != Path::new(UNITS) || path.exists() {
        return Ok(None);
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(|error| failed("create", directory, &error))?;
    }
    write(path, EXEMPTION).map(Some)
}

/// Removes the exemption once no unit needs it, and returns lines that report it.
pub(super) fn remove_exemption(units: &Path) -> Result<Vec<String>, Failure> {
    let path = Path::new(PATH);
    if units != Path::new(UNITS) || !path.exists() || Path::new(PACKAGED).exists() {
        return Ok(Vec::new());
    }
    for entry in fs::read_dir(units).map_err(|error| failed("list", units, &error))?.flatten() {
        let is_service = entry.path().extension().is_some_and(|extension| extension == "service");
        if is_service && entry.file_name().to_string_lossy().starts_with("postroad") {
            return Ok(Vec::new());
        }
    }
    let lines = remove_files(&[path.to_owned()])?;
    // This fails, as intended, if needrestart is installed.
    let _ = fs::remove_dir("/etc/needrestart");
    Ok(lines)
}
