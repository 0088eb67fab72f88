//! `bootfabric report`: writes one file for a bug report.
//!
//! The file has the output of other commands, and what nodes remember of a boot. A part that fails is named in it.

mod document;
mod machine;
mod secrets;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use fleet::explain::Explanation;
use fleet::feed::Changes;
use fleet::{Machine, State};
use model::calendar::utc;
use node::control::fleet::Query;
use node::peers::hardware::MAX_MACHINES;

use self::document::Document;
use super::explain;
use super::output::{print_json, print_line};
use super::target::TargetArgs;

/// Most problems for which the report of a whole fabric adds the details of the machine.
const MAX_EXPLAINED: usize = 5;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The file has versions, hardware, the kernel command line, logs and the last packets of a
boot. It has names, addresses and serial numbers. The secrets that the command
knows or recognises are removed, so read it for others before you send it.
Without a node, it has what this computer knows.")]
pub(crate) struct Args {
    /// A name, MAC address or IP address [default: the fabric]
    #[arg(value_name = "MACHINE")]
    machine: Option<String>,
    /// The file, or - for standard output [default: a new file here]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let target = &args.target;
    let is_printed = args.output.as_deref() == Some(Path::new("-"));
    ensure!(
        !(is_printed && target.common.json),
        "--json names the file that was written: leave out `--output -`"
    );
    let mut document = Document::default();
    let fleet = target.node.ask_fleet::<Changes>(Query::Changes { since: None, wait: 0 });
    let fleet = document.take("all that the nodes know", fleet);
    let mut subject = args.machine.clone();
    match (&fleet, &args.machine) {
        (Some(fleet), Some(word)) => {
            let explanation = explain::one(&target.node, fleet, word)?;
            subject = Some(explanation.machine.label().to_owned());
            machine::add(&mut document, target, &explanation);
            add_commands(&mut document, target, &[&["status"]]);
        }
        (Some(fleet), None) => add_fabric(&mut document, target, fleet),
        (None, _) => add_commands(&mut document, target, &[&["image", "ls"]]),
    }
    machine::add_this_computer(&mut document, target, fleet.is_some());

    let time = utc(operator::publish::now().unwrap_or(0));
    let about = subject.as_deref().unwrap_or("the fabric");
    let title = format!("Report about {about}, written at {time} by bootfabric {}", model::version::text());
    let redactor = secrets::redactor(target, fleet.as_ref().and(subject.as_deref()));
    let text = redactor.apply(&document.text(&title));
    if is_printed {
        return print_line(&text);
    }
    let path = args.output.clone().unwrap_or_else(|| file_name(subject.as_deref(), &time));
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
    file.and_then(|mut file| writeln!(file, "{text}"))
        .with_context(|| format!("cannot write {} (name another file with --output)", path.display()))?;
    let missing: Vec<String> = document.missing().iter().map(|line| redactor.apply(line)).collect();
    if target.common.json {
        return print_json(&serde_json::json!({ "file": path, "missing": missing }));
    }
    for line in missing {
        eprintln!("Not collected: {line}");
    }
    eprintln!("Read the file before you send it: it has names, addresses and serial numbers.");
    print_line(&path.display().to_string())
}

fn file_name(subject: Option<&str>, time: &str) -> PathBuf {
    let plain =
        |text: &str| text.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-', "");
    format!("bootfabric-report-{}-{}.txt", plain(subject.unwrap_or("fabric")), plain(time)).into()
}

fn add_fabric(document: &mut Document, target: &TargetArgs, fleet: &Changes) {
    let mut commands: Vec<&[&str]> =
        vec![&["status"], &["config", "status"], &["image", "ls"], &["status", "--long"]];
    if fleet.overview.as_ref().is_some_and(|overview| !overview.rollouts.is_empty()) {
        commands.push(&["rollout", "status"]);
    }
    if fleet.machines.len() <= MAX_MACHINES {
        commands.push(&["hardware"]);
    } else {
        document.lacks("the hardware", "the fabric has too many machines: name one");
    }
    add_commands(document, target, &commands);

    // Add details about this computer, if it is a machine, and about the machines with the first problems.
    let problems = fleet.overview.iter().flat_map(|overview| &overview.problems).take(MAX_EXPLAINED);
    let own = fleet.overview.as_ref().map(|overview| &overview.node);
    let is_this = |machine: &&Machine| Some(&machine.name) == own && machine.state != State::Operator;
    let mut ids: Vec<&String> =
        fleet.machines.iter().filter(is_this).map(|machine| &machine.id).take(1).collect();
    for problem in problems {
        if !ids.contains(&&problem.machine) {
            ids.push(&problem.machine);
        }
    }
    for id in ids {
        let explanation = target.node.ask_fleet::<Explanation>(Query::Machine { name: id.clone() });
        if let Some(explanation) = document.take(&format!("the explanation of {id}"), explanation) {
            machine::add(document, target, &explanation);
        }
    }
}

/// Runs commands of this program at the same time, and adds what they print. Each has its own timeout.
fn add_commands(document: &mut Document, target: &TargetArgs, commands: &[&[&str]]) {
    let start = |words: &[&str]| {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(words).arg("--state").arg(&target.node.state);
        for (option, path) in [("--fabric", &target.common.fabric), ("--store", &target.common.store)] {
            // `status` asks only the node.
            if let Some(path) = path.as_ref().filter(|_| words.first() != Some(&"status")) {
                command.arg(option).arg(path);
            }
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    };
    let children: Vec<_> = commands.iter().map(|words| start(words)).collect();
    for (words, child) in commands.iter().zip(children) {
        let output = child.and_then(std::process::Child::wait_with_output);
        document.add_output(&format!("bootfabric {}", words.join(" ")), output);
    }
}
