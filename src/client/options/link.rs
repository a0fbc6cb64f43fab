//! The values of a link's options.

use postroad_cluster::id::Name;

/// A node and an address, as `web-1=127.0.0.1:5432`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    pub node: String,
    pub address: String,
}

/// Reads an [`End`].
pub fn end(text: &str) -> Result<End, String> {
    let (node, address) = text.split_once('=').ok_or("write it as NODE=ADDRESS:PORT, such as web-1=127.0.0.1:5432")?;
    node.parse::<Name>().map_err(|error| error.to_string())?;
    let port = address.rsplit_once(':').and_then(|(host, port)| (!host.is_empty()).then_some(port));
    match port.map(str::parse::<u16>) {
        Some(Ok(1..)) => Ok(End { node: node.to_owned(), address: address.to_owned() }),
        _ => Err(format!("{address:?} is not an address with a port, such as 127.0.0.1:5432")),
    }
}
