//! Looks up users and groups with getent(1), because the node is linked statically and cannot load NSS modules.

use std::collections::BTreeMap;
use std::path::Path;

use config::configuration::file::field;
use linux::command::{is_installed, output_despite};
use model::paths::{STATE, replace_file};

use super::{Answer, Lookup, TIMEOUT};
use crate::system::accounts::{fields, id, key, members};
use crate::system::name_service::{Database, NSSWITCH};

/// The exit status of `getent` if a name was not found. `getent` still prints the names that it has found.
const NOT_FOUND: i32 = 2;

/// Returns the name of an account in a rollout's record of what works.
pub(super) fn part(database: Database, name: &str) -> String {
    format!("{} {name}", database.kind())
}

/// Returns the first line of each account.
fn by_name(text: &str) -> BTreeMap<String, String> {
    text.lines().rev().filter_map(|line| Some((key(line)?.to_owned(), line.to_owned()))).collect()
}

fn read(path: &str) -> BTreeMap<String, String> {
    by_name(&String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()))
}

async fn getent(arguments: &[&str], names: &[String]) -> Result<String, String> {
    let mut words = [&["getent"], arguments].concat();
    words.extend(names.iter().map(String::as_str));
    output_despite(&words, &[NOT_FOUND], TIMEOUT).await.map_err(|failed| format!("getent: {failed}"))
}

/// Compares what programs get for these names with the file in `/etc`.
pub(super) async fn compare(database: Database, names: &[String]) -> Answer {
    if !is_installed("getent") {
        return Answer::default();
    }
    let section = format!("{}s", database.kind());
    let found = match getent(&[database.name()], names).await {
        Ok(found) => by_name(&found),
        Err(why) => return Answer::of(&section, Err(why)),
    };
    let written = read(&format!("/etc/{}", database.name()));
    let mut answer = Answer::default();
    for name in names {
        let Some(written) = written.get(name) else { continue };
        if let Some(what) = difference(database, written, found.get(name)) {
            let why = format!("getent finds {what}: put `files` first in {NSSWITCH}");
            answer.problems.push((field(&section, name), why));
        }
    }
    answer
}

/// Says what is `found` in place of a `written` line.
fn difference(database: Database, written: &str, found: Option<&String>) -> Option<String> {
    let Some(found) = found else { return Some("nothing".to_owned()) };
    if id(found) != id(written) {
        return Some(format!("the ID {}", id(found)?));
    }
    match database {
        Database::Users => {
            let [_, _, _, gid, _, home, shell] = fields(found);
            let [_, _, _, own_gid, _, own_home, own_shell] = fields(written);
            let pairs = [("GID", gid, own_gid), ("home", home, own_home), ("shell", shell, own_shell)];
            let (name, value, _) = pairs.into_iter().find(|(_, found, written)| found != written)?;
            Some(format!("the {name} {value}"))
        }
        Database::Groups => {
            let found = members(found);
            let missing = members(written).into_iter().find(|member| !found.contains(member))?;
            Some(format!("no member {missing}"))
        }
    }
}

/// Looks names up in the directory services, and records their accounts for the next plan.
pub(super) async fn look_up(database: Database, lookup: &Lookup) -> Answer {
    let mut answer = Answer::default();
    let mut found = BTreeMap::new();
    let mut failure = None;
    let local = read(&format!("/etc/{}", database.name()));
    for service in &lookup.services {
        let names = lookup.required.keys().chain(&lookup.optional).filter(|name| !found.contains_key(*name));
        let names: Vec<String> = names.cloned().collect();
        // Without names, getent would list the whole directory.
        if names.is_empty() {
            break;
        }
        match getent(&["-s", service, database.name()], &names).await {
            Ok(text) => found.extend(text.lines().filter_map(|line| to_record(database, line, &names))),
            Err(why) => failure = Some(why),
        }
        // sssd may serve the local files too, as it does on Enterprise Linux 8.
        found.retain(|name, line| {
            !lookup.optional.contains(name)
                || local.get(name).and_then(|local_line| id(local_line)) != id(line)
        });
    }
    for (name, (place, why)) in lookup.required.iter().filter(|(name, _)| !found.contains_key(*name)) {
        answer.problems.push((place.clone(), failure.as_ref().unwrap_or(why).clone()));
        answer.missing.push(part(database, name));
    }
    answer.is_open = lookup.optional.iter().any(|name| !found.contains_key(name));
    match record(database, &lookup.known, found) {
        Ok(has_news) => answer.has_news = has_news,
        Err(error) => answer.problems.push((format!("{}s", database.kind()), format!("{error:#}"))),
    }
    answer
}

/// Returns which of `names` a line from a directory service is for, and the line to record.
/// The recorded line may be copied into `/etc`, so it has no password.
/// It has no group members either, because the directory service could not remove them from that copy.
fn to_record(database: Database, line: &str, names: &[String]) -> Option<(String, String)> {
    let [spelled, _, _, rest] = fields(line);
    // A service for Active Directory may answer with `Ann@example.org`.
    let short = spelled.split('@').next()?;
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(short))?;
    let rest = if database == Database::Users { rest.as_str() } else { "" };
    Some((name.clone(), format!("{name}:*:{}:{rest}", id(line)?)))
}

/// Saves the `found` lines together with the `known` ones, and returns whether any is new.
/// Known accounts that were not found stay, so that an outage of the service changes no file's owner.
fn record(database: Database, known: &str, found: BTreeMap<String, String>) -> anyhow::Result<bool> {
    let before = by_name(known);
    let mut lines = before.clone();
    lines.extend(found);
    if lines == before {
        return Ok(false);
    }
    let text: String = lines.values().flat_map(|line| [line, "\n"]).collect();
    std::fs::create_dir_all(STATE)?;
    replace_file(Path::new(&database.of_directory()), text.as_bytes())?;
    Ok(true)
}
