//! Loads certificates from this host's files: `http.certificate` and the `http.certificates` directory.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use postroad_cluster::certificate::view::Source;
use postroad_host::{config::http::Http, output::errors::Failure, system::certificate::CertificateFiles};

use super::table::LoadedCertificate;

/// The maximum number of directory entries. All entries are read twice a minute, and a wrong path must not make that
/// expensive.
const ENTRIES_MAX: usize = 4_000;

const LAYOUT: &str = "The http.certificates directory may contain only NAME.pem, NAME.crt or NAME.cer with NAME.key, \
    and subdirectories with fullchain.pem and privkey.pem. All files must be PEM, with the leaf certificate first";

/// The last usable version of each certificate file.
#[derive(Clone, Default)]
pub(super) struct Files {
    /// `http.certificate` and `http.key`.
    fallback: Option<(PathBuf, PathBuf)>,
    directory: Option<PathBuf>,
    /// Set if the configuration keys are inconsistent.
    misconfigured: Option<Failure>,
    /// The usable certificates, by path.
    loaded: BTreeMap<PathBuf, Arc<LoadedCertificate>>,
    /// The errors of the last scan, by certificate path.
    failures: BTreeMap<PathBuf, Failure>,
}

impl Files {
    /// Collects the paths from a configuration, without reading the files.
    pub(super) fn from_config(config: &Http) -> Self {
        let wrong = if config.certificate.is_some() != config.key.is_some() {
            Some(("only one of http.certificate and http.key is set", "Set both, or neither"))
        } else if config.listen_tls.is_none() && (config.certificate.is_some() || config.certificates.is_some()) {
            Some((
                "[http] configures certificates, but http.listen_tls is not set",
                "Set it, for example to 0.0.0.0:443",
            ))
        } else {
            None
        };
        match wrong {
            Some((message, hint)) => {
                let misconfigured = Some(Failure::refused("HTTP_CERTIFICATE", message).hint(hint));
                Self { misconfigured, ..Self::default() }
            }
            None => Self {
                fallback: config.certificate.clone().zip(config.key.clone()),
                directory: config.certificates.clone(),
                ..Self::default()
            },
        }
    }

    /// Rereads all files. If a file has become unusable, its previous certificate is kept, because the file may be
    /// partially written.
    pub(super) fn read(mut self) -> Self {
        let mut loaded = BTreeMap::new();
        let mut failures = BTreeMap::new();
        let mut pairs = BTreeMap::new();
        if let Some(directory) = &self.directory {
            match list(directory) {
                Ok(listed) => pairs = listed,
                Err(error) => {
                    failures.insert(directory.clone(), unusable(directory, &error).hint(LAYOUT));
                    loaded.clone_from(&self.loaded);
                }
            }
        }
        pairs.extend(self.fallback.clone());
        for (certificate, key) in pairs {
            let before = self.loaded.get(&certificate);
            let found = match load(&certificate, key, self.fallback_path() == Some(&certificate)) {
                Ok(found) => {
                    if before.is_some_and(|before| before.key.cert != found.key.cert) {
                        tracing::info!(certificate = %certificate.display(), "loaded the new certificate");
                    }
                    Some(Arc::new(found))
                }
                Err(failure) => {
                    failures.insert(certificate.clone(), failure);
                    before.cloned()
                }
            };
            loaded.extend(found.map(|found| (certificate, found)));
        }
        for (path, failure) in &failures {
            if self.failures.get(path).is_none_or(|known| known.message != failure.message) {
                tracing::warn!(code = %failure.code, "{failure}");
            }
        }
        self.loaded = loaded;
        self.failures = failures;
        self
    }

    fn fallback_path(&self) -> Option<&PathBuf> {
        self.fallback.as_ref().map(|(certificate, _)| certificate)
    }

    /// Returns the certificate from `http.certificate`.
    pub(super) fn fallback(&self) -> Option<&Arc<LoadedCertificate>> {
        self.loaded.get(self.fallback_path()?)
    }

    pub(super) fn loaded(&self) -> impl Iterator<Item = &Arc<LoadedCertificate>> {
        self.loaded.values()
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.misconfigured.iter().chain(self.failures.values())
    }

    /// Returns the error that keeps the TLS port closed: an invalid configuration, or an `http.certificate` that was
    /// never usable.
    pub(super) fn blocking_error(&self) -> Option<&Failure> {
        let never_usable = self.fallback_path().filter(|path| !self.loaded.contains_key(*path));
        self.misconfigured.as_ref().or_else(|| self.failures.get(never_usable?))
    }
}

fn unusable(path: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::refused("HTTP_CERTIFICATE", format!("could not use {}: {reason}", path.display()))
}

fn load(certificate: &Path, key: PathBuf, is_fallback: bool) -> Result<LoadedCertificate, Failure> {
    let files = CertificateFiles {
        section: "http",
        unusable: "HTTP_CERTIFICATE",
        exposed: "HTTP_KEY_EXPOSED",
        certificate: certificate.to_owned(),
        key,
    };
    let loaded = files
        .load()
        .and_then(|key| LoadedCertificate::new(key, Source::File).map_err(|reason| unusable(certificate, &reason)));
    match loaded {
        Ok(loaded) if !is_fallback && loaded.names.is_empty() => {
            Err(unusable(certificate, &"it has no subject alternative name, so no client would accept it").hint(LAYOUT))
        }
        Err(failure) if !is_fallback && failure.code == files.unusable => Err(failure.hint(LAYOUT)),
        loaded => loaded,
    }
}

/// Maps each certificate file in a directory to its key file.
fn list(directory: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let entries = fs::read_dir(directory)?.take(ENTRIES_MAX + 1).collect::<io::Result<Vec<_>>>()?;
    if entries.len() > ENTRIES_MAX {
        return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
    }
    // Editors and copying tools give their temporary files a leading dot.
    let shown = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let pair = |path: PathBuf| {
        if path.is_dir() {
            let chain = path.join("fullchain.pem");
            // An inaccessible directory is reported instead of skipped.
            return (!matches!(chain.try_exists(), Ok(false))).then(|| (chain, path.join("privkey.pem")));
        }
        let key = Some(path.with_extension("key")).filter(|key| !matches!(key.try_exists(), Ok(false)));
        let is_certificate = matches!(path.extension()?.to_str()?, "pem" | "crt" | "cer");
        is_certificate.then(|| (path.clone(), key.unwrap_or(path)))
    };
    Ok(shown.filter_map(|entry| pair(entry.path())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_common_file_layouts_and_ignores_other_files() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in ["certbot", "empty"] {
            fs::create_dir(at(name)).unwrap();
        }
        for name in [
            "a.test.pem",
            "a.test.key",
            "b.crt",
            "both.pem",
            "z.cer",
            "z.key",
            "certbot/fullchain.pem",
            "README",
            ".c.pem",
            "d.pem~",
        ] {
            fs::write(at(name), "").unwrap();
        }
        let expected = [
            ("a.test.pem", "a.test.key"),
            ("b.crt", "b.crt"),
            ("z.cer", "z.key"),
            ("both.pem", "both.pem"),
            ("certbot/fullchain.pem", "certbot/privkey.pem"),
        ];
        assert_eq!(list(folder.path()).unwrap(), BTreeMap::from(expected.map(|(chain, key)| (at(chain), at(key)))));
    }
}
