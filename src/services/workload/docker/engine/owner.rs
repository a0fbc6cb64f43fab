//! Stores the owner ID that identifies this node's containers, networks and volumes.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use data_encoding::HEXLOWER;
use postroad_core::time::Entropy as _;
use postroad_host::system::entropy::SystemEntropy;

use super::OWNER_FILE;

/// Loads or generates the owner ID, which the node sets as a label on every engine object that it creates. The ID is
/// random, so that a node that rejoins does not mistake containers from its previous membership for its own.
pub(super) fn load_or_generate(directory: &Path) -> io::Result<String> {
    let path = directory.join(OWNER_FILE);
    match fs::read_to_string(&path) {
        Ok(known) if HEXLOWER.decode(known.as_bytes()).is_ok_and(|bytes| !bytes.is_empty()) => return Ok(known),
        Ok(_) => return Err(io::Error::other(format!("{} is corrupt", path.display()))),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    let mut bytes = [0; 8];
    SystemEntropy.fill(&mut bytes);
    let owner = HEXLOWER.encode(&bytes);
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(owner.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(directory)?.sync_all()?;
    Ok(owner)
}
