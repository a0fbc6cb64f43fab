//! Delivers alerts by running a command that the operator configured.

use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::message::{DeliveryError, Integration, Severity};
use postroad_host::{config::alert::Alert, system::hook};

use super::{
    errors::{failed, not_configured},
    render,
};

/// The maximum size of the command's input. It fits in a pipe buffer, so the write cannot block if the command never
/// reads.
const INPUT_BYTES_MAX: usize = 60 << 10;

/// Runs the command. Its standard error goes to the node's log.
pub(super) async fn run(config: &Alert, outgoing: &OutgoingAlert) -> Result<(), DeliveryError> {
    let program = config.command.as_deref().ok_or_else(|| not_configured(Integration::Command))?;
    let mut outgoing = outgoing.clone();
    // Only a compromised node reports this much text, so drop the longest problems. The message's count still includes
    // them.
    while render::json(&outgoing).to_string().len() > INPUT_BYTES_MAX && outgoing.message.items.len() > 1 {
        let lengths = outgoing.message.items.iter().map(|item| {
            item.problem.message.len() + item.problem.hint.len() + render::consequences(&item.problem).concat().len()
        });
        let longest = lengths.enumerate().max_by_key(|(_, length)| *length).map_or(0, |(index, _)| index);
        outgoing.message.items.remove(longest);
    }
    let json = render::json(&outgoing).to_string();
    if json.len() > INPUT_BYTES_MAX {
        return Err(DeliveryError {
            is_final: true,
            ..failed("the message is too long to pass to the command's standard input")
        });
    }
    let variables = [
        ("POSTROAD_EVENT", outgoing.message.kind.as_str().to_owned()),
        ("POSTROAD_SEVERITY", outgoing.message.severity().map_or("", Severity::as_str).to_owned()),
        ("POSTROAD_TITLE", render::title(&outgoing)),
        ("POSTROAD_TEXT", render::text(&outgoing)),
        ("POSTROAD_ID", outgoing.id.clone()),
    ];
    hook::run(program, &variables, json.as_bytes()).await.map_err(failed)
}
