//! Reads an SSH public key from a file.

use std::{fmt::Display, path::Path};

use data_encoding::BASE64;
use postroad_host::{input, output::errors::Failure};

/// Larger than any public key.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Returns the key type and the base64 data, separated by a space.
pub(super) fn read(file: &Path) -> Result<String, Failure> {
    let invalid = |why: &dyn Display| {
        Failure::usage(format!("{} is not an SSH public key: {why}", file.display()))
            .hint("Create a key with ssh-keygen -t ed25519 -N '' -f ci, and pass ci.pub")
    };
    let text = input::read_text(file, FILE_BYTES_MAX).map_err(|error| invalid(&error))?;
    parse(&text).map_err(|why| invalid(&why))
}

/// Extracts the type and data of the file's only key, dropping its comment.
fn parse(text: &str) -> Result<String, &'static str> {
    if text.contains("PRIVATE KEY") {
        return Err("it is a private key");
    }
    let lines: Vec<&str> =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let [line] = lines[..] else { return Err("it must contain exactly one key line") };
    let mut words = line.split_whitespace();
    let (kind, encoded) = words.next().zip(words.next()).ok_or("it has only one word")?;
    // The key data starts with the length-prefixed name of its type (RFC 4253, 6.6).
    let named = [&(kind.len() as u32).to_be_bytes(), kind.as_bytes()].concat();
    let is_plain = kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-@.".contains(&byte));
    match BASE64.decode(encoded.as_bytes()) {
        Ok(bytes) if is_plain && bytes.starts_with(&named) && bytes.len() > named.len() => {
            Ok(format!("{kind} {encoded}"))
        }
        _ => Err("it does not start with a key type followed by a key of that type"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_key_type_and_key() {
        let key = format!("ssh-ed25519 {}", BASE64.encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x01k"));
        for text in [key.clone(), format!("# for CI\r\n  {key} a \"comment\"\r\n\r\n")] {
            assert_eq!(parse(&text), Ok(key.clone()));
        }
        let private = "-----BEGIN OPENSSH PRIVATE KEY-----";
        for text in
            ["", private, &format!("{key}\n{key}"), &format!("pty {key}"), &key.replace("ssh-ed25519", "ssh-rsa")]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
