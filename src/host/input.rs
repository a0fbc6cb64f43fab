//! Reads user-supplied files: configurations, secrets, tokens, certificates and keys. Every read has a size limit and
//! tolerates the encodings that common editors produce.
//!
//! An error is a clause about the file, such as "it has more than 1 MiB", and the caller adds the file's name and
//! purpose. Errors never quote the content, which may be secret.

mod bounded;
mod home;
pub mod pem;

use std::{io, path::Path};

pub use self::{bounded::read_bytes, home::expand_home};

/// The maximum size of a password, passphrase or token file. Typical files have a few hundred bytes.
pub const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Reads a text file and strips its byte order mark.
///
/// # Errors
/// See [`read_bytes`] and [`decode`].
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode(&read_bytes(path, bytes_max)?)
}

/// Reads a password or other secret, and strips trailing line endings.
///
/// # Errors
/// See [`read_text`].
pub fn read_secret(path: &Path) -> io::Result<String> {
    let mut text = read_text(path, SECRET_BYTES_MAX)?;
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    Ok(text)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] for any other encoding. For invalid UTF-8, the error names the first bad
/// line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let text = String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).ok();
        text.filter(|_| rest.is_empty())
            .ok_or_else(|| invalid("it contains invalid UTF-16; save it as UTF-8".to_owned()))
    };
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err(invalid("it is encoded as UTF-32; save it as UTF-8".to_owned()))
        }
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, bytes @ ..] | bytes => str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(format!("line {line} is not valid UTF-8 (it may be Windows-1252); save the file as UTF-8"))
        }),
    }
}

/// Trims what copy and paste leaves around a value: spaces, line endings and zero-width characters.
pub fn trim_pasted(text: &str) -> &str {
    text.trim_matches(|ch: char| ch.is_whitespace() || matches!(ch, '\u{200b}' | '\u{2060}' | '\u{feff}'))
}

/// Normalizes a SHA-256 fingerprint to lowercase hex digits. Accepts the formats that OpenSSL and browsers display.
pub fn fingerprint_digits(text: &str) -> String {
    let text = trim_pasted(text).to_ascii_lowercase();
    let digits = ["sha256 fingerprint=", "sha256:"].iter().find_map(|label| text.strip_prefix(label));
    digits.unwrap_or(&text).replace(|ch: char| ch == ':' || ch.is_whitespace(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_independent_of_encoding_and_line_ending() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff} hüsh \r\n".encode_utf16().flat_map(unit).collect::<Vec<_>>();
        let marked = "\u{feff} hüsh \r\n".as_bytes().to_vec();
        for bytes in [" hüsh ".as_bytes().to_vec(), marked, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(read_secret(&path).unwrap(), " hüsh ", "{bytes:?}");
        }
        for (bytes, expected) in [
            (&b"a\nh\xfcsh"[..], "line 2 is not valid UTF-8"),
            (b"\xff\xfeh\0\n", "it contains invalid UTF-16"),
            (b"\xff\xfe\0\0h\0\0\0", "it is encoded as UTF-32"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn normalizes_fingerprint_formats() {
        for text in ["ab01", "AB:01", "sha256 Fingerprint=AB:01\n", "SHA256:ab01", "\u{feff}AB 01 "] {
            assert_eq!(fingerprint_digits(text), "ab01", "{text:?}");
        }
    }
}
