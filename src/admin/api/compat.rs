//! Compatibility with other releases: serves older scripts and commands, and reads pages from nodes that run a
//! different release. The table of old names is in [`postroad_api::compat`].

use postroad_actors::control::remote::RemoteResponse;
pub(crate) use postroad_api::compat::{
    BAD_BODY, NO_PAGE, NO_ROUTE, add_empty_fields, add_old_names, new_address, new_body, new_page, old_routes,
    parameter,
};
use postroad_api::compat::{add_new_names, old_address};
pub use postroad_api::compat::{add_old_names_of_command, old_metrics, tolerant};
use postroad_cluster::refusal::Refusal;
use postroad_host::{
    api::exchange,
    output::{errors::Failure, result::Output},
};

/// Fetches a page from a node of any release, and translates it to this release's names.
pub(super) async fn page<F: Future<Output = Result<RemoteResponse, Refusal>>>(
    address: &str,
    get: impl Fn(String) -> F,
) -> Result<Result<Output, Failure>, Refusal> {
    let parse = |(status, body): RemoteResponse| exchange::parse(status, &body);
    let mut response = parse(get(address.to_owned()).await?);
    if let Some(old) = response.as_ref().err().and_then(|failure| old_address("GET", address, failure)) {
        response = parse(get(old).await?);
    }
    if let Ok(output) = &mut response {
        add_new_names(address, &mut output.data);
    }
    Ok(response)
}
