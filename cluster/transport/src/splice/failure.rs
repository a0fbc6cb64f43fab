//! Finishes a splice after one of its connections has failed.
//!
//! If the failed connection had already sent EOF, the other connection receives all of its data. If it was reset, the
//! other connection receives as much as it accepts without blocking, as it would over a direct connection.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use super::{Side, Splice, SpliceEnd};
use crate::delivery::Delivery;

/// The failure of one connection. Suspending a splice discards this state, and the failure is detected again on resume.
pub(super) struct Failure {
    side: Side,
    end: SpliceEnd,
    /// Whether EOF has been read from the failed side.
    has_ended: bool,
    /// Whether a write has consumed the socket's reset error. A read then returns EOF instead of the error.
    pub(super) is_reset: bool,
    delivery: Delivery,
}

impl Splice {
    /// Abandons the direction toward `side`.
    pub(super) fn fail(&mut self, side: Side, end: SpliceEnd, is_reset: bool) {
        if let Some(watched) = self.watched.take() {
            self.shared.watch.unregister(watched.slot);
        }
        let delivery = Delivery::new(Arc::clone(&self.shared.clock), self.shared.waits.silent);
        self.failure = Some(Box::new(Failure { side, end, has_ended: false, is_reset, delivery }));
    }

    /// Resolves to how the splice ended, and whether the remaining connection received all data.
    pub(super) fn poll_failed(&mut self, context: &mut Context<'_>) -> Poll<(SpliceEnd, bool)> {
        let Self { legs: Some((client, node)), failure: Some(failure), up, down, shared, .. } = self else {
            return Poll::Pending;
        };
        let (failed, remaining, direction) = match failure.side {
            Side::Client => (client, node, up),
            Side::Node => (node, client, down),
        };
        if !failure.has_ended {
            if ready!(direction.poll_read_rest(context, &mut *failed.read)).is_err() || failure.is_reset {
                direction.offer(context, &mut *remaining.write);
                return Poll::Ready((failure.end, false));
            }
            failure.has_ended = true;
            failed.write.reset();
            remaining.write.lasts();
        }
        if direction.carry(context, (&mut *failed.read, &mut *remaining.write), &*shared.network, false).is_err() {
            return Poll::Ready((failure.end, false));
        }
        let delivered =
            failure.delivery.poll(context, &mut *remaining.read, &mut *remaining.write, direction.unwritten());
        delivered.map(|delivered| (failure.end, delivered.is_ok()))
    }
}
