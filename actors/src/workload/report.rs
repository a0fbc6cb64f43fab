//! Collects a node's report on its workloads from the actors that run them.

use postroad_cluster::{report::FleetReport, workload::view::PlacementReport};
use postroad_core::collect::Collect as _;

use super::Workloads;
use crate::addresses::{self, PLACEMENTS, SPARE_VOTERS};

impl Workloads {
    pub(super) fn fill_report(&self, report: &mut FleetReport) {
        report.workloads.is_host = self.replicas.is_host();
        report.workloads.is_root = Some(self.replicas.is_root());
        report.workloads.replicas = self.reports();
        report.workloads.votes = self.votes().collect_map();
        report.workloads.usage = self.replicas.usage();
        let registry = &self.node.registry;
        let placed = addresses::workloads(registry, PLACEMENTS).into_iter().filter_map(|workload| {
            let (placement, _) = addresses::placement(registry, &workload)?.published()?;
            report.workloads.stand_ins.extend(placement.stands_in().then(|| workload.clone()));
            let is_empty = placement.report().is_empty && !self.replicas.has_one_offs(&workload);
            Some((workload, PlacementReport { is_empty, ..placement.report() }))
        });
        report.workloads.placements = placed.collect_map();
        let votes = addresses::workloads(registry, SPARE_VOTERS).into_iter().filter_map(|workload| {
            let (voter, _) = addresses::spare_voter(registry, &workload)?.published()?;
            Some((workload, voter.report()))
        });
        report.workloads.spare_votes = votes.collect_map();
        report.workloads.confirmed = self.confirmed_leases();
        report.workloads.data = self.data_reports();
        report.workloads.archivists = self.archivist_reports();
        report.workloads.closed = self.routing.closed(&report.relays);
        report.workloads.failing = self.routing.failing_addresses();
        report.workloads.sockets = self.replicas.listening_sockets();
        report.workloads.commands = self.command_reports();
        if self.replicas.is_host() {
            report.workloads.started = self.commands.started;
            report.workloads.start_obstacles = self.start_checks.obstacles();
            report.workloads.capacity =
                self.node.settings.resources.as_ref().and_then(|meter| Some(meter.host()?.rounded()));
        }
        report.workloads.unready =
            self.replicas.running().into_iter().filter(|name| self.is_unready(name)).collect_set();
        report.workloads.conditions = self.conditions(&report.workloads.placements);
        report.workloads.crash_loops = self.failures.crash_loops(self.node.now());
        report.workloads.other_writers = self.replicas.other_writers();
        report.workloads.unlinked = self.routing.unlinked();
        report.workloads.trials = self.routing.answers.reports(self.node.now(), self.node.wall());
        let findings = self.replicas.findings();
        report.workloads.engine = self.replicas.driver().map(|_| findings.engine.clone());
        report.workloads.preparations.clone_from(&findings.preparations);
        report.workloads.originals.clone_from(&findings.originals);
    }
}
