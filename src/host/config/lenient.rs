//! Reads a configuration written for a newer release, just well enough to locate its node.

use super::{Config, Sources, config, environment, file, keys, read_file, resolve_values};

/// Loads the configuration, ignoring the keys and values that this release rejects. Returns `None` if the file is not
/// valid TOML, because the defaults could then point to a different node.
pub fn load(sources: &Sources) -> Option<Config> {
    let (path, text) = read_file(sources).ok()?;
    let text = text.unwrap_or_default();
    file::parse(&path, &text, |_| false).ok()?;
    let mut values = file::read(&keys::NODE, &path, &text).values;
    environment::read(sources, &mut values);
    sources.apply_flags(&mut values);
    Some(config(&resolve_values(sources, values).ok()?))
}
