//! Commands that act on a running lab. Scripts use the same syntax, one step per line.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use lab::daemon::request::{Executed, LinkChange, Measure, Power, Request, Service, State};
use lab::topology::site::SERVER as SITE_SERVER;
use lab::topology::{TOP, matches};
use lab::units::{Fraction, Time};
use model::limits::Rate;

use super::client::Client;
use super::{screen, site};

/// Delay between retries of a command.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a command in a machine.
const LONGEST: Duration = Duration::from_secs(600);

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
        #[arg(long, value_name = "TIME", default_value = "10m")]
        within: Time,
    },
    /// Run a command on a host or machine, even if its network is down
    Exec {
        #[arg(value_name = "NODE")]
        node: String,
        /// Retry until it succeeds or this timeout expires
        #[arg(long, value_name = "TIME")]
        within: Option<Time>,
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
    /// Reconnect a partitioned switch
    Heal {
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
    /// Rate in each direction
    #[arg(long, value_name = "RATE")]
    rate: Option<Rate>,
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
    #[arg(long, value_name = "TIME")]
    delay: Option<Time>,
    /// Maximum variation of the delay
    #[arg(long, value_name = "TIME")]
    jitter: Option<Time>,
    /// Remove earlier faults first, except the rate
    #[arg(long)]
    clear: bool,
}

impl LinkArgs {
    fn change(&self) -> LinkChange {
        let part = |part: Option<Fraction>| part.map(|part| part.0);
        LinkChange {
            up: (self.up || self.down).then_some(self.up),
            rate: self.rate,
            clear: self.clear,
            loss: part(self.loss),
            duplicate: part(self.duplicate),
            corrupt: part(self.corrupt),
            reorder: part(self.reorder),
            delay: self.delay.map(|time| time.0),
            jitter: self.jitter.map(|time| time.0),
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
                lab.ask::<()>(&Request::Wait(*state, nodes.clone(), within.0.as_secs()))?;
                eprintln!("{}: {}", nodes.join(" "), format!("{state:?}").to_lowercase());
                return Ok(0);
            }
            Self::Exec { node, within, command } => return execute(lab, node, command, within.as_ref()),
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
            Self::Exec { node, .. } => vec![(node, NODES)],
            Self::Screen(args) => vec![(&args.node, &["machine"])],
            Self::Site(_) => Vec::new(),
            Self::Expect { figure: Measure::MegabytesIn, node, .. } => vec![(node, CABLES)],
            Self::Expect { node, .. } => vec![(node, ANY)],
            Self::Fault(fault) => match fault {
                Fault::Link(LinkArgs { nodes, .. }) => all(nodes, CABLES),
                Fault::Silence { nodes, .. } | Fault::Speak { nodes } => all(nodes, NODES),
                Fault::Corrupt { nodes } => all(nodes, &["host"]),
                Fault::Split { switch, away } => [vec![(switch, SWITCH)], all(away, CABLES)].concat(),
                Fault::Heal { switch } => vec![(switch, SWITCH)],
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
                kinds == SWITCH || matches!(self, Self::Exec { .. } | Self::Expect { .. } | Self::Screen(_));
            if is_single && name.contains('*') {
                return Some(format!("`{name}`: this needs a single name"));
            }
            let is_right = |kind: &String| kinds.contains(&kind.as_str());
            // `*` leaves switches out where they make no sense.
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
const NODES: Kinds = &["host", "machine"];
const CABLES: Kinds = &["switch", "host", "machine"];
const ANY: Kinds = &["switch", TOP, "host", "machine"];

/// Runs a command, once or until it succeeds. Prints the output of the first attempt and of the last one.
fn execute(lab: &Client, name: &str, command: &[String], within: Option<&Time>) -> anyhow::Result<i32> {
    let began = Instant::now();
    let mut held = None;
    loop {
        let left = within.map(|time| time.0.saturating_sub(began.elapsed()));
        let done = execute_once(lab, name, command, left, held.as_ref());
        // A machine that is still booting does not answer yet.
        if matches!(done, Ok(0)) || left.is_none_or(|left| left <= PAUSE) {
            if let Some(held) = held {
                held.print();
            }
            return done;
        }
        held = Some(CapturedOutput { stdout: tempfile::tempfile()?, stderr: tempfile::tempfile()? });
        std::thread::sleep(PAUSE);
    }
}

/// The output of an attempt that may not be the last.
/// It is in files, because a pipe would stay open as long as a daemon that the command starts.
struct CapturedOutput {
    stdout: File,
    stderr: File,
}

impl CapturedOutput {
    fn print(mut self) {
        // The reader may have closed the pipe.
        let _ = self.stdout.rewind().and_then(|()| std::io::copy(&mut self.stdout, &mut std::io::stdout()));
        let _ = self.stderr.rewind().and_then(|()| std::io::copy(&mut self.stderr, &mut std::io::stderr()));
    }
}

fn execute_once(
    lab: &Client,
    name: &str,
    command: &[String],
    longest: Option<Duration>,
    held: Option<&CapturedOutput>,
) -> anyhow::Result<i32> {
    let node = lab.node(name)?;
    if node.kind == "machine" {
        let line =
            shlex::try_join(command.iter().map(String::as_str)).context("a command must not contain NUL")?;
        let seconds = longest.unwrap_or(LONGEST).as_secs().max(1);
        let executed: Executed = lab.ask(&Request::Execute(name.to_owned(), line, seconds))?;
        // The reader may have closed the pipe.
        let _ = match held {
            Some(held) => (&held.stdout).write_all(executed.output.as_bytes()),
            None => std::io::stdout().write_all(executed.output.as_bytes()),
        };
        return Ok(executed.status);
    }
    let mut words = lab.enter(&node, if longest.is_some() { "timeout" } else { "env" })?;
    words.args(longest.map(|longest| longest.as_secs().max(1).to_string())).args(command);
    if let Some(held) = held {
        words.stdout(held.stdout.try_clone()?).stderr(held.stderr.try_clone()?);
    }
    let status = words.status().context("cannot run `nsenter` (Debian package util-linux)")?;
    Ok(status.code().unwrap_or(-1))
}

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
    /// Its line, from 1.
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
            Err(error) => {
                let why = error.to_string();
                let why = why.lines().map(str::trim).filter(|line| !line.is_empty());
                let why: Vec<&str> = why.take_while(|line| !line.starts_with("Usage")).collect();
                mistakes.push(format!("{number}: {}", why.join(" ").trim_start_matches("error: ")));
            }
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
            ("fault heal a1", "a1 is a machine, and this needs a switch"),
            ("fault corrupt a1", "a1 is a machine, and this needs a host"),
            ("exec 'a*' -- true", "`a*`: this needs a single name"),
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
