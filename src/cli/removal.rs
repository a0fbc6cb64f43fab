//! Confirms a removal, after checking that the cluster would accept it.

use postroad_api::endpoint;
use postroad_cluster::refusal::Kind;
use postroad_host::output::errors::Failure;

use super::{Context, confirm, passphrase, segment};

/// What to do with the host of a node that is no longer a member.
pub(super) const REJOIN_ADVICE: &str = "To rejoin, move its data directory away first. Do not delete it, because its \
                                        mounts/ may hold the only copy of your projects' data";

/// Something that a command is about to remove.
#[derive(Clone, Copy)]
pub(super) struct Removal<'a> {
    /// The command's noun, such as `node`.
    kind: &'static str,
    name: &'a str,
    /// How messages refer to it.
    subject: &'a str,
    is_forced: bool,
}

impl<'a> Removal<'a> {
    pub(super) const fn new(kind: &'static str, name: &'a str) -> Self {
        Self { kind, name, subject: name, is_forced: false }
    }

    /// The removal of the node that receives the request. That node ignores the name.
    pub(super) const fn of_this_node() -> Self {
        Self { kind: "leave", name: "self", subject: "this node", is_forced: false }
    }

    pub(super) const fn forced(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Returns a line that opens the confirmation if the subject is a node that may still be running. The operator may
    /// believe that it is lost, for example because a colleague has replaced its host.
    fn liveness(self, context: &Context) -> String {
        if !matches!(self.kind, "node" | "control" | "relay") {
            return String::new();
        }
        let name = self.name;
        match context.call(endpoint::NODE_SHOW.request(name)).ok().map(|(node, _)| (node.alive, node.advertised)) {
            Some((Some(true), address)) => {
                let place = address.map_or_default(|address| format!(" at {address}"));
                format!("{name} is alive{place}, and is reporting to the cluster.\n")
            }
            Some((Some(false), _)) => String::new(),
            Some((None, _)) | None => {
                format!("{name} may still be alive, because the leader did not report its state.\n")
            }
        }
    }

    /// Asks the user to confirm `what`, unless `yes` is set or the removal would be rejected.
    pub(super) fn confirm(self, context: &Context, yes: bool, what: &str) -> Result<(), Failure> {
        if yes {
            return Ok(());
        }
        let request = endpoint::REMOVAL_CHECK.request(segment(self.name)?).query("kind", self.kind);
        match context.send(request.query("force", if self.is_forced { "yes" } else { "no" })) {
            Ok(_) => confirm(false, &format!("{}{what}", self.liveness(context))),
            // Older nodes do not have this route. They check the removal when they receive it.
            Err(failure) if failure.kind == Kind::Usage => confirm(false, what),
            Err(failure) if passphrase::is_interactive() => Err(failure.if_rejected("nothing was removed")),
            // Scripts rely on this code whenever --yes is missing.
            Err(failure) => {
                let Failure { message, hint, .. } = failure;
                let message = format!("{} cannot be removed: {message}", self.subject);
                Err(Failure { hint, ..Failure::refused("NOT_CONFIRMED", message) })
            }
        }
    }
}
