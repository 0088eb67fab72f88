//! The part of the plan that concerns the time zone and the time servers (chrony.conf(5), timesyncd.conf(5)).

use linux::root_dir::Node;
use linux::wildcard::matches;

use super::{Planner, TIMESYNCD, Wanted};
use crate::system::inquiry::Question;

/// Where time zones are.
const ZONES: &str = "/usr/share/zoneinfo";
/// The configuration file of chrony; the first that exists counts.
pub(super) const CHRONY: [&str; 2] = ["/etc/chrony/chrony.conf", "/etc/chrony.conf"];
/// Maximum number of chrony's files to read, which ends loops of `include`.
const MAX_FILES: usize = 64;

/// What chrony's own configuration says about its sources.
#[derive(Debug, Default)]
struct Chrony {
    /// Patterns of the files that it reads.
    patterns: Vec<String>,
    /// The names of its sources.
    servers: Vec<String>,
    /// Whether a source is authenticated, by NTS or by a key.
    has_authenticated: bool,
    /// The value of `authselectmode`.
    mode: Option<String>,
}

impl Chrony {
    /// Reads `config` and the files that it includes.
    fn read(plan: &Planner<'_>, config: &str) -> Self {
        let mut chrony = Self::default();
        let mut files = vec![config.to_owned()];
        for _ in 0..MAX_FILES {
            let Some(file) = files.pop() else { break };
            let known = chrony.patterns.len();
            plan.content(&file).unwrap_or_default().lines().for_each(|line| chrony.line(line));
            files.extend(chrony.patterns.iter().skip(known).flat_map(|pattern| plan.matching(pattern)));
        }
        chrony
    }

    fn line(&mut self, line: &str) {
        let mut words = line.split_whitespace();
        let below = |directory: &str, suffix| format!("{}/*.{suffix}", directory.trim_end_matches('/'));
        match words.next().unwrap_or_default().to_lowercase().as_str() {
            "include" => self.patterns.extend(words.map(str::to_owned)),
            "confdir" => self.patterns.extend(words.map(|directory| below(directory, "conf"))),
            "sourcedir" => self.patterns.extend(words.map(|directory| below(directory, "sources"))),
            "server" | "pool" | "peer" => {
                self.servers.extend(words.next().map(str::to_owned));
                self.has_authenticated |= words.any(|option| ["nts", "key"].contains(&option));
            }
            "authselectmode" => self.mode = words.next().map(str::to_lowercase),
            _ => {}
        }
    }
}

impl Planner<'_> {
    pub(super) fn time_zone(&mut self) {
        let Some(zone) = &self.system.timezone else { return };
        let file = format!("{ZONES}/{zone}");
        if !self.exists(&file) {
            // Debian 13 has moved names such as US/Eastern to a package of their own.
            let remedy = match self.exists(&format!("{ZONES}/Etc/UTC")) {
                true => {
                    "write the zone's present name, like America/New_York, or add the package tzdata-legacy"
                }
                false => "add the package tzdata",
            };
            return self.problem(format!("timezone: the image has no {file}: {remedy}"));
        }
        self.want("/etc/localtime", Wanted::new(Node::Link(file)));
        // Debian has the name in a file as well.
        if self.before("/etc/timezone") != Node::Nothing {
            self.want("/etc/timezone", Wanted::text(format!("{zone}\n")));
        }
    }

    pub(super) fn time_servers(&mut self) {
        if self.system.ntp.is_empty() && self.system.time_group.is_none() {
            return self.leased_time_servers();
        }
        let ntp = self.time_sources();
        let has_chrony = self.has_program("chronyd");
        let has_timesyncd = self.has_program("systemd-timesyncd");
        if self.serves_time() && !has_chrony {
            return self.problem(
                "ntp: the machines of its group need chrony: add that package to the image".to_owned(),
            );
        }
        if has_chrony {
            self.chrony();
        }
        if has_timesyncd {
            self.want(TIMESYNCD, Wanted::text(format!("[Time]\nNTP={}\n", ntp.join(" "))));
        }
        if has_chrony || has_timesyncd {
            self.ask(Question::Time { servers: ntp, has_chrony, serves: self.serves_time() });
        } else {
            self.problem("ntp: nothing in the image sets the clock: add the package chrony".to_owned());
        }
    }

    /// Adds the NTP servers from the DHCP lease to the image's own. Reports no problems, because no operator has configured them.
    fn leased_time_servers(&mut self) {
        let servers = &self.system.leased_ntp;
        if servers.is_empty() {
            return;
        }
        if let Some(sources) = self.system.time_sources.as_ref().filter(|_| self.has_program("chronyd")) {
            let text: String = servers.iter().map(|server| format!("server {server} iburst\n")).collect();
            self.want(sources.clone(), Wanted::text(text));
        }
        if self.has_program("systemd-timesyncd") {
            self.want(TIMESYNCD, Wanted::text(format!("[Time]\nNTP={}\n", servers.join(" "))));
        }
    }

    fn chrony(&mut self) {
        let Some(sources) = &self.system.time_sources else {
            let why =
                "chrony's sources file is not known for this distribution: set `time-sources` in its [os.ID]";
            return self.problem(format!("ntp: {why}"));
        };
        let mut options = "iburst";
        if let Some(config) = CHRONY.iter().find(|path| self.content(path).is_some()) {
            let chrony = Chrony::read(self, config);
            let names_all = self.time_sources().iter().all(|server| chrony.servers.contains(server));
            if !chrony.patterns.iter().any(|pattern| matches(pattern, sources)) && !names_all {
                self.problem(format!(
                    "ntp: chrony would not use these servers: add `include {sources}` to {config}"
                ));
            }
            match (chrony.mode.as_deref().unwrap_or("mix"), chrony.has_authenticated) {
                // In this mode chrony sets `require trust` on authenticated sources, and would use no other until one answers.
                ("mix", true) => options = "iburst require trust",
                (mode @ "require", _) | (mode @ "prefer", true) => self.problem(format!(
                    "ntp: chrony would not use these servers: remove `authselectmode {mode}` from its configuration"
                )),
                _ => {}
            }
        }
        let mut text = self.group_sources(options);
        text.extend(self.outside_servers().iter().map(|server| format!("server {server} {options}\n")));
        self.want(sources.clone(), Wanted::text(text));
    }
}
