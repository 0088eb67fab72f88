//! Runs the [cold start](operator::cold_start) check: finds the machines that would not boot after a power failure.
//!
//! A prospect is the check's prediction for one machine. An obstacle is a reason why that machine would not boot.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use config::review::boot::BootSettings;
use fabric::id::ObjectId;
use fabric::trust::Release;
use fleet::assess;
use fleet::cold_start::Unbootable;
use fleet::facts::{Condition, Facts};
use operator::cold_start::{Contents, Obstacle, Service, report};

use crate::content::choice::{Catalog, Choice};
use crate::defects::DefectFinder;

/// What this node has found in its store, and on other nodes.
struct Found<'a> {
    finder: &'a DefectFinder,
    served: &'a BTreeSet<String>,
}

impl Contents for Found<'_> {
    fn release(&self, id: ObjectId) -> Option<Release> {
        self.finder.release(id)
    }

    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String> {
        self.finder.find(release, settings)
    }

    fn serves_file(&self, file: &str) -> bool {
        self.served.contains(file)
    }
}

/// Notes in `facts` what would keep machines from booting. `served` has the loaders of `up --files`. Blocks.
pub(super) fn ask(catalog: &Catalog, finder: &DefectFinder, served: &BTreeSet<String>, facts: &mut Facts) {
    look_into_roots(catalog, finder);
    let found = Found { finder, served };
    let dhcp = facts.dhcp;
    let typed = assess::for_plans(facts);
    let machines = &mut facts.machines;
    let service = Service {
        is_missing: dhcp.no_responder,
        is_stopped: dhcp.is_stopped,
        is_proxy: !dhcp.gives_addresses,
    };
    let ask = |choice: Choice<'_>| {
        let cold_start = choice.cold_start();
        let mut prospects = cold_start.prospects(&typed, &found);
        // A rollout that has not arrived may remove an obstacle.
        for prospect in
            prospects.iter_mut().filter(|prospect| choice.check_complete(prospect.listed_as).is_err())
        {
            prospect.obstacles.clear();
        }
        // Without the configuration, nothing is known about single machines.
        if !choice.settings.configuration.is_understood() {
            prospects.clear();
        }
        // By MAC address: what each unknown machine would not get, because it is unknown.
        let mut unknown = BTreeMap::new();
        for (machine, prospect) in
            typed.iter().zip(&prospects).filter(|(_, prospect)| !prospect.withheld.is_empty())
        {
            unknown.extend(machine.mac.map(|mac| (mac.to_string(), prospect.withheld.clone())));
        }
        (report(&typed, &prospects, service), unknown, cold_start.secure_boot_flaws(&|id| finder.release(id)))
    };
    // Fails until the settings have arrived.
    let (findings, mut unknown, flaws) = catalog.read(ask).unwrap_or_default();
    for machine in machines.iter_mut() {
        machine.conditions.extend(unknown.remove(&machine.id).map(Condition::Unknown));
    }
    for finding in &findings {
        let labels: HashSet<String> = finding.machines.iter().map(|machine| machine.label()).collect();
        for machine in machines
            .iter_mut()
            .filter(|machine| labels.contains(machine.label()) || labels.contains(&machine.id))
        {
            machine.conditions.push(Condition::WouldNotBoot(finding.obstacle.clone()));
            if finding.obstacle == Obstacle::NotListed {
                machine.boots = None;
            }
        }
    }
    facts.cold_start = findings.iter().map(Unbootable::from).collect();
    facts.boot_warnings = flaws.iter().map(ToString::to_string).collect();
}

/// Lets `finder` read the roots now, so that it does not do so while the signed heads are locked.
fn look_into_roots(catalog: &Catalog, finder: &DefectFinder) {
    let Some(settings) = catalog.settings.get() else { return };
    let configuration = &settings.configuration;
    let machines = configuration.names().map(Some).chain([None]);
    let all = machines.map(|name| BootSettings::of(configuration, name, None));
    let risky: BTreeSet<BootSettings<'_>> = all.filter(BootSettings::is_risky).collect();
    if risky.is_empty() {
        return;
    }
    for release in catalog.images_in_use().unwrap_or_default() {
        for settings in &risky {
            finder.find(release, settings);
        }
    }
}
