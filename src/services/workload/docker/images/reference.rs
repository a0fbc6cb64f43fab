//! Parses image references in Docker's syntax: `[REGISTRY/]PATH[:TAG][@DIGEST]`.

use std::fmt;

use super::manifest::Digest;

/// The default registry.
pub(super) const DOCKER_HUB: &str = "docker.io";

/// The registry name in this node's tags. Names under `.invalid` never resolve, so nothing can be pulled from it.
pub(super) const OWN_REGISTRY: &str = "postroad.invalid";

/// The longest name that Docker accepts, without its tag and digest.
const NAME_BYTES_MAX: usize = 255;

const TAG_BYTES_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    /// The name as it was written, without the tag and digest.
    pub(super) name: String,
    pub(super) registry: String,
    /// The repository path within the registry.
    path: String,
    tag: String,
    /// Takes precedence over the tag.
    pub(super) digest: Option<Digest>,
}

impl Reference {
    /// Parses a reference. Returns `None` for a malformed name or an image ID.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (tagged, digest) = match text.split_once('@') {
            Some((tagged, digest)) => (tagged, Some(Digest::parse(digest)?)),
            None => (text, None),
        };
        let (name, tag) = tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((tagged, "latest"));
        let names_host = |first: &str| first == "localhost" || first.contains(['.', ':']);
        let (host, path) = name.split_once('/').filter(|(first, _)| names_host(first)).unwrap_or((DOCKER_HUB, name));
        let is_valid =
            name.len() <= NAME_BYTES_MAX && is_host(host) && path.split('/').all(is_component) && is_tag(tag);
        let registry = registry_of(host);
        let library = if registry == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
        (is_valid && !is_id(text)).then(|| Self {
            name: name.to_owned(),
            registry: registry.to_owned(),
            path: format!("{library}{path}"),
            tag: tag.to_owned(),
            digest,
        })
    }

    /// Returns the digest if there is one, and otherwise the tag.
    pub(super) fn version(&self) -> String {
        self.digest.map_or_else(|| self.tag.clone(), |digest| digest.to_string())
    }

    /// Returns the fully qualified name, such as `docker.io/library/nginx`.
    pub(super) fn repository(&self) -> String {
        format!("{}/{}", self.registry, self.path)
    }

    /// Returns the last component of the name.
    pub(super) fn base_name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or(&self.path)
    }
}

/// The output always includes a tag or a digest, because an engine treats a bare name such as `db` as an ID prefix.
impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.name, if self.digest.is_some() { '@' } else { ':' }, self.version())
    }
}

/// Returns whether the text is an image ID, either in full or in the short form that `docker images` shows.
pub(super) fn is_id(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    matches!(digits.len(), 12 | 64) && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns the canonical registry name for a hostname. Docker Hub has several hostnames.
pub(super) fn registry_of(host: &str) -> &str {
    if matches!(host, "index.docker.io" | "registry-1.docker.io") { DOCKER_HUB } else { host }
}

fn is_host(host: &str) -> bool {
    host.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && host.chars().all(|ch| ch.is_ascii_alphanumeric() || ".-:[]".contains(ch))
}

fn is_component(part: &str) -> bool {
    let is_plain = |ch: char| ch.is_ascii_lowercase() || ch.is_ascii_digit();
    let is_separator = |between: &str| matches!(between, "." | "_" | "__") || between.bytes().all(|sign| sign == b'-');
    part.starts_with(is_plain) && part.ends_with(is_plain) && part.split(is_plain).all(is_separator)
}

fn is_tag(tag: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.chars().all(|ch| ch.is_ascii_alphanumeric() || "_.-".contains(ch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_references_like_docker() {
        let digest = Digest::from_content(b"");
        let tag_and_digest = format!("nginx:1.27@{digest}");
        let by_digest = format!("nginx@{digest}");
        for (text, repository, shown) in [
            ("db", "docker.io/library/db", "db:latest"),
            ("acme/shop-web:v1.2_rc", "docker.io/acme/shop-web", "acme/shop-web:v1.2_rc"),
            ("index.docker.io/nginx:1", "docker.io/library/nginx", "index.docker.io/nginx:1"),
            ("localhost/web", "localhost/web", "localhost/web:latest"),
            ("registry:5000/a/b__c", "registry:5000/a/b__c", "registry:5000/a/b__c:latest"),
            ("[fd00::1]:5000/web:2", "[fd00::1]:5000/web", "[fd00::1]:5000/web:2"),
            (tag_and_digest.as_str(), "docker.io/library/nginx", by_digest.as_str()),
        ] {
            let reference = Reference::parse(text).expect(text);
            assert_eq!((reference.repository().as_str(), reference.to_string().as_str()), (repository, shown));
        }
    }

    #[test]
    fn rejects_malformed_names_and_image_ids() {
        let id = Digest::from_content(b"").to_string();
        let malformed =
            ["", "Web", "web:", "web:-1", "a//b", "../containers/x", "a/../b", "web?all=1", "a b", "web@sha256:12"];
        for text in malformed.into_iter().chain(["0123456789ab", &id, &id[7..]]) {
            assert_eq!(Reference::parse(text), None, "{text}");
        }
        assert!(is_id(&id) && is_id("0123456789ab") && !is_id("cafe"));
    }
}
