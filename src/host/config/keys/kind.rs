//! The types of configuration values, and their validation.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use data_encoding::BASE64;
use postroad_cluster::{
    address::targets::AllowedTargets,
    balancer::proxy_header::TrustedSources,
    id::Name,
    limits::{ALLOWED_TARGETS_MAX, PROXY_SOURCES_MAX, TRUSTED_KEYS_MAX},
};

use super::{
    host::{invalid_reason, is_host, is_host_port, is_url_host, wildcard_as_loopback},
    mailbox::split_mailbox,
};
use crate::input::{expand_home, trim_pasted};

/// The maximum length of a DNS zone name. It leaves space to prepend the names of routes and servers.
const ZONE_BYTES_MAX: usize = 180;

/// The longest socket path that Linux can connect to.
const SOCKET_BYTES_MAX: usize = 107;

/// A validated configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    Text(String),
    /// An integer.
    Number(u64),
    /// True or false.
    Flag(bool),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Number(number) => write!(f, "{number}"),
            Self::Flag(flag) => write!(f, "{flag}"),
        }
    }
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file system path.
    Path,
    /// The absolute path of a socket, optionally prefixed with `unix://`.
    UnixSocket,
    /// A name: 1 to 63 of `a-z`, `0-9` and `-`.
    Name,
    /// An address and a port to bind.
    SocketAddress,
    /// A host, by name or address, and a port that others dial.
    HostPort,
    /// A host and port that only this host connects to, so `0.0.0.0` and `[::]` can mean the local host.
    OwnPeer,
    DnsName,
    /// An integer within bounds.
    Number {
        min: u64,
        max: u64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// True or false.
    Flag,
    /// A non-empty string.
    Text,
    /// A string that is never displayed.
    Secret,
    /// A web or mail server URL with one of these schemes. It is never displayed, because such URLs often contain a key
    /// or password.
    Url(&'static [&'static str]),
    /// Comma-separated email addresses.
    MailAddresses,
    /// One email address with an optional display name.
    Mailbox,
    /// An address without a port.
    IpAddress,
    /// A loopback address and port.
    Loopback,
    /// Comma-separated addresses and networks.
    Sources,
    /// `any`, `none`, or comma-separated addresses and networks with optional ports.
    Targets,
    /// Comma-separated public keys in minisign format.
    PublicKeys,
}

/// Why a value could not be normalized.
#[derive(Debug, thiserror::Error)]
enum NormalizeError {
    #[error(transparent)]
    ExpandHome(#[from] io::Error),
    #[error("the path of the home directory is not valid UTF-8")]
    HomeNotUtf8,
}

impl Kind {
    /// Whether its values are never shown.
    pub const fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::Url(_))
    }

    /// Normalizes a value that can be written in several ways.
    fn normalize(self, text: &str) -> Result<String, NormalizeError> {
        let trimmed = trim_pasted(text);
        Ok(match self {
            Self::Path => {
                let path = expand_home(Path::new(text))?;
                path.into_os_string().into_string().map_err(|_| NormalizeError::HomeNotUtf8)?
            }
            Self::UnixSocket => trimmed.strip_prefix("unix://").unwrap_or(trimmed).to_owned(),
            Self::Text | Self::Secret => text.to_owned(),
            Self::Flag => switch(trimmed).map_or_else(|| trimmed.to_owned(), |is_on| is_on.to_string()),
            Self::Choice(words) => {
                let meant = match switch(trimmed).filter(|_| words.contains(&"on") && words.contains(&"off")) {
                    Some(true) => "on",
                    Some(false) => "off",
                    None => trimmed,
                };
                words.iter().copied().find(|word| word.eq_ignore_ascii_case(meant)).unwrap_or(meant).to_owned()
            }
            // DNS tools end a name with a dot.
            Self::HostPort => match trimmed.rsplit_once(".:") {
                Some((host, port)) => format!("{host}:{port}"),
                None => trimmed.to_owned(),
            },
            Self::OwnPeer => Self::HostPort.normalize(&wildcard_as_loopback(trimmed))?,
            Self::DnsName => trimmed.strip_suffix('.').unwrap_or(trimmed).to_owned(),
            Self::Url(_) => match trimmed.split_once("://") {
                Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
                None => trimmed.to_owned(),
            },
            Self::MailAddresses | Self::Mailbox | Self::Sources | Self::PublicKeys | Self::Targets => {
                trimmed.trim_end_matches(',').to_owned()
            }
            _ => trimmed.to_owned(),
        })
    }

    /// Validates a string as this kind. The error is a phrase that continues "KEY is VALUE, ".
    pub fn check_text(self, text: &str) -> Result<Value, String> {
        let normalized = self.normalize(text).map_err(|error| format!("but {error}"))?;
        let text = normalized.as_str();
        let valid = match self {
            Self::Number { .. } => {
                return text.parse().map_err(|_| self.expected()).and_then(|number| self.check_number(number));
            }
            Self::Name => text.parse::<Name>().is_ok(),
            Self::SocketAddress => match text.parse::<u16>() {
                Ok(port) => return Err(with_address(port)),
                Err(_) => text.parse::<SocketAddr>().is_ok(),
            },
            Self::HostPort | Self::OwnPeer => match invalid_reason(text) {
                Some(why) => return Err(format!("{}; {why}", self.expected())),
                None => is_host_port(text),
            },
            Self::DnsName => text.len() <= ZONE_BYTES_MAX && is_host(text) && text.parse::<IpAddr>().is_err(),
            Self::Choice(words) => words.contains(&text),
            Self::Flag => {
                return text.parse().map(Value::Flag).map_err(|_| self.expected());
            }
            Self::Path | Self::Text | Self::Secret => !text.is_empty() && !text.contains('\0'),
            Self::UnixSocket => text.starts_with('/') && text.len() <= SOCKET_BYTES_MAX && !text.contains('\0'),
            Self::Url(schemes) => is_url(text, schemes),
            Self::MailAddresses => text.split(',').map(str::trim).all(is_mail_address),
            Self::Mailbox => split_mailbox(text).is_some(),
            Self::PublicKeys => {
                let keys = || split_public_keys(text);
                keys().count() <= TRUSTED_KEYS_MAX && keys().all(is_public_key)
            }
            Self::IpAddress => text.parse::<IpAddr>().is_ok(),
            Self::Loopback => text.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()),
            Self::Targets => match text.parse::<AllowedTargets>() {
                Ok(_) => true,
                Err(invalid) => return Err(format!("{}; {invalid} is invalid", self.expected())),
            },
            Self::Sources => text.is_empty() || TrustedSources::parse(text.split(',').map(str::trim)).is_ok(),
        };
        if valid { Ok(Value::Text(text.to_owned())) } else { Err(self.expected()) }
    }

    /// Validates an integer.
    pub fn check_number(self, number: i128) -> Result<Value, String> {
        match self {
            Self::Number { min, .. } if number < i128::from(min) => Err(format!("must be at least {min}")),
            Self::Number { max, .. } if number > i128::from(max) => Err(format!("must be at most {max}")),
            Self::Number { .. } => Ok(Value::Number(number as u64)),
            Self::SocketAddress => Err(u16::try_from(number).map_or_else(|_| self.expected(), with_address)),
            _ => Err(self.expected()),
        }
    }

    /// Describes the valid values, as a phrase that starts with "must be".
    pub fn expected(self) -> String {
        match self {
            Self::Path => "must be a path".to_owned(),
            Self::UnixSocket => format!(
                "must be the absolute path of a socket on this host, of at most {SOCKET_BYTES_MAX} bytes, such as \
                 /run/docker.sock"
            ),
            Self::Name => {
                "must be a name: 1 to 63 characters from a-z, 0-9 and -, not beginning or ending with -".to_owned()
            }
            Self::SocketAddress => with_address(9443),
            Self::HostPort | Self::OwnPeer => "must be HOST:PORT, such as relay-1.example.com:9443".to_owned(),
            Self::DnsName => {
                format!("must be a DNS name of at most {ZONE_BYTES_MAX} characters, such as fleet.example.com")
            }
            Self::Number { min, max } => format!("must be a whole number from {min} to {max}"),
            Self::Choice(words) => format!("must be {}", or(words)),
            Self::Flag => "must be true or false".to_owned(),
            Self::Secret => "must be a non-empty string in quotes".to_owned(),
            Self::Text => "must be a non-empty string".to_owned(),
            Self::Url(schemes) => {
                let schemes: Vec<String> = schemes.iter().map(|scheme| format!("{scheme}://")).collect();
                let schemes = or(&schemes.iter().map(String::as_str).collect::<Vec<_>>());
                format!(
                    "must begin with {schemes} and a valid host; in a password, write / as %2F, ? as %3F, # as %23 \
                     and a space as %20"
                )
            }
            Self::MailAddresses => {
                "must be email addresses separated by commas, such as ops@example.com, kim@example.com".to_owned()
            }
            Self::Mailbox => {
                "must be one email address, such as postroad@example.com or Postroad <postroad@example.com>".to_owned()
            }
            Self::PublicKeys => format!(
                "must be at most {TRUSTED_KEYS_MAX} public keys separated by commas, each the second line of a .pub \
                 file: 56 characters that begin with RW"
            ),
            Self::IpAddress => "must be an address without a port, such as 10.0.0.7 or fd00::7".to_owned(),
            Self::Loopback => "must be a loopback address, such as 127.0.0.1:9444 or [::1]:9444".to_owned(),
            Self::Targets => format!(
                "must be any, none, or at most {ALLOWED_TARGETS_MAX} addresses or networks with optional ports, separated \
                 by commas, such as 127.0.0.1:5432, 10.1.0.0/24, [fd00::/64]:8000-8099"
            ),
            Self::Sources => {
                format!(
                    "must be at most {PROXY_SOURCES_MAX} addresses or networks separated by commas, such as \
                     10.0.0.7, fd00::/64"
                )
            }
        }
    }
}

/// Describes a valid bind address, using `port` in the examples.
fn with_address(port: u16) -> String {
    format!("must be ADDRESS:PORT, such as 0.0.0.0:{port} or [::]:{port}")
}

/// `a, b or c`.
fn or(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Parses the common spellings of on and off.
fn switch(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

pub(crate) fn split_public_keys(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(trim_pasted).filter(|key| !key.is_empty())
}

/// A minisign key consists of the algorithm, an 8-byte key ID and the 32-byte key.
fn is_public_key(text: &str) -> bool {
    BASE64.decode(text.as_bytes()).is_ok_and(|bytes| bytes.len() == 42 && bytes.starts_with(b"Ed"))
}

pub(super) fn is_url(text: &str, schemes: &[&str]) -> bool {
    let Some((scheme, rest)) = text.split_once("://") else { return false };
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default().rsplit('@').next().unwrap_or_default();
    schemes.contains(&scheme) && is_url_host(host) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(super) fn is_mail_address(text: &str) -> bool {
    let is_part = |part: &str| !part.is_empty() && !part.contains(|ch: char| ch.is_whitespace() || ch == '@');
    text.split_once('@').is_some_and(|(who, host)| is_part(who) && is_part(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Google displays its app passwords in groups that are separated by spaces.
    #[test]
    fn url_error_explains_how_to_write_a_space() {
        let kind = Kind::Url(&["smtps"]);
        assert!(kind.check_text("smtps://kim:abcd efgh@example.org").unwrap_err().contains("a space as %20"));
        assert!(kind.check_text("smtps://kim:abcd%20efgh@example.org").is_ok());
    }
}
