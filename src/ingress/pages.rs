//! Loads custom error pages from the `http.error_pages` directory. They are shown when no replica can serve a request.

use std::{collections::BTreeMap, fmt::Display, fs, path::Path};

use bytes::Bytes;
use postroad_cluster::id::Name;
use postroad_host::{input::read_bytes, output::errors::Failure};

/// The total size limit of all pages. Pages are kept in memory, so that an outage causes no disk reads.
const BYTES_MAX: u64 = 16 << 20;

/// The pages by the name of their workload or link.
#[derive(Debug, Default)]
pub(super) struct ErrorPages(BTreeMap<String, Bytes>);

impl ErrorPages {
    pub(super) fn read(directory: Option<&Path>) -> Result<Self, Failure> {
        let mut pages = Self::default();
        let mut capacity = BYTES_MAX;
        let Some(directory) = directory else { return Ok(pages) };
        for entry in fs::read_dir(directory).map_err(|error| unusable(directory, error))? {
            let entry = entry.map_err(|error| unusable(directory, error))?;
            let file = entry.file_name();
            let path = entry.path();
            let Some(name) = file.to_str().and_then(|file| file.strip_suffix(".html")) else { continue };
            name.parse::<Name>().map_err(|error| unusable(&path, error))?;
            let page = read_bytes(&path, capacity).map_err(|error| unusable(&path, error))?;
            capacity -= page.len() as u64;
            pages.0.insert(name.to_owned(), page.into());
        }
        if pages.0.is_empty() { Err(unusable(directory, "it contains no error pages")) } else { Ok(pages) }
    }

    pub(super) fn get(&self, name: &Name) -> Option<&Bytes> {
        self.0.get(name.as_str()).or_else(|| self.0.get("default"))
    }
}

fn unusable(path: &Path, reason: impl Display) -> Failure {
    Failure::failed(
        "CONFIG_INVALID",
        format!(
            "could not use {} for http.error_pages: {reason}",
            path.display()
        ),
    )
    .hint(format!(
        "Use a directory that contains default.html, or NAME.html for a workload or link. The total size is limited to \
         {} MiB",
        BYTES_MAX >> 20
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn falls_back_to_default_error_page_and_rejects_invalid_directory() {
        let directory = tempfile::tempdir().unwrap();
        let with = |file: &str| {
            fs::write(directory.path().join(file), file).unwrap();
            ErrorPages::read(Some(directory.path()))
        };
        let [shop, wiki] = ["shop", "wiki"].map(|name| name.parse().unwrap());
        assert!(with("notes.txt").unwrap_err().message.ends_with("it contains no error pages"));
        assert_eq!(with("shop.html").unwrap().get(&wiki), None);
        let pages = with("default.html").unwrap();
        assert_eq!([&shop, &wiki].map(|name| pages.get(name).unwrap()), ["shop.html", "default.html"]);
        assert!(with("example.org.html").unwrap_err().message.contains("not a valid name"));
    }
}
