//! Nothing that the documents of the last release show may disappear. `tests/released/interface.txt` lists that.
//! Each line there is one fact:
//!
//! | line | means |
//! |---|---|
//! | `command image ls` | the command exists |
//! | `flag up --interface=VALUE` | it has the flag; a word in lower case is one of its choices |
//! | `event JSON` | the event has these fields |
//! | `kernel bootfabric.root` | the kernel argument is known |
//! | `field all.users.*.uid` | the configuration has the field |
//! | `make test` | the Makefile has the target |
//! | `exit`, `json`, `route`, `metric` | the [tour](super::tour) sees this exit code, JSON field, route or metric |

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use model::event::Event;
use serde_json::{Value, json};

use super::{data, tour};
use testkit::operator::{Operator, each};
use testkit::this_program;

pub(crate) type Lines = BTreeSet<String>;

/// Commands and flags that no help lists, but that scripts or the services of booted machines use.
const UNLISTED_COMMANDS: [&str; 7] =
    ["agent", "config ls", "lab ls", "rollout ls", "disk-install", "machines", "rollout pause"];
const UNLISTED_FLAGS: [&str; 1] = ["inventory --list"];
/// The routes that only members get since 0.6.0, as the changelog says.
const FOR_MEMBERS: [&str; 3] = ["route /blob/BLOB", "route /status", "json /status "];
/// What is gone since 0.6.0. The changelog has the step to take.
const REMOVED: [&str; 1] = ["flag config set --retry"];

#[test]
fn everything_that_was_released_is_still_there() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let (open, private) = std::thread::scope(|scope| {
        let private = scope.spawn(|| tour::run(program, true));
        (tour::run(program, false), private.join().unwrap())
    });
    let (Some(open), Some(private)) = (open?, private?) else { return Ok(()) };
    let operator = &open.operator;
    let mut seen = &open.seen | &private.seen;
    seen.extend(command_line(operator));
    seen.extend(fields(operator));
    seen.extend(make_targets(Path::new(env!("CARGO_MANIFEST_DIR")))?);

    let released: Lines = fs::read_to_string(data("interface.txt"))?.lines().map(str::to_owned).collect();
    let mut gone = Vec::from_iter(&released - &seen);
    gone.retain(|line| {
        !is_there(line, operator, &seen)
            && !FOR_MEMBERS.iter().any(|start| line.starts_with(start))
            && !REMOVED.contains(&line.as_str())
    });
    ensure!(gone.is_empty(), "released, but gone:\n{}", gone.join("\n"));

    for invented in [
        "command image invented",
        "flag image ls --invented",
        "flag image ls --json=VALUE",
        "flag lab try --network=invented",
        "kernel bootfabric.invented",
        r#"event {"event":"peer-down","node":"","invented":""}"#,
        "json status .invented any",
    ] {
        ensure!(!is_there(invented, operator, &seen), "this test would not miss `{invented}`");
    }
    Ok(())
}

/// Whether a fact holds that the program does not list, such as a hidden alias.
fn is_there(line: &str, operator: &Operator, seen: &Lines) -> bool {
    let says = |words: String, refusals: &[&str]| {
        let message = String::from_utf8_lossy(&operator.run(&words).stderr).into_owned();
        refusals.iter().any(|refusal| message.contains(refusal))
    };
    match line.split_once(' ').unwrap_or_default() {
        ("command", words) => operator.help(words).is_some(),
        ("flag", words) if words.ends_with("=VALUE") => {
            !says(format!("{words} --help"), &["unexpected argument", "unexpected value", "unrecognized"])
        }
        ("flag", words) => operator.help(words).is_some(),
        ("kernel", key) => !says(format!("image set test --cmdline {key}"), &["is unknown"]),
        ("event", sample) => {
            let sample: Value = serde_json::from_str(sample).unwrap();
            let event = serde_json::from_value::<Event>(sample.clone());
            event.is_ok_and(|event| contains(&json!(event), &sample))
        }
        ("json", _) => line.strip_suffix(" any").is_some_and(|path| {
            let is_below = |rest: &str| rest.starts_with([' ', '.', '[']);
            seen.iter().any(|line| line.strip_prefix(path).is_some_and(is_below))
        }),
        _ => false,
    }
}

/// Whether `whole` is `part`, apart from additional fields.
fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(name, value)| contains(&whole[name], value)),
        Value::Array(all) => all.iter().enumerate().all(|(n, value)| contains(&whole[n], value)),
        other => whole == other,
    }
}

/// Returns what the operator's program and its `source` directory declare.
pub(super) fn declared(operator: &Operator, source: &Path) -> anyhow::Result<Lines> {
    let mut all = &command_line(operator) | &fields(operator);
    all.extend(make_targets(source)?);
    all.extend(events(&fs::read_to_string(source.join("src/model/event.rs"))?)?);
    all.extend(kernel_arguments(&fs::read_to_string(source.join("src/model/kernel_cmdline.rs"))?)?);
    let unlisted = UNLISTED_FLAGS.into_iter().map(|flag| format!("flag {flag}"));
    all.extend(unlisted.filter(|line| is_there(line, operator, &Lines::new())));
    Ok(all)
}

/// Reads all commands and flags from the help texts.
fn command_line(operator: &Operator) -> Lines {
    let mut all = Lines::new();
    let mut commands: Vec<String> = UNLISTED_COMMANDS.into_iter().chain([""]).map(Into::into).collect();
    while let Some(command) = commands.pop() {
        let Some(help) = operator.help(&command) else { continue };
        let mut add = |kind: &str, rest: &str| {
            all.insert([kind, &command, rest].join(" ").split_whitespace().collect::<Vec<_>>().join(" "));
        };
        if !command.is_empty() {
            add("command", "");
        }
        let mut section = "";
        let mut option = "";
        for line in help.lines().filter(|line| !line.is_empty()) {
            let indent = line.len() - line.trim_start().len();
            let words: Vec<&str> = line.trim_start().split("  ").next().unwrap_or("").split(' ').collect();
            match (section, indent) {
                (_, 0) if crate::repository::manual::is_heading_of_commands(line) => section = "Commands:",
                (_, 0) => section = line,
                ("Commands:", 2) if words[0] != "help" => commands.push(format!("{command} {}", words[0])),
                ("Options:", 2 | 6) if words[0].starts_with('-') => {
                    let value = if words.iter().any(|word| word.starts_with('<')) { "=VALUE" } else { "" };
                    for flag in words.iter().filter(|word| word.starts_with('-')) {
                        option = flag.trim_end_matches([',', '.']);
                        if !["-h", "--help", "-v", "--verbose"].contains(&option) || command.is_empty() {
                            add("flag", &format!("{option}{value}"));
                        }
                    }
                }
                _ => {}
            }
            // Choices are on one line, or in a list with explanations.
            let on_one_line =
                line.split_once("[possible values: ").and_then(|(_, rest)| rest.split_once(']'));
            let listed = line.trim_start().strip_prefix("- ").and_then(|rest| rest.split_once(':'));
            for (choices, _) in on_one_line.or(listed).filter(|_| section == "Options:").into_iter() {
                choices.split(", ").for_each(|choice| add("flag", &format!("{option}={choice}")));
            }
        }
    }
    all
}

/// Reads the fields of the configuration from `config schema`.
fn fields(operator: &Operator) -> Lines {
    fn walk(root: &Value, schema: &Value, path: &str, all: &mut Lines) {
        let named = schema["$ref"].as_str().and_then(|name| root.pointer(name.trim_start_matches('#')));
        let parts = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|kind| each(&schema[kind]));
        parts.chain(named).for_each(|part| walk(root, part, path, all));
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            all.insert(format!("field {path}{name}"));
            walk(root, field, &format!("{path}{name}."), all);
        }
        if schema["additionalProperties"].is_object() {
            walk(root, &schema["additionalProperties"], &format!("{path}*."), all);
        }
    }
    let schema = serde_json::from_slice(&operator.run("config schema").stdout).unwrap_or_default();
    let mut all = Lines::new();
    walk(&schema, &schema, "", &mut all);
    all
}

fn make_targets(source: &Path) -> anyhow::Result<Lines> {
    let text = fs::read_to_string(source.join("Makefile"))?;
    // `make help` lists the targets that have a comment.
    let names =
        text.lines().filter(|line| line.contains("##")).filter_map(|line| Some(line.split_once(':')?.0));
    let targets = names.filter(|name| name.bytes().all(|byte| byte.is_ascii_lowercase()));
    Ok(targets.map(|name| format!("make {name}")).collect())
}

/// Returns the keys that the function `take` matches in the source text of `kernel_cmdline.rs`.
fn kernel_arguments(source: &str) -> anyhow::Result<Lines> {
    let (_, rest) = source.split_once("fn take(").context("kernel_cmdline.rs has no function take")?;
    let lines = rest.lines().take_while(|line| *line != "    }").map(str::trim);
    let patterns = lines.filter_map(|line| Some(line.split_once(" => ")?.0));
    // A guard compares the value.
    let patterns = patterns.filter_map(|pattern| pattern.split(" if ").next());
    let keys = patterns.flat_map(|pattern| pattern.split('"').skip(1).step_by(2));
    Ok(keys.map(|key| format!("kernel bootfabric.{key}")).collect())
}

/// Returns a sample of each variant of `Event` in the source text of `event.rs`.
pub(crate) fn events(source: &str) -> anyhow::Result<Lines> {
    let (_, rest) = source.split_once("pub enum Event {\n").context("event.rs has no enum Event")?;
    let mut samples: Vec<Value> = Vec::new();
    for line in rest.lines().take_while(|line| *line != "}").map(str::trim) {
        if line.starts_with(char::is_uppercase) {
            let words = line.trim_end_matches([' ', '{', ',']).chars();
            let name: String =
                words.flat_map(|c| c.is_uppercase().then_some('-').into_iter().chain([c])).collect();
            samples.push(json!({ "event": name[1..].to_lowercase() }));
        } else if let Some((field, kind)) =
            line.split_once(": ").filter(|_| line.starts_with(char::is_lowercase))
        {
            samples.last_mut().context("a field without an event")?[field] =
                sample(kind.trim_end_matches(','))?;
        }
    }
    Ok(samples.iter().map(|sample| format!("event {sample}")).collect())
}

fn sample(kind: &str) -> anyhow::Result<Value> {
    Ok(match kind.strip_suffix('>').and_then(|kind| kind.split_once('<')).unwrap_or((kind, "")) {
        ("Option", inner) => sample(inner)?,
        ("Vec", inner) => json!([sample(inner)?]),
        ("String", _) => json!("text"),
        ("bool", _) => json!(true),
        ("u8" | "u16" | "u32" | "u64" | "usize", _) => json!(1),
        ("Ipv4Addr", _) => json!("10.77.0.1"),
        ("Ipv6Addr", _) => json!("fd77::a4d:1"),
        ("Route", _) => json!("swarm"),
        ("Source", _) => json!({ "node": "text", "address": "text", "bytes": 1 }),
        _ => bail!("add a sample of the type {kind} here"),
    })
}
