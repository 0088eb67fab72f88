//! Commands that act on a running lab. Scripts use the same syntax, one step per line.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::ValueEnum;
use lab::daemon::request::{LinkChange, Measure, Power, Request, Service, State};
use lab::topology::site::SERVER as SITE_SERVER;
use lab::topology::{TOP, matches};
use lab::units::Fraction;
use model::limits::Rate;

use super::client::Client;
use super::{exec, screen, site};
use crate::cli::time;

#[derive(Debug, Clone, clap::Subcommand)]
pub(super) enum Step {
    /// Power machines and hosts on or off
    Power {
        #[arg(value_enum)]
        action: Power,
        /// Names; `*` is a wildcard
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Inject or clear link, switch and service faults
    #[command(subcommand)]
    Fault(Fault),
    /// Wait for machines and hosts
    Wait {
        #[arg(value_enum)]
        state: State,
        /// Names; `*` is a wildcard
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Timeout
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = time::seconds)]
        within: u32,
    },
    /// Run a command on hosts or machines, even if their network is down
    Exec {
        /// A name; `*` is a wildcard
        #[arg(value_name = "NODE")]
        node: String,
        /// Retry until it succeeds or this timeout expires
        #[arg(long, value_name = "TIME", value_parser = time::duration)]
        within: Option<Duration>,
        /// On a host: use this computer's network, as `image build` must
        #[arg(long)]
        online: bool,
        #[arg(required = true, last = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Check a metric against limits
    Expect {
        #[arg(value_enum)]
        figure: Measure,
        /// A node or switch
        #[arg(value_name = "NODE")]
        node: String,
        /// Fail if the value is higher
        #[arg(long, value_name = "N", required_unless_present = "at_least")]
        at_most: Option<f64>,
        /// Fail if the value is lower
        #[arg(long, value_name = "N")]
        at_least: Option<f64>,
    },
    /// Print the text on a machine's screen
    Screen(screen::Args),
    /// Check leases and offers in the lab's site
    Site(site::Args),
}

#[derive(Debug, Clone, clap::Subcommand)]
pub(super) enum Fault {
    /// Impair node links or switch uplinks
    Link(LinkArgs),
    /// Partition a switch, isolating some nodes or switches
    Split {
        #[arg(value_name = "SWITCH")]
        switch: String,
        /// Nodes or switches to isolate
        #[arg(required = true, value_name = "NODE")]
        away: Vec<String>,
    },
    /// Reconnect a partitioned switch, or restore a corrupted image
    Heal {
        /// The switch that `split` names first, or a host
        #[arg(value_name = "SWITCH")]
        switch: String,
    },
    /// Block the given services on nodes, and unblock the rest
    Silence {
        /// Separated by commas
        #[arg(value_enum, value_delimiter = ',', value_name = "SERVICES", required = true)]
        services: Vec<Service>,
        /// The nodes
        #[arg(long = "of", required = true, num_args = 1.., value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Unblock all services on nodes
    Speak {
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Corrupt the images that hosts serve, and restart the hosts
    Corrupt {
        #[arg(required = true, value_name = "HOST")]
        nodes: Vec<String>,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub(super) struct LinkArgs {
    /// Names; `*` is a wildcard
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Take the links down
    #[arg(long, conflicts_with = "up")]
    down: bool,
    /// Bring the links up
    #[arg(long)]
    up: bool,
    /// Rate in each direction; `default` for that of the topology file
    #[arg(long, value_name = "RATE")]
    rate: Option<RateChange>,
    /// Frames to drop, such as 1%
    #[arg(long, value_name = "PART")]
    loss: Option<Fraction>,
    /// Frames to duplicate
    #[arg(long, value_name = "PART")]
    duplicate: Option<Fraction>,
    /// Frames to corrupt by flipping a bit
    #[arg(long, value_name = "PART")]
    corrupt: Option<Fraction>,
    /// Frames to reorder by skipping the delay
    #[arg(long, value_name = "PART")]
    reorder: Option<Fraction>,
    /// Added latency, such as 5ms
    #[arg(long, value_name = "TIME", value_parser = time::duration)]
    delay: Option<Duration>,
    /// Maximum variation of the delay
    #[arg(long, value_name = "TIME", value_parser = time::duration)]
    jitter: Option<Duration>,
    /// Remove earlier faults first, except the rate
    #[arg(long)]
    clear: bool,
}

/// The value of `--rate`; `None` for `default`.
#[derive(Debug, Clone, Copy)]
struct RateChange(Option<Rate>);

impl FromStr for RateChange {
    type Err = <Rate as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        (text != "default").then(|| text.parse()).transpose().map(Self)
    }
}

impl LinkArgs {
    fn change(&self) -> LinkChange {
        let part = |part: Option<Fraction>| part.map(|part| part.0);
        LinkChange {
            up: (self.up || self.down).then_some(self.up),
            rate: self.rate.and_then(|RateChange(rate)| rate),
            resets_rate: matches!(self.rate, Some(RateChange(None))),
            clear: self.clear,
            loss: part(self.loss),
            duplicate: part(self.duplicate),
            corrupt: part(self.corrupt),
            reorder: part(self.reorder),
            delay: self.delay,
            jitter: self.jitter,
        }
    }
}

impl Step {
    /// Runs the step and returns the exit status of its command, if it has one.
    pub(super) fn run(&self, lab: &Client) -> anyhow::Result<i32> {
        let request = match self {
            Self::Power { action, nodes } => Request::Power(*action, nodes.clone()),
            Self::Fault(fault) => match fault {
                Fault::Link(link) => Request::Link(link.nodes.clone(), link.change()),
                Fault::Split { switch, away } => Request::Split(switch.clone(), away.clone()),
                Fault::Heal { switch } => Request::Heal(switch.clone()),
                Fault::Silence { services, nodes } => Request::Silence(nodes.clone(), services.clone()),
                Fault::Speak { nodes } => Request::Silence(nodes.clone(), Vec::new()),
                Fault::Corrupt { nodes } => Request::Corrupt(nodes.clone()),
            },
            Self::Wait { state, nodes, within } => {
                lab.ask::<()>(&Request::Wait(*state, nodes.clone(), u64::from(*within)))?;
                eprintln!("{}: {}", nodes.join(" "), format!("{state:?}").to_lowercase());
                return Ok(0);
            }
            Self::Exec { node, within, online, command } => {
                return exec::run(lab, node, command, *within, *online);
            }
            Self::Screen(args) => return screen::run(lab, args).map(|()| 0),
            Self::Site(args) => return site::run(lab, args).map(|()| 0),
            Self::Expect { figure, node, at_most, at_least } => {
                let found: f64 = lab.ask(&Request::Measure(*figure, node.clone()))?;
                let is_right =
                    at_most.is_none_or(|most| found <= most) && at_least.is_none_or(|least| found >= least);
                let figure =
                    figure.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned());
                ensure!(is_right, "{figure} of {node} is {found:.2}");
                eprintln!("{figure} of {node} is {found:.2}");
                return Ok(0);
            }
        };
        lab.ask::<()>(&request)?;
        Ok(0)
    }

    /// Returns the names that the step uses, each with the kinds of object it may refer to.
    fn names(&self) -> Vec<(&String, Kinds)> {
        fn all(names: &[String], kinds: Kinds) -> Vec<(&String, Kinds)> {
            names.iter().map(|name| (name, kinds)).collect()
        }
        match self {
            Self::Power { action: Power::Hang | Power::Resume, nodes } => all(nodes, &["machine"]),
            Self::Power { nodes, .. } | Self::Wait { nodes, .. } => all(nodes, NODES),
            Self::Exec { node, online: true, .. } => vec![(node, &["host"])],
            Self::Exec { node, .. } => vec![(node, NODES)],
            Self::Screen(args) => vec![(&args.node, &["machine"])],
            Self::Site(_) => Vec::new(),
            Self::Expect { figure: Measure::MegabytesIn, node, .. } => vec![(node, CABLES)],
            Self::Expect { figure: Measure::Boots, node, .. } => vec![(node, &["machine"])],
            Self::Expect { node, .. } => vec![(node, ANY)],
            Self::Fault(fault) => match fault {
                Fault::Link(LinkArgs { nodes, .. }) => all(nodes, CABLES),
                Fault::Silence { nodes, .. } | Fault::Speak { nodes } => all(nodes, NODES),
                Fault::Corrupt { nodes } => all(nodes, &["host"]),
                Fault::Split { switch, away } => [vec![(switch, SWITCH)], all(away, CABLES)].concat(),
                Fault::Heal { switch } => vec![(switch, HEALED)],
            },
        }
    }

    /// Checks the step's names against the lab's switches and nodes, and returns any error.
    fn mistake(&self, known: &BTreeMap<String, String>) -> Option<String> {
        if matches!(self, Self::Site(_)) && !known.contains_key(SITE_SERVER) {
            return Some("the lab has no [site]".to_owned());
        }
        self.names().into_iter().find_map(|(name, kinds)| {
            let meant: Vec<_> = known.iter().filter(|(other, _)| matches(name, other)).collect();
            if meant.is_empty() {
                return Some(format!("the lab has no `{name}`"));
            }
            let is_single =
                [SWITCH, HEALED].contains(&kinds) || matches!(self, Self::Expect { .. } | Self::Screen(_));
            if is_single && name.contains('*') {
                return Some(format!("`{name}`: this needs a single name"));
            }
            let is_right = |kind: &String| kinds.contains(&kind.as_str());
            // A wildcard may match switches too. The step skips them, provided that something of the right kind matches.
            let leaves_switches = meant.iter().any(|(_, kind)| is_right(kind));
            let fits = |kind: &String| is_right(kind) || leaves_switches && kind.starts_with("switch");
            let (other, kind) = meant.into_iter().find(|(_, kind)| !fits(kind))?;
            let needed: Vec<&str> = kinds.iter().copied().filter(|kind| *kind != TOP).collect();
            Some(format!("{other} is a {kind}, and this needs a {}", needed.join(" or a ")))
        })
    }
}

/// Kinds of object that a name may refer to.
type Kinds = &'static [&'static str];
const SWITCH: Kinds = &["switch", TOP];
/// The targets of `fault heal`.
const HEALED: Kinds = &["switch", TOP, "host"];
const NODES: Kinds = &["host", "machine"];
/// Everything that has a link to a switch. `TOP`, a switch without an uplink, has none.
const CABLES: Kinds = &["switch", "host", "machine"];
const ANY: Kinds = &["switch", TOP, "host", "machine"];

/// A line of a script.
#[derive(Debug, clap::Parser)]
#[command(no_binary_name = true, disable_help_subcommand = true)]
struct Line {
    #[command(subcommand)]
    step: Step,
}

/// A step of a script.
#[derive(Debug)]
pub(super) struct ScriptStep {
    /// The line number, from 1.
    pub(super) number: usize,
    /// The line as it is written.
    pub(super) text: String,
    pub(super) step: Step,
}

/// Reads a script and reports all its errors. `known` maps the lab's switches and nodes to their kinds.
pub(super) fn read_script(path: &Path, known: &BTreeMap<String, String>) -> anyhow::Result<Vec<ScriptStep>> {
    let text = config::configuration::saved::read(path)?;
    let (steps, mistakes) = parse_script(&text, Some(known));
    if mistakes.is_empty() {
        return Ok(steps);
    }
    let mistakes: Vec<String> =
        mistakes.iter().map(|mistake| format!("{}:{mistake}", path.display())).collect();
    bail!("{}", mistakes.join("\n"))
}

/// Returns the reason in an error about arguments, on one line.
pub(super) fn without_usage(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let reason = lines.take_while(|line| !line.starts_with("Usage") && !line.starts_with("For more"));
    reason.collect::<Vec<_>>().join(" ").trim_start_matches("error: ").to_owned()
}

/// Returns the steps of a script, and its errors as `LINE: message`.
fn parse_script(text: &str, known: Option<&BTreeMap<String, String>>) -> (Vec<ScriptStep>, Vec<String>) {
    let mut steps = Vec::new();
    let mut mistakes = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let Some(words) = shlex::split(line) else {
            mistakes.push(format!("{number}: a quotation mark is missing"));
            continue;
        };
        if words.is_empty() {
            continue;
        }
        match <Line as clap::Parser>::try_parse_from(words) {
            Err(error) => mistakes.push(format!("{number}: {}", without_usage(&error))),
            Ok(Line { step }) => {
                let mistake = known.and_then(|known| step.mistake(known));
                mistakes.extend(mistake.map(|why| format!("{number}: {why}")));
                steps.push(ScriptStep { number, text: line.trim().to_owned(), step });
            }
        }
    }
    (steps, mistakes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_uses_the_command_line_syntax() {
        let script = "\
# The laptop leaves.
power off origin
fault link rack-b --loss 1% --delay 5ms   # a bad cable
fault silence dhcp,http --of origin

wait healthy a1 'b*' --within 10m
exec origin --within 5m -- sh -c 'test -e /x && echo \"a b\"'
expect copies-in rack-b --at-most 1.3
";
        let (steps, mistakes) = parse_script(script, None);
        assert_eq!((steps.len(), mistakes), (6, Vec::<String>::new()));
        assert_eq!(steps[0].number, 2);
        let Step::Exec { command, .. } = &steps[4].step else { panic!("{steps:?}") };
        assert_eq!(command[2], "test -e /x && echo \"a b\"");
        let Step::Fault(Fault::Link(link)) = &steps[1].step else { panic!("{steps:?}") };
        assert_eq!((link.change().loss, link.change().up), (Some(0.01), None));
    }

    #[test]
    fn each_step_names_what_it_can_change() {
        let known =
            [("core", TOP), ("rack", "switch"), ("origin", "host"), ("a1", "machine"), ("a2", "machine")];
        let known = known.map(|(name, kind)| (name.to_owned(), kind.to_owned())).into();
        for (step, mistake) in [
            ("power off orgin", "the lab has no `orgin`"),
            ("wait healthy rack", "rack is a switch, and this needs a host or a machine"),
            ("power hang '*'", "origin is a host, and this needs a machine"),
            ("fault heal a1", "a1 is a machine, and this needs a switch or a host"),
            ("expect boots origin --at-most 1", "origin is a host, and this needs a machine"),
            ("fault corrupt a1", "a1 is a machine, and this needs a host"),
            ("exec 'a*' -- true", ""),
            ("fault heal 'c*'", "`c*`: this needs a single name"),
            ("wait healthy 'r*'", "rack is a switch, and this needs a host or a machine"),
            (
                "fault link core --loss 1%",
                "core is a switch without an uplink, and this needs a switch or a host or a machine",
            ),
            ("wait healthy '*'", ""),
            ("fault split core 'a*'", ""),
            ("fault link rack a1 --loss 1%", ""),
            ("fault link '*' --loss 1%", ""),
            ("fault heal core", ""),
        ] {
            let (_, mistakes) = parse_script(step, Some(&known));
            let expected = Some(mistake).filter(|mistake| !mistake.is_empty());
            assert_eq!(
                mistakes,
                expected.map(|mistake| format!("1: {mistake}")).into_iter().collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn all_mistakes_of_a_script_are_found_at_once() {
        let script = "pwer on a\nwait helthy a\nexec a -- 'x\nfault link a --loss 5\nexpect boots a\n";
        let (_, mistakes) = parse_script(script, None);
        let expected = [
            "1: unrecognized subcommand 'pwer'",
            "2: invalid value 'helthy'",
            "3: a quotation mark",
            "4: ",
            "5: ",
        ];
        for (mistake, expected) in mistakes.iter().zip(expected) {
            assert!(mistake.starts_with(expected), "{mistakes:?}");
        }
        assert_eq!(mistakes.len(), expected.len());
    }
}
