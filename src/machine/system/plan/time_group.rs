//! Plans chrony's orphan mode and the unit that sets the clock at boot, if `ntp` names a group of machines.
//!
//! The machines of that "time group" serve time to all other machines. Only they query the "outside" NTP servers.
//!
//! chrony.conf(5) describes the directives under `local`, `makestep` and `maxclockerror`.

use config::configuration::time::TimeGroup;
use linux::root_dir::Node;
use model::paths::PROGRAM;

use super::time::CHRONY;
use super::{Planner, RUN_UNITS, Wanted};
use crate::system::units;

const UNIT: &str = "bootfabric-clock.service";
/// Lets chrony step a clock that is wrong by more than a second, at any time. Slewing takes twelve years to correct one year.
const STEP: &str = "makestep 1 -1\n";
/// Without an outside server, the group follows its machine with the lowest address, or over IPv6 with the lowest hash
/// of that. A machine stops trusting a silent source when its clock may be 0.1 s wrong, which at 15 ppm is within two hours.
const ORPHAN: &str = "local stratum 10 orphan distance 0.1\nmaxclockerror 15\n";
/// Overrides the `port 0` of hardened images.
const PORT: &str = "port 123\n";
/// The intervals of polls, as powers of two. Short ones let machines agree soon after they have all booted.
const POLLS_OF_MEMBER: &str = "minpoll 2 maxpoll 4";
const POLLS_OF_CLIENT: &str = "minpoll 4 maxpoll 6";

impl Planner<'_> {
    /// Whether this machine is in the group.
    pub(super) fn serves_time(&self) -> bool {
        self.system.time_group.as_ref().is_some_and(TimeGroup::serves)
    }

    /// Returns the outside servers that this machine queries. A client of a time group queries none.
    pub(super) fn outside_servers(&self) -> &[String] {
        if self.system.time_group.is_none() || self.serves_time() { &self.system.ntp } else { &[] }
    }

    /// Returns all time servers of this machine.
    pub(super) fn time_sources(&self) -> Vec<String> {
        let of_group = self.system.time_group.iter().flat_map(|group| &group.servers);
        of_group.map(ToString::to_string).chain(self.outside_servers().iter().cloned()).collect()
    }

    /// Returns the lines of chrony's sources file for the group.
    pub(super) fn group_sources(&self, options: &str) -> String {
        let Some(group) = &self.system.time_group else { return String::new() };
        let polls = if group.serves() { POLLS_OF_MEMBER } else { POLLS_OF_CLIENT };
        // chrony restarts when this file changes, and must do so for another subnet too.
        let clients = group.clients.iter().map(|subnet| format!("# serves {subnet}\n"));
        clients
            .chain(group.servers.iter().map(|server| format!("server {server} {options} {polls}\n")))
            .collect()
    }

    /// Plans the directives that a sources file cannot have. They come after `files`, which may replace chrony.conf.
    pub(super) fn time_group(&mut self) {
        let Some(group) = &self.system.time_group else { return };
        self.clock_unit();
        if !self.has_program("chronyd") {
            return;
        }
        let Some((path, mut text)) = CHRONY.iter().find_map(|path| self.followed(path)) else {
            return self.problem("ntp: the image has no chrony.conf: add it with `files`".to_owned());
        };
        // The last of two directives counts.
        text.push_str("\n# bootfabric: ntp\n");
        text.push_str(STEP);
        if group.serves() {
            text.push_str(ORPHAN);
            text.push_str(PORT);
            text.extend(group.clients.iter().map(|subnet| format!("allow {subnet}\n")));
        }
        self.replace_text(&path, text);
    }

    fn clock_unit(&mut self) {
        if !units::starts_with_systemd(self) {
            return;
        }
        let text = format!(
            "[Unit]\n\
             Description=Set the clock from the other machines\n\
             DefaultDependencies=no\n\
             Wants=time-set.target\n\
             Before=time-set.target sysinit.target systemd-timesyncd.service shutdown.target\n\
             Conflicts=shutdown.target\n\
             \n\
             [Service]\n\
             Type=oneshot\n\
             RemainAfterExit=yes\n\
             ExecStart={PROGRAM} set-clock {}\n\
             TimeoutStartSec=30\n",
            self.time_sources().join(" ")
        );
        self.want(format!("{RUN_UNITS}/{UNIT}"), Wanted::text(text));
        let link = Node::Link(format!("../{UNIT}"));
        self.want(format!("{RUN_UNITS}/sysinit.target.wants/{UNIT}"), Wanted::new(link));
    }
}
