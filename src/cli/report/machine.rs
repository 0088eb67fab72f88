//! The sections of a report about one machine, and about the computer that writes it.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use anyhow::Context;
use config::configuration::names::fold;
use fleet::explain::Explanation;
use fleet::terminal;
use linux::mac::Mac;
use linux::pstore::Crash;
use machine::hardware::lldp::Listener;
use machine::hardware::{Detail, Hardware, name_cards};
use model::paths::CRASH;
use model::secrets::Redactor;
use model::text::Table;
use node::control::{Outcome, Request, ask_node};
use node::peers::diagnostics::{Diagnostics, TIMEOUT, Trace};
use node::peers::hardware::Report;
use serde::de::DeserializeOwned;

use super::add_commands;
use super::document::Document;
use crate::cli::target::TargetArgs;

/// The name of the computer that writes the report.
const THIS_COMPUTER: &str = "this computer";
/// The arguments with which `journalctl` prints the end of the node's log.
const JOURNAL: [&str; 6] = ["--unit", "bootfabric", "--boot", "--lines", "300", "--no-pager"];

/// Adds all that the nodes know about a machine.
pub(super) fn add(document: &mut Document, target: &TargetArgs, explanation: &Explanation) {
    let machine = &explanation.machine;
    let name = machine.label();
    document.add(&format!("{name}: state"), &terminal::explanation(explanation).join("\n"));
    match machine.id.parse() {
        Ok(mac) => {
            let diagnostics = ask(target, &Request::Diagnostics { mac: Some(mac) });
            match document.take(&format!("the kernel command line and logs of {name}"), diagnostics) {
                Some(diagnostics) => add_diagnostics(document, name, &diagnostics),
                None => add_kernel_args(document, target, name),
            }
            if let Some(hardware) = document.take(&format!("the hardware of {name}"), hardware(target, mac)) {
                add_hardware(document, name, &hardware, Detail::Full);
            }
            let trace = ask(target, &Request::Trace { mac });
            if let Some(trace) = document.take(&format!("the packets of {name}"), trace) {
                add_trace(document, name, &trace);
            }
        }
        Err(_) => {
            document.lacks(&format!("the logs and packets of {name}"), "its MAC address is unknown");
        }
    }
    if let Some(log) = &explanation.log {
        let what = if log.crash { "crash" } else { "failed boot" };
        document.add(&format!("{name}: log of its {what}"), &log.lines.join("\n"));
    }
    // The version that the machine runs, else the one that it would boot.
    let running = machine.image.split_once(' ').map(|(image, version)| format!("{image}@{version}"));
    let next = explanation.boots.as_ref().map(|boots| boots.image.clone());
    if let Some(image) = running.or(next).filter(|image| image.contains('@') && !image.starts_with('-')) {
        let arch = machine.arch.map_or_default(|arch| format!("/{arch}"));
        add_commands(document, target, &[&["image", "show", &format!("{image}{arch}")]]);
    }
}

/// Adds what this computer knows about itself. Only a node that runs has events.
pub(super) fn add_this_computer(document: &mut Document, target: &TargetArgs, has_node: bool) {
    let state = &target.node.state;
    let asked = has_node.then(|| ask(target, &Request::Diagnostics { mac: None }));
    let asked = asked.and_then(|answer| document.take("the events of this computer's node", answer));
    let diagnostics = asked.unwrap_or_else(|| Diagnostics::read(state));
    add_diagnostics(document, THIS_COMPUTER, &diagnostics);

    let is_machine = !diagnostics.kernel_cmdline.is_empty();
    let mut hardware = Hardware::read(&mut Listener::new(""));
    name_cards(hardware.cards.iter_mut());
    add_hardware(document, THIS_COMPUTER, &hardware, if is_machine { Detail::Full } else { Detail::Shared });
    if let Ok(saved) = std::fs::read(state.join(CRASH))
        && let Ok(Crash { lines, .. }) = serde_json::from_slice(&saved)
    {
        document.add(&format!("{THIS_COMPUTER}: log of its crash"), &lines.join("\n"));
    }
    if linux::kexec::has_systemd() {
        let output = Command::new("journalctl").args(JOURNAL).stdin(Stdio::null()).output();
        document.add_output(&format!("journalctl {}", JOURNAL.join(" ")), output);
    }
}

fn ask<T: DeserializeOwned>(target: &TargetArgs, request: &Request) -> anyhow::Result<T> {
    match ask_node::<Outcome<T>>(&target.node.state, request, Some(2 * TIMEOUT)) {
        Ok(outcome) => outcome.map_err(anyhow::Error::msg),
        // A node closes the connection after a request that it does not know.
        Err(error) => {
            Err(error.context("the node gave no answer; if it is old, run `bootfabric node upgrade`"))
        }
    }
}

fn hardware(target: &TargetArgs, mac: Mac) -> anyhow::Result<Hardware> {
    let mut reports: Vec<Report> = ask(target, &Request::Hardware { macs: vec![mac.to_string()] })?;
    let Report { hardware, problem, .. } = reports.pop().context("the node gave no inventory")?;
    hardware.context(problem)
}

/// Adds the configuration's part of a machine's kernel command line. `image show` prints the image's part.
fn add_kernel_args(document: &mut Document, target: &TargetArgs, name: &str) {
    let configuration = target.open().and_then(|fabric| fabric.configuration(&fabric.settings()?));
    if let Some(configuration) = document.take("the configuration", configuration) {
        let arguments = configuration.kernel_args(Some(name));
        let mut redactor = Redactor::default();
        redactor.add_kernel_cmdline(arguments);
        document.add(&format!("{name}: kernel arguments of the configuration"), &redactor.apply(arguments));
    }
}

fn add_hardware(document: &mut Document, name: &str, hardware: &Hardware, detail: Detail) {
    let mut table = Table::default();
    for (label, text) in hardware.lines(detail) {
        table.row(&[&label, &text]);
    }
    document.add(&format!("{name}: hardware"), &table.lines().join("\n"));
}

fn add_diagnostics(document: &mut Document, name: &str, diagnostics: &Diagnostics) {
    let Diagnostics { program, kernel, kernel_cmdline, boot_log, agent_log, events, missing } = diagnostics;
    document.add(&format!("{name}: versions"), &format!("bootfabric {program}\n{kernel}"));
    for (title, text) in [
        ("kernel command line", kernel_cmdline),
        ("log of the kernel and the first stage", boot_log),
        ("log of the first stage's agent", agent_log),
        ("last events of its node", events),
    ] {
        // Skip duplicates: "this computer" may be a machine whose logs are in the report already.
        if name != THIS_COMPUTER || !document.has(text) {
            document.add(&format!("{name}: {title}"), text);
        }
    }
    for (what, why) in missing {
        document.lacks(&format!("{what} on {name}"), why);
    }
}

fn add_trace(document: &mut Document, name: &str, trace: &Trace) {
    let ago = |millis: u64| format!("{}.{:03} s ago", millis / 1000, millis % 1000);
    let mut steps = Table::default().right(&[0]);
    for (node, step) in &trace.steps {
        steps.row(&[&ago(step.age_millis), node, &step.text]);
    }
    document
        .add(&format!("{name}: DHCP, TFTP and HTTP, by the node that answered"), &steps.lines().join("\n"));
    let mut packets = Table::default().right(&[0]);
    for packet in &trace.packets {
        packets.row(&[&ago(packet.age_millis), &packet.text]);
    }
    document
        .add(&format!("{name}: DHCP packets, as {} saw them", trace.witness), &packets.lines().join("\n"));

    let what = format!("the packets of {name}");
    if trace.steps.is_empty() && trace.packets.is_empty() {
        document.lacks(&what, "no node remembers any: boot it again, and then write another report");
    }
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (node, why) in &trace.silent {
        by_reason.entry(why).or_default().push(node);
    }
    for (why, nodes) in by_reason {
        document.lacks(&format!("{what} that {} saw", fold(nodes)), why);
    }
    if trace.left_out > 0 {
        document.lacks(&format!("{what} that {} distant nodes saw", trace.left_out), "they were not asked");
    }
}
