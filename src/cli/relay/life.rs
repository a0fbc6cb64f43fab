//! `postroad relay remove|renew-certificate`: removes a relay or renews its certificate.

use postroad_api::{endpoint, types::RelayRenewed};
use postroad_host::output::{
    errors::Failure,
    format::{now, relative_time},
    result::Output,
};

use crate::cli::{Context, contexts::forget_removed_node, removal::Removal, segment};

pub(super) fn remove(context: &Context, name: &str, yes: bool) -> Result<Output, Failure> {
    let request = endpoint::RELAY_REMOVE.request(segment(name)?);
    Removal::new("relay", name).confirm(
        context,
        yes,
        &format!("{name} will be permanently removed, and its certificates will be revoked"),
    )?;
    let mut output = context.send(request)?;
    // RP-49
    output.human = format!(
        "permanently removed {name} and revoked its certificates\n\
         The service and its data are still on the host. Stop the service there and run: postroad leave --forget"
    );
    Ok(output.warn(forget_removed_node(context, name)))
}

pub(super) fn renew_certificate(context: &Context, name: &str) -> Result<Output, Failure> {
    let (RelayRenewed { expires, .. }, mut output) = context.call(endpoint::RELAY_RENEW.request(segment(name)?))?;
    output.human = format!("{name} has a new certificate, which expires {}", relative_time(expires, now()));
    Ok(output)
}
