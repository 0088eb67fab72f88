//! The page of real nodes in a real browser.

use anyhow::{Context, ensure};
use testkit::link::*;

use super::browser::Browser;
use super::explain::boot;

/// A reason for a failure that would run if it were markup.
const HOSTILE: &str = "<img src=x onerror=\"document.title='hacked'\">";

#[test]
fn the_page_is_complete_keeps_text_as_text_and_outlives_its_node() -> anyhow::Result<()> {
    let Some(link) = Link::new("browser")? else { return Ok(()) };
    let mut browser = Browser::start(&link.host("desk", "10.77.0.9/22")?)?;
    let nodes = link.nodes(&link.make_home("browser", POOL)?, 2)?;
    browser.open("http://10.77.0.1/")?;
    browser.shows("#sentence", "No machine has booted yet.")?;
    browser.shows("#map", "node2")?;
    browser.until("document.getElementById('by').value === 'group'")?;

    let report =
        format!("/report/root/{}", HOSTILE.bytes().map(|byte| format!("%{byte:02x}")).collect::<String>());
    boot(&link, &Farm::new(&link.host("clients", CLIENTS)?)?, 1, &PXE_CLIENT, &[&report])?;
    browser.shows("#sentence", "02:bf:00:00:00:01 failed in the phase root")?;
    browser.shows("#problems", HOSTILE)?;
    browser.shows("#problems", "sudo bootfabric explain 02:bf:00:00:00:01")?;
    browser.shows("#booting", "First stage")?;
    browser.shows("#events", "failed in the phase root")?;

    // With the keyboard alone: search, go to the map, open the machine, and return.
    for key in ["/", "b", "f", ":", "0", "0", ":", "0", "0", "Tab", "Tab", "Tab", "End", "Enter"] {
        browser.press(key)?;
    }
    browser.shows("#machine", "No node that is online has this image")?;
    browser.shows("#machine", HOSTILE)?;
    browser.press("Escape")?;
    browser.until("document.activeElement.id === 'map' && location.hash === '#search=bf%3A00%3A00'")?;
    ensure!(
        browser.value("document.images.length === 0 && document.title.startsWith('(1) browser')")? == true
    );
    ensure!(browser.errors().is_empty(), "{:?}", browser.errors());

    nodes[0].process.kill()?;
    browser.shows("#link", "Live from node2")?;
    browser.shows("#problems", HOSTILE)?;
    // The page may have tried the second node before, if a request failed.
    let requests = browser.requests();
    let is_node = |url: &&str| {
        url.starts_with("http://10.77.0.1/") || url.starts_with("http://10.77.0.2/") && url.contains(".json?")
    };
    ensure!(requests.iter().all(is_node), "{requests:?}");
    nodes[1].process.kill()?;
    browser.shows("#link", "node2 does not answer")?;
    browser.shows("body > .old", "Out of date")
}

#[test]
fn a_conflict_of_two_operators_ends_with_the_command_that_the_page_shows() -> anyhow::Result<()> {
    let Some(link) = Link::new("browser")? else { return Ok(()) };
    let mut browser = Browser::start(&link.host("desk", "10.77.0.9/22")?)?;
    let ann = link.operator_with_image("")?;
    let bob = link.colleague_of(&ann, "bob")?;
    ann.set_configuration("all.timezone = 'Europe/Oslo'")?;
    bob.set_configuration("all.timezone = 'Europe/Rome'")?;
    let _nodes = [ann.up(&link, "ann", 1)?, bob.up(&link, "bob", 2)?];
    let conflicts = ann.wait("conflict ls", |all| all[0].is_object())?;
    let id = conflicts[0]["lost"]["id"].as_str().context("no id")?;

    browser.open("http://10.77.0.1/")?;
    browser.shows("#problems", &format!("Lost change {id}"))?;
    let line = browser.value("document.querySelectorAll('#problems .command code')[1].textContent")?;
    ann.done(line.as_str().and_then(|line| line.strip_prefix("sudo bootfabric ")).context("no command")?)?;
    browser.until("!probes.text('#problems').includes('Lost change')")
}
