//! Cases from the field, each on whole nodes in virtual time, named as the list of cases names them (R1, R2, …).

#[path = "cases/admission.rs"]
mod admission;
#[path = "cases/alert.rs"]
mod alert;
#[path = "cases/balancer.rs"]
mod balancer;
#[path = "cases/circuits.rs"]
mod circuits;
#[path = "cases/closed_port.rs"]
mod closed_port;
#[path = "cases/control.rs"]
mod control;
#[path = "cases/drain.rs"]
mod drain;
#[path = "cases/flows.rs"]
mod flows;
#[path = "cases/health.rs"]
mod health;
#[path = "cases/hostile.rs"]
mod hostile;
#[path = "cases/hostile_load.rs"]
mod hostile_load;
#[path = "cases/hostile_relay.rs"]
mod hostile_relay;
#[path = "cases/lanes.rs"]
mod lanes;
#[path = "cases/media.rs"]
mod media;
#[path = "cases/packet_size.rs"]
mod packet_size;
#[path = "cases/placements.rs"]
mod placements;
#[path = "cases/readiness.rs"]
mod readiness;
#[path = "cases/recovery.rs"]
mod recovery;
#[path = "cases/relays.rs"]
mod relays;
#[path = "cases/revocation.rs"]
mod revocation;
#[path = "cases/sessions.rs"]
mod sessions;
#[path = "cases/slow_uplink.rs"]
mod slow_uplink;
#[path = "cases/status.rs"]
mod status;
#[path = "cases/support.rs"]
mod support;
#[path = "cases/takeover.rs"]
mod takeover;
#[path = "cases/tcp_fallback.rs"]
mod tcp_fallback;
#[path = "cases/trace.rs"]
mod trace;
#[path = "cases/trust.rs"]
mod trust;
#[path = "cases/workload.rs"]
mod workload;
