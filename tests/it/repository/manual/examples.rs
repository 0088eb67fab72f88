//! Runs the program's own checks on each configuration, recipe and lab file of the manual.
//!
//! `context.toml` has what the examples assume, but do not show.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::process::Output;

use serde::Deserialize;
use toml::{Table, Value};

use super::blocks::{Block, Kind, Page, assert_none, pages, with_values};
use super::commands::calls;
use super::{files, root};
use testkit::operator::Operator;

/// Top-level keys that only a recipe has, and those that only a lab file has. All other TOML must be a configuration.
const OF_RECIPES: [&str; 7] =
    ["suite", "packages", "components", "repositories", "kernel", "shim", "cmdline"];
const OF_LABS: [&str; 6] = ["switch", "host", "machine", "router", "site", "twin"];

/// A lab that builds the recipe `example.toml`. `lab validate` reads a recipe as `image build` does, and downloads nothing.
const LAB_OF_RECIPE: &str =
    "image.example.source = 'example.toml'\nswitch.core = {}\nhost.a = { switch = 'core', node = true }";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Context {
    /// The files that examples name, with their contents.
    files: BTreeMap<String, String>,
    /// Whole files, by some text of the fragment that takes the place of their `…`.
    fragments: BTreeMap<String, String>,
}

fn context() -> Context {
    toml::from_str(include_str!("context.toml")).unwrap()
}

/// Somebody who follows pages from top to bottom, in one directory.
pub(super) struct Reader {
    pub(super) operator: Operator,
    /// The options of `bootfabric init`.
    init: Vec<String>,
    context: Context,
}

impl Reader {
    pub(super) fn new(init: &[String]) -> Self {
        let operator = Operator::with_fabric(&shlex::try_join(init.iter().map(String::as_str)).unwrap());
        // The tutorial's lab names this directory.
        operator.shell("ln -s home fabric");
        Self { operator, init: init.to_vec(), context: context() }
    }

    /// Checks the TOML of a block. `template` is the next template of the page.
    fn check_toml(&self, shown: &str, template: Option<&str>) -> Result<(), String> {
        let mut text = with_values(shown);
        if let Some((_, whole)) = self.context.fragments.iter().find(|(words, _)| shown.contains(*words)) {
            text = whole.replace('…', &text);
        }
        let table: Table = toml::from_str(&text).map_err(|error| error.to_string())?;
        let lists_files = table.get("files").is_some_and(Value::is_array);
        if lists_files || OF_RECIPES.iter().any(|key| table.contains_key(*key)) {
            if !table.contains_key("suite") && !table.contains_key("from") {
                text.insert_str(0, "suite = 'trixie'\n");
            }
            self.save("", "example.toml", &text);
            self.check_lab(LAB_OF_RECIPE)
        } else if OF_LABS.iter().any(|key| table.contains_key(*key)) {
            self.check_lab(&text)
        } else if table.contains_key("changes") {
            self.check_policy(&text)
        } else {
            self.check_configuration(&text, &table, template)
        }
    }

    /// Writes an example into `directory`, with the files that it names.
    fn save(&self, directory: &str, name: &str, text: &str) {
        self.operator.write(&format!("{directory}{name}"), text);
        for (name, content) in self.context.files.iter().filter(|(name, _)| text.contains(*name)) {
            self.operator.write(&format!("{directory}{name}"), content);
        }
    }

    /// `approve` reads its policy before its proposal.
    fn check_policy(&self, text: &str) -> Result<(), String> {
        self.save("", "policy.toml", text);
        let said = self.operator.refused("approve --policy policy.toml /dev/null").unwrap();
        if said.contains("the proposal is empty") { Ok(()) } else { Err(said) }
    }

    fn check_lab(&self, text: &str) -> Result<(), String> {
        self.save("", "lab.toml", text);
        self.validate(&["lab.toml"])
    }

    /// Runs `lab validate`. Its last step compares the lab with this computer, which may lack an emulator or memory.
    fn validate(&self, files: &[&str]) -> Result<(), String> {
        let output = self.operator.command("lab validate").args(files).output().unwrap();
        let is_about_computer = ["bootfabric: this computer lacks ", "bootfabric: the machines need "];
        match verdict(&output) {
            Err(why) if is_about_computer.iter().any(|start| why.starts_with(start)) => Ok(()),
            other => other,
        }
    }

    /// Writes an example as the directory `cluster`.
    pub(super) fn write_configuration(
        &self,
        text: &str,
        table: &Table,
        template: Option<&str>,
    ) -> Result<(), String> {
        let directory = self.operator.path("cluster");
        if directory.exists() {
            fs::remove_dir_all(directory).unwrap();
        }
        self.save("cluster/", "cluster.toml", text);
        self.operator.write("cluster/machines.toml", machines_for(table));
        for name in values_of(table, "template") {
            self.operator.write(&format!("cluster/{name}"), template.ok_or("no template follows")?);
        }
        Ok(())
    }

    fn check_configuration(&self, text: &str, table: &Table, template: Option<&str>) -> Result<(), String> {
        self.write_configuration(text, table, template)?;
        // With `--subnet` the check needs no fabric, so the images need not be built.
        let subnet = self.init.iter().skip_while(|word| *word != "--subnet").nth(1);
        let mut words =
            vec!["config", "check", "cluster", "--subnet", subnet.map_or("10.77.0.0/22", String::as_str)];
        let has_secrets = ["secret", "encrypted"].iter().any(|key| !values_of(table, key).is_empty());
        if has_secrets || self.init.iter().any(|word| word == "--private") {
            words.push("--private");
        }
        verdict(&self.operator.command("").args(words).output().unwrap())
    }

    /// Imports a list of machines. The import fails if `config check` would refuse a row.
    fn check_csv(&self, text: &str) -> Result<(), String> {
        self.operator.write("list.csv", text);
        verdict(&self.operator.run("config import list.csv --bmc-user admin"))
    }

    fn check_prometheus(&self, text: &str) -> Result<(), String> {
        self.operator.write("prometheus.yml", text);
        fs::copy(root().join("docs/examples/alerts.yml"), self.operator.path("alerts.yml")).unwrap();
        verdict(&self.operator.tool("promtool").args(["check", "config", "prometheus.yml"]).output().unwrap())
    }
}

fn verdict(output: &Output) -> Result<(), String> {
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// Returns the list of machines for an example that leaves it out: most checks look only at what a machine gets.
///
/// It has the machines that the example names, one for each group, and one without a group.
fn machines_for(example: &Table) -> String {
    let names = |key: &str| example.get(key).and_then(Value::as_table).into_iter().flatten();
    let lists_machines = names("node").any(|(_, node)| node.get("mac").or(node.get("group")).is_some());
    if lists_machines {
        return String::new();
    }
    let mut sections = vec!["[node.plain]".to_owned()];
    for (name, _) in names("node").filter(|(name, _)| !name.contains('[')) {
        sections.push(format!("[node.{name}]"));
    }
    let lists = names("group").filter_map(|(_, group)| group.get("nodes")?.as_str());
    let members: std::collections::BTreeSet<_> =
        lists.flat_map(|list| config::configuration::names::expand(list).unwrap()).collect();
    sections.extend(members.iter().map(|name| format!("[node.{name}]")));
    for ((group, _), number) in names("group").zip(201..) {
        sections.push(format!("[node.m{number}]\ngroup = '{group}'\naddress = '10.77.0.{number}'"));
    }
    let mut text = String::new();
    for (number, section) in sections.iter().enumerate() {
        writeln!(text, "{section}\nmac = '02:00:00:00:00:{number:02x}'").unwrap();
    }
    text
}

/// Returns the strings that `key` has in any table.
pub(super) fn values_of<'a>(table: &'a Table, key: &str) -> Vec<&'a str> {
    let mut values = Vec::from_iter(table.get(key).and_then(Value::as_str));
    for inner in table.values().filter_map(Value::as_table) {
        values.extend(values_of(inner, key));
    }
    values
}

/// Checks that a script is one of the files that have a lab file beside them.
fn check_steps(text: &str) -> Result<(), String> {
    let is_file = files("docs", "steps").iter().any(|file| fs::read_to_string(file).unwrap() == text);
    if is_file { Ok(()) } else { Err("no script in docs/examples/lab has this text".into()) }
}

/// Checks that a template is rendered with one of the `earlier` blocks, which follow the previous template.
fn check_template(earlier: &[Block]) -> Result<(), String> {
    let mut candidates = earlier.iter().rev().take_while(|block| block.kind != Kind::Template);
    let is_named = candidates.any(|block| block.kind == Kind::Toml && block.text.contains("template"));
    if is_named { Ok(()) } else { Err("no configuration before it has a `template`".into()) }
}

/// Returns the options of the first `bootfabric init` of a page.
fn options_of_init(blocks: &[Block]) -> Vec<String> {
    let scripts = blocks.iter().filter(|block| block.kind == Kind::Shell);
    let mut lines = scripts.flat_map(|block| calls(&block.text, "bootfabric"));
    let init = lines.find(|words| words.first().is_some_and(|word| word == "init"));
    init.map_or_default(|words| words[1..].to_vec())
}

/// Returns the examples that fail their check, each with the reason.
fn failures(pages: &[Page]) -> Vec<String> {
    // Creating a fabric takes ten times as long as a check, so pages with the same `init` share one.
    let mut readers = BTreeMap::new();
    let mut failures = Vec::new();
    for blocks in pages.iter().map(Page::blocks) {
        let reader = readers.entry(options_of_init(&blocks)).or_insert_with_key(|init| Reader::new(init));
        failures.extend(failures_in_page(reader, &blocks));
    }
    failures
}

fn failures_in_page(reader: &Reader, blocks: &[Block]) -> Vec<String> {
    let mut failures = Vec::new();
    for (at, block) in blocks.iter().enumerate() {
        let template = blocks[at..].iter().find(|later| later.kind == Kind::Template);
        let checked = match block.kind {
            Kind::Toml => reader.check_toml(&block.text, template.map(|block| block.text.as_str())),
            Kind::Template => check_template(&blocks[..at]),
            Kind::Steps => check_steps(&block.text),
            Kind::Csv => reader.check_csv(&block.text),
            Kind::Yaml if block.text.contains("scrape_configs:") => reader.check_prometheus(&block.text),
            _ => Ok(()),
        };
        if let Err(why) = checked {
            failures.push(format!("{}: {why}", block.place));
        }
    }
    failures
}

#[test]
fn every_file_that_a_page_shows_passes_its_check() {
    assert_none(&failures(&pages()));
}

#[test]
fn every_file_beside_the_pages_passes_its_check() {
    let reader = Reader::new(&[]);
    let scripts = files("docs", "steps");
    let mut failures = Vec::new();
    for script in &scripts {
        let lab = script.with_extension("toml");
        if let Err(why) = reader.validate(&[lab.to_str().unwrap(), script.to_str().unwrap()]) {
            failures.push(format!("{}: {why}", script.display()));
        }
    }
    for file in files("docs", "toml").iter().filter(|file| !file.with_extension("steps").exists()) {
        if let Err(why) = reader.check_toml(&fs::read_to_string(file).unwrap(), None) {
            failures.push(format!("{}: {why}", file.display()));
        }
    }
    assert!(!scripts.is_empty());
    assert_none(&failures);
}

#[test]
fn the_context_has_nothing_that_no_example_needs() {
    let blocks: Vec<_> =
        pages().iter().flat_map(Page::blocks).filter(|block| block.kind == Kind::Toml).collect();
    let context = context();
    for name in context.files.keys().chain(context.fragments.keys()) {
        assert!(blocks.iter().any(|block| block.text.contains(name)), "{name}");
    }
}

#[test]
fn a_wrong_example_would_be_found() {
    let reader = Reader::new(&[]);
    for (text, reason) in [
        ("[al]\ntimezone = 'UTC'", "`all`"),
        ("[all]\nfiles.'/etc/a'.source = 'nowhere'", "nowhere"),
        ("[group.g]\nfiles.'/a'.template = 'a'\n```\n```jinja\n{{ node.nmae }}", "node.nmae"),
        ("packages = ['a b']", "not the name of a package"),
        // A mistake counts even if this computer cannot run the lab.
        (
            "image.a.source = 'nowhere'\nswitch.s = {}\nhost.h = { switch = 's', node = true }\n\
             machine.a = { switch = 's', arch = 'arm64', memory = '900G' }",
            "nowhere",
        ),
    ] {
        let page = Page { name: "page.md".into(), text: format!("```toml\n{text}\n```") };
        let failures = failures_in_page(&reader, &page.blocks());
        assert!(failures.len() == 1 && failures[0].contains(reason), "{text}: {failures:?}");
    }
}
