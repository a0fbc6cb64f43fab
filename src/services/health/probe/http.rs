//! The HTTP probe. It sends one HTTP/1.1 request and checks the status and text of the response.

use std::io::{self, Read};

use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http_body_util::Full;
use hyper::{Request, header};
use postroad_cluster::health::{server::ProbeSpec, view::ProbeError};
use postroad_host::system::http::USER_AGENT;
use postroad_http::{Answer, Stream};

/// The limit for both reading and decompressing a response while searching for the expected text. It exceeds the
/// largest typical pages, and each prober fetches the page twice a minute.
const SEARCHED_BYTES_MAX: usize = 4 << 20;

/// The known compressions. Clients ignore any other `Content-Encoding`, such as a misplaced `utf-8`.
const COMPRESSIONS: [&str; 5] = ["gzip", "deflate", "br", "zstd", "compress"];

/// Why an HTTP probe failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpProbeError {
    #[error("invalid request path {path:?}: {error}")]
    InvalidPath { path: String, error: hyper::http::Error },
    #[error("no HTTP response: {0}")]
    NoResponse(hyper::Error),
    #[error("{prefix}{0}", prefix = ProbeError::STATUS)]
    ErrorStatus(u16),
    #[error("{prefix}{status} instead of {expected}", prefix = ProbeError::STATUS)]
    UnexpectedStatus { status: u16, expected: u16 },
    #[error("{prefix}{status}, but {error}", prefix = ProbeError::STATUS)]
    Body { status: u16, error: SearchError },
}

/// Why the expected text was not found in a response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SearchError {
    #[error("the response was truncated: {0}")]
    Truncated(hyper::Error),
    #[error("the response uses {0}, and only gzip and deflate can be searched")]
    UnsupportedEncoding(String),
    #[error("the response is not valid {encoding}: {error}")]
    Decode { encoding: String, error: io::Error },
    #[error(
        "only the first {limit} MiB of the response are searched, and they do not contain {text:?}",
        limit = SEARCHED_BYTES_MAX >> 20
    )]
    NotFoundWithinLimit { text: String },
    #[error("the response does not contain {text:?}")]
    NotFound { text: String },
}

/// Builds the `Host` header value, omitting the default port as clients do.
pub(super) fn authority(name: &str, port: u16, usual: u16) -> String {
    let name = if name.contains(':') { format!("[{name}]") } else { name.to_owned() };
    if port == usual { name } else { format!("{name}:{port}") }
}

/// Requests a page and checks its status and text.
pub(super) async fn get(stream: impl Stream, host: &str, expected: &ProbeSpec) -> Result<(), HttpProbeError> {
    let path = expected.path.as_deref().unwrap_or("/");
    let request = Request::get(path)
        .header(header::HOST, host)
        .header(header::USER_AGENT, USER_AGENT)
        .header(header::ACCEPT, "*/*")
        .header(header::ACCEPT_ENCODING, "identity")
        .header(header::CONNECTION, "close")
        .body(Full::default())
        .map_err(|error| HttpProbeError::InvalidPath { path: path.to_owned(), error })?;
    let response = postroad_http::send(stream, request).await.map_err(HttpProbeError::NoResponse)?;
    let status = response.status().as_u16();
    match expected.status {
        Some(expected) if status != expected => return Err(HttpProbeError::UnexpectedStatus { status, expected }),
        None if status >= 400 => return Err(HttpProbeError::ErrorStatus(status)),
        _ => {}
    }
    let Some(text) = &expected.text else { return Ok(()) };
    search(response, text).await.map_err(|error| HttpProbeError::Body { status, error })
}

/// Reads a response until the text is found. Some servers compress without being asked, and such a response is read
/// completely first.
async fn search(mut response: Answer, text: &str) -> Result<(), SearchError> {
    let has_text = |bytes: &[u8]| bytes.windows(text.len().max(1)).any(|part| part == text.as_bytes());
    let encoding = response.headers().get(header::CONTENT_ENCODING);
    let encoding = encoding.map(|value| String::from_utf8_lossy(value.as_bytes()).trim().to_ascii_lowercase());
    let encoding = encoding.filter(|encoding| COMPRESSIONS.iter().any(|known| encoding.contains(known)));
    let mut body = Vec::new();
    while body.len() < SEARCHED_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(SearchError::Truncated)?
    {
        // Rescan only the tail of the earlier data, where the text may start.
        let searched = body.len().saturating_sub(text.len());
        body.extend_from_slice(&chunk[..chunk.len().min(SEARCHED_BYTES_MAX - body.len())]);
        if encoding.is_none() && has_text(&body[searched..]) {
            return Ok(());
        }
    }
    let mut is_truncated = body.len() == SEARCHED_BYTES_MAX;
    if let Some(encoding) = encoding {
        let mut page = Vec::new();
        let inflated = decoder(&encoding, &body)?.take(SEARCHED_BYTES_MAX as u64).read_to_end(&mut page);
        if has_text(&page) {
            return Ok(());
        }
        is_truncated |= page.len() == SEARCHED_BYTES_MAX;
        if let (Err(error), false) = (inflated, is_truncated) {
            return Err(SearchError::Decode { encoding, error });
        }
    }
    let text = text.to_owned();
    Err(if is_truncated { SearchError::NotFoundWithinLimit { text } } else { SearchError::NotFound { text } })
}

fn decoder<'a>(encoding: &str, body: &'a [u8]) -> Result<Box<dyn Read + 'a>, SearchError> {
    // Detect the zlib header (RFC 1950). Some servers omit it, and browsers accept that.
    let has_header = matches!(body, [first, second, ..] if first % 16 == 8 && u16::from_be_bytes([*first, *second]).is_multiple_of(31));
    Ok(match encoding {
        "gzip" | "x-gzip" => Box::new(MultiGzDecoder::new(body)),
        "deflate" if has_header => Box::new(ZlibDecoder::new(body)),
        "deflate" => Box::new(DeflateDecoder::new(body)),
        _ => return Err(SearchError::UnsupportedEncoding(encoding.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use flate2::{
        Compression,
        read::{DeflateEncoder, GzEncoder, ZlibEncoder},
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn all(mut reader: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[tokio::test]
    async fn finds_text_in_compressed_page_or_reports_the_size_limit() {
        let page = |before: usize| format!("{}all is well", " ".repeat(before)).into_bytes();
        let long = page(100_000);
        let endless = page(SEARCHED_BYTES_MAX);
        let level = Compression::fast();
        let limit = Err("status 200, but only the first 4 MiB of the response are searched, and they do not contain");
        for (encoding, body, expected) in [
            ("identity", long.clone(), Ok(())),
            ("GZIP", all(GzEncoder::new(&long[..], level)), Ok(())),
            ("deflate", all(ZlibEncoder::new(&long[..], level)), Ok(())),
            ("deflate", all(DeflateEncoder::new(&long[..], level)), Ok(())),
            ("gzip", all(GzEncoder::new(&long[..9], level)), Err("the response does not contain")),
            ("gzip", all(GzEncoder::new(&endless[..], level)), limit),
            ("identity", endless.clone(), limit),
            ("gzip", page(9), Err("not valid gzip")),
            ("br", page(9), Err("the response uses br")),
        ] {
            let (client, mut server) = duplex(1 << 16);
            tokio::spawn(async move {
                assert!(server.read(&mut [0; 1_024]).await.unwrap() > 0);
                let head = format!("HTTP/1.1 200 OK\r\nContent-Encoding: {encoding}\r\n\r\n");
                // The client disconnects once it has read enough.
                let _ = server.write_all(&[head.as_bytes(), &body].concat()).await;
            });
            let found =
                get(client, "web", &ProbeSpec { text: Some("all is well".into()), ..ProbeSpec::default() }).await;
            match (&found, expected) {
                (Ok(()), Ok(())) => {}
                (Err(reason), Err(words)) if reason.to_string().contains(words) => {}
                _ => panic!("{encoding}: {found:?} is not {expected:?}"),
            }
        }
    }

    #[test]
    fn host_header_omits_default_port_and_brackets_ipv6() {
        let cases = [
            ("a.example", 443, "a.example"),
            ("a.example", 8443, "a.example:8443"),
            ("2001:db8::7", 443, "[2001:db8::7]"),
            ("2001:db8::7", 80, "[2001:db8::7]:80"),
        ];
        for (name, port, expected) in cases {
            assert_eq!(authority(name, port, 443), expected);
        }
    }
}
