//! Deliberate faults that tests inject to prove that their checks detect them. Switches are thread-local because each
//! simulation run has its own thread.

use std::cell::Cell;

use postroad_core::planted;

thread_local! {
    static CAPACITY_IGNORED: Cell<bool> = const { Cell::new(false) };
    static GOODBYES_UNGUARDED: Cell<bool> = const { Cell::new(false) };
    static LATENESS_IGNORED: Cell<bool> = const { Cell::new(false) };
    static LOST_DATA_FORGOTTEN: Cell<bool> = const { Cell::new(false) };
    static ORDER_FAULT: Cell<Option<OrderFault>> = const { Cell::new(None) };
    static POSITIONS_IGNORED: Cell<bool> = const { Cell::new(false) };
    static RECOVERY_FAULT: Cell<Option<RecoveryFault>> = const { Cell::new(None) };
    static RELAYS_DEAF: Cell<bool> = const { Cell::new(false) };
    static STAND_INS_IGNORED: Cell<bool> = const { Cell::new(false) };
    static REQUESTS_OVERLOOKED: Cell<bool> = const { Cell::new(false) };
    static RESENT_AFTER_REUSE: Cell<bool> = const { Cell::new(false) };
    static ROLLOUT_FAULT: Cell<Option<RolloutFault>> = const { Cell::new(None) };
    static VERDICT_FAULT: Cell<Option<VerdictFault>> = const { Cell::new(None) };
}

/// Makes a relay treat the end of an old session as the end of the node's newest session.
pub fn accept_stale_goodbyes(on: bool) {
    GOODBYES_UNGUARDED.set(on);
}

pub(crate) fn accepts_stale_goodbyes() -> bool {
    planted::read(&GOODBYES_UNGUARDED)
}

/// Makes relays ignore all changes of policies and revocations.
pub fn ignore_policy_updates(on: bool) {
    RELAYS_DEAF.set(on);
}

pub(crate) fn ignores_policy_updates() -> bool {
    planted::read(&RELAYS_DEAF)
}

/// Makes a replica's node miss every request on a connection except the first.
#[doc(hidden)]
pub fn overlook_requests(on: bool) {
    REQUESTS_OVERLOOKED.set(on);
}

pub(crate) fn overlooks_requests() -> bool {
    planted::read(&REQUESTS_OVERLOOKED)
}

/// Makes the ingress assume that a request never arrived whenever a reused connection fails.
#[doc(hidden)]
pub fn resend_after_reuse(on: bool) {
    RESENT_AFTER_REUSE.set(on);
}

pub(crate) fn resends_after_reuse() -> bool {
    planted::read(&RESENT_AFTER_REUSE)
}

/// Attaches a detached flow without comparing what its ends have sent and received.
pub fn ignore_positions(on: bool) {
    POSITIONS_IGNORED.set(on);
}

pub(crate) fn ignores_positions() -> bool {
    planted::read(&POSITIONS_IGNORED)
}

/// Makes the leader place replicas by replica count alone, ignoring capacity.
#[doc(hidden)]
pub fn ignore_capacity(on: bool) {
    CAPACITY_IGNORED.set(on);
}

pub(crate) fn ignores_capacity() -> bool {
    planted::read(&CAPACITY_IGNORED)
}

/// Makes spares and their voters ignore a spare that has already been activated.
#[doc(hidden)]
pub fn ignore_stand_ins(on: bool) {
    STAND_INS_IGNORED.set(on);
}

pub(crate) fn ignores_stand_ins() -> bool {
    planted::read(&STAND_INS_IGNORED)
}

/// Makes an owner that has lost its record or its files start and send anyway.
#[doc(hidden)]
pub fn forget_lost_data(on: bool) {
    LOST_DATA_FORGOTTEN.set(on);
}

pub(crate) fn forgets_lost_data() -> bool {
    planted::read(&LOST_DATA_FORGOTTEN)
}

/// Makes an overloaded node keep its usual timeouts for peers instead of extending them.
#[doc(hidden)]
pub fn ignore_lateness(on: bool) {
    LATENESS_IGNORED.set(on);
}

pub(crate) fn ignores_lateness() -> bool {
    planted::read(&LATENESS_IGNORED)
}

/// A defect in how a leader treats a certificate order that another node started.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderFault {
    /// The leader waits for the order forever.
    Endless,
    /// The leader aborts the order immediately.
    Hasty,
}

/// Sets or clears the injected defect in certificate orders.
#[doc(hidden)]
pub fn break_orders(fault: Option<OrderFault>) {
    ORDER_FAULT.set(fault);
}

pub(crate) fn order_fault() -> Option<OrderFault> {
    planted::read(&ORDER_FAULT)
}

/// A defect in rollouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutFault {
    /// The next replica is replaced even if too few other replicas are serving.
    Hasty,
    /// The leader never notices that an update is complete.
    Endless,
    /// A rollback returns to the previous revision, proven or not.
    BlindRollback,
    /// The new revision of a workload in strict mode starts without a lease.
    Unleased,
}

/// Sets or clears the injected defect in rollouts.
pub fn break_rollouts(fault: Option<RolloutFault>) {
    ROLLOUT_FAULT.set(fault);
}

pub(crate) fn has(fault: RolloutFault) -> bool {
    planted::read(&ROLLOUT_FAULT) == Some(fault)
}

/// A defect in the verdict on what a workload survives.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerdictFault {
    /// Voters count although they would be lost, so the verdict promises too much.
    LostVotersCounted,
    /// A majority is not enough, so the verdict warns of harmless losses.
    EveryVoterNeeded,
}

/// Sets or clears the injected defect in verdicts.
#[doc(hidden)]
pub fn break_verdicts(fault: Option<VerdictFault>) {
    VERDICT_FAULT.set(fault);
}

#[doc(hidden)]
pub fn verdict_fault() -> Option<VerdictFault> {
    planted::read(&VERDICT_FAULT)
}

/// A defect in how a workload is recovered.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryFault {
    /// A backup is offered although a check has found it damaged.
    DamageIgnored,
    /// The standby's copy is proposed even if a backup is newer.
    CopyPreferred,
    /// The revision of a backup is pruned from the history like any other.
    RevisionPruned,
}

/// Sets or clears the injected defect in recoveries.
#[doc(hidden)]
pub fn break_recoveries(fault: Option<RecoveryFault>) {
    RECOVERY_FAULT.set(fault);
}

#[doc(hidden)]
pub fn has_recovery_fault(fault: RecoveryFault) -> bool {
    planted::read(&RECOVERY_FAULT) == Some(fault)
}
