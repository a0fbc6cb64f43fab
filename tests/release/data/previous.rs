//! Data moves between a node of the previous release and one of this release.

use std::fs;

use postroad_test_support::{
    data_hosts::{DATA, DataHosts},
    engines::{
        EngineBed,
        engine::{Product, Setup},
    },
    releases::{Release, switch},
};

const FRA: usize = 1;
const PAR: usize = 2;

#[test]
fn an_upgraded_standby_takes_the_data_over_and_gives_it_back() {
    let at_boot = Some("mkdir -p srv; mount --bind srv /srv");
    let setup = Setup { product: Product::None, at_boot, ..Setup::default() };
    let Some(mut bed) = EngineBed::with(&vec![setup; 3]) else { return };
    bed.hosts.programs.fill(Release::PREVIOUS.program());
    bed.start_fleet();
    let mut fleet = DataHosts { bed };
    let program = fleet.program("app", "#!/bin/sh\nexec sleep 600\n");
    fs::write(fleet.create_data(FRA).join("note"), "first").unwrap();
    let options = "--on fra-1 --on par-1 --max-pause 10";
    fleet.hosts().say(0, &format!("workload add app --run {program} --data-in {DATA} {options}")).done();
    fleet.hosts().until(0, "workload data app", |data| data["copy"].is_object());

    switch(&mut fleet.bed.hosts, PAR, Release::This);
    for (from, to, name) in [(FRA, PAR, "par-1"), (PAR, FRA, "fra-1")] {
        fs::write(fleet.data(from).join("note"), name).unwrap();
        fleet.hosts().say(0, &format!("workload move app {name}")).done();
        assert_eq!(fs::read_to_string(fleet.data(to).join("note")).unwrap(), name);
    }
}
