//! Drives certificate orders in a random run: their faults, and the renewals that must follow.

use std::time::Duration;

use tokio::time::Instant;

use super::{CHECK_INTERVAL, Simulation, Step};
use crate::{
    checks::certificates::CertificateCheck,
    faults::Fault,
    orders::{AuthorityFault, Site, Trouble, TroubleKind},
    world::World,
};

#[derive(Debug)]
pub(super) struct OrderRun {
    site: Site,
    check: CertificateCheck,
    /// The faults that have not started yet.
    faults: Vec<Trouble>,
    /// When the faults began.
    began: Option<Instant>,
}

impl Simulation {
    /// Gives the hosts their CA. Must be called before any of them starts.
    pub(super) fn prepare_orders(&mut self) {
        self.ordering = self.scenario.orders.as_ref().map(|orders| OrderRun {
            site: Site::new(&mut self.world, Duration::from_secs(orders.lifetime_seconds)),
            check: CertificateCheck::default(),
            faults: orders.troubles.clone(),
            began: None,
        });
    }

    /// Enables ACME. Nothing is ordered until the first check, when the ingress nodes start to report.
    pub(super) async fn open_site(&self) -> Result<(), String> {
        if self.ordering.is_some() { Site::open(&self.world).await } else { Ok(()) }
    }

    pub(super) fn check_orders(&mut self) {
        let Some(mut ordering) = self.ordering.take() else { return };
        let age = ordering.began.get_or_insert_with(Instant::now).elapsed();
        if age + CHECK_INTERVAL < Duration::from_secs(self.scenario.seconds) {
            let site = &ordering.site;
            ordering
                .faults
                .retain(|fault| age < Duration::from_millis(fault.at_ms) || !self.begin_order_fault(*fault, site));
        }
        ordering.site.serve(&self.world);
        for (check, what) in ordering.check.look(&ordering.site, self.converged_after.is_none()) {
            self.findings.add(check, what);
        }
        self.ordering = Some(ordering);
    }

    /// Starts the fault if its preconditions are met, and returns whether it did.
    fn begin_order_fault(&mut self, Trouble { for_ms, kind, .. }: Trouble, site: &Site) -> bool {
        let lasts = Duration::from_millis(for_ms);
        let leader = self.world.leader();
        let end = Instant::now() + lasts;
        match (kind, leader.filter(|_| site.authority.is_validating())) {
            (TroubleKind::Authority(fault), _) => site.authority.fail(fault, lasts),
            (_, None) => return false,
            (TroubleKind::LeaderCrashes, Some(leader)) => self.down(leader, lasts, World::crash),
            (TroubleKind::LeaderIsCutOff, Some(leader)) => {
                site.authority.fail(AuthorityFault::SlowValidation, lasts);
                // No fault of the scenario has this number.
                let number = self.scenario.faults.len() + self.steps as usize;
                self.faults.begin(number, Fault::Partition { hosts: vec![leader], for_ms }, &self.world);
                self.plan(end, Step::End(number));
            }
        }
        if !matches!(kind, TroubleKind::Authority(_)) {
            self.faulty_until = self.faulty_until.max(end);
        }
        self.log.note(format_args!("certificate order fault: {kind:?} for {for_ms} ms"));
        true
    }

    /// Continues until every name has been renewed without faults. A missed renewal becomes a finding, which also ends
    /// the wait.
    pub(super) async fn await_renewals(&mut self) -> Result<(), String> {
        let Some(ordering) = &self.ordering else { return Ok(()) };
        let mut is_settled = ordering.check.is_settled(&ordering.site);
        while !is_settled && self.findings.all().is_empty() {
            self.until(Instant::now() + CHECK_INTERVAL).await;
            is_settled = self.ordering.as_ref().is_some_and(|orders| orders.check.is_settled(&orders.site));
        }
        // The members' states are compared at the end, so the log must stop growing.
        self.ordering = None;
        Site::enable(&self.world, false).await?;
        self.until(Instant::now() + CHECK_INTERVAL).await;
        Ok(())
    }
}
