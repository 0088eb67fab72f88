//! Units of systemd: their files, and the links that start them (systemctl(1), systemd.unit(5)).
//!
//! The links are those of `systemctl enable` and `disable`. That program cannot do the work here: the plan must know each
//! path before it changes, and `config check` runs where the image's programs cannot.

pub(super) mod install;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use config::configuration::layer::{Unit, UnitState};
use config::review::NO_INSTALL;
use linux::root_dir::Node;

use super::plan::{Planner, Wanted, link_target};
use install::{DEPENDENCIES, Install, Name};

/// Where administrators' units are.
const OWN: &str = "/etc/systemd/system";
/// Where units are, highest precedence first.
pub(super) const DIRECTORIES: [&str; 4] =
    [OWN, "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// Programs that only images with systemd have.
const SYSTEMD: [&str; 2] = ["/usr/lib/systemd/systemd", "/lib/systemd/systemd"];
/// Symlink target of a masked unit.
const MASK_TARGET: &str = "/dev/null";
/// Maximum number of units enabled or disabled through `Also=`.
const MAX_ALSO: usize = 64;

/// A unit that has a file.
struct UnitFile {
    /// The unit's own name, if the configuration uses an alias.
    name: String,
    /// The unit's file, or that of its template.
    path: String,
    install: Install,
    /// The link with which the image masks it.
    mask: Option<String>,
}

/// Whether the image has systemd.
pub(super) fn has_systemd(plan: &Planner<'_>) -> bool {
    SYSTEMD.iter().any(|path| plan.exists(path))
}

/// Whether the image has systemd, and starts it: with `init=`, with `/sbin/init`, or because `/sbin/init` is missing.
///
/// Only such an image may get files in [`crate::RUN_UNITS`]: that directory tells all programs that systemd runs.
pub(super) fn starts_with_systemd(plan: &Planner<'_>) -> bool {
    if plan.system.lacks_init || !has_systemd(plan) {
        return false;
    }
    let is_named = plan.system.init.as_deref().is_some_and(|init| leads_to_systemd(plan, init));
    is_named || !plan.exists("/sbin/init") || leads_to_systemd(plan, "/sbin/init")
}

/// Whether `program` is systemd, or a script that names it.
fn leads_to_systemd(plan: &Planner<'_>, program: &str) -> bool {
    let identity = |path: &str| {
        let metadata = plan.root.at(path).file(path).ok()?.metadata().ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    let Some(file) = identity(program) else { return false };
    if SYSTEMD.iter().any(|path| identity(path) == Some(file)) {
        return true;
    }
    let script = plan.root.at(program).read(program);
    script.is_ok_and(|text| text.starts_with("#!") && SYSTEMD.iter().any(|path| text.contains(path)))
}

/// Plans the files and links for the entries of `units`.
pub(super) fn plan(plan: &mut Planner<'_>) {
    let units = &plan.system.units;
    if units.is_empty() {
        return;
    }
    if !has_systemd(plan) {
        let names = units.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        return plan.problem(format!("units: the image has no systemd, so it cannot have {names}"));
    }
    // Disable first, so that an instance can be enabled while all others of its template are not.
    let (off, on): (Vec<_>, Vec<_>) = units.iter().partition(|(_, unit)| unit.is_off());
    for (name, unit) in off.into_iter().chain(on) {
        if let Some(text) = &unit.text {
            plan.want(format!("{OWN}/{name}"), Wanted::text(text.clone()));
        }
        if unit.is_off() && is_missing(plan, name) {
            plan.problem(format!(
                "units.\"{name}\": the image has no such unit: correct the name, or move it to an [os.ID] or a group"
            ));
        }
        match unit.state {
            Some(UnitState::Masked) => {
                plan.want(format!("{OWN}/{name}"), Wanted::new(Node::Link(MASK_TARGET.to_owned())));
            }
            Some(UnitState::Disabled) => disable(plan, name),
            Some(UnitState::Enabled) => enable(plan, name, true),
            None => enable(plan, name, false),
        }
    }
}

/// Whether the image lacks a unit. systemd generates units for mounts, devices and init scripts at boot.
fn is_missing(plan: &Planner<'_>, name: &str) -> bool {
    let Some((stem, "service" | "socket" | "timer")) = name.rsplit_once('.') else { return false };
    plan.before(&format!("{OWN}/{name}")) == Node::Nothing
        && !plan.exists(&format!("/etc/init.d/{stem}"))
        && find(plan, name).is_none()
}

/// Creates the links for a unit's `[Install]` section. With `must`, a unit without such links is a problem.
fn enable(plan: &mut Planner<'_>, name: &str, must: bool) {
    let Some(unit) = find(plan, name) else {
        return plan.problem(format!(
            "units.\"{name}\": the image has no such unit: correct the name, or set its `text`"
        ));
    };
    let host = &plan.system.name;
    let links = unit.install.links(&unit.name, host);
    if must && links.as_ref().is_ok_and(Vec::is_empty) && unit.install.also(&unit.name, host).is_empty() {
        plan.problem(format!("units.\"{name}\": {NO_INSTALL}"));
    }
    if let Some(mask) = &unit.mask {
        // Removing the link that masks the unit restores the distribution's unit.
        plan.want(mask.clone(), Wanted::new(Node::Nothing));
    }
    // The text of a template only defines it: other entries enable its instances.
    if !must && links.is_err() && Name::of(name).is_template() {
        return;
    }
    for unit in with_also(plan, unit) {
        let links = unit.install.links(&unit.name, host).unwrap_or_else(|why| {
            plan.problem(format!("units.\"{}\": {why}", unit.name));
            Vec::new()
        });
        for link in links {
            create_link(plan, &link, &unit);
        }
    }
}

/// Plans one link to a unit; `link` is relative to the directory of units.
fn create_link(plan: &mut Planner<'_>, link: &str, unit: &UnitFile) {
    // The default instance of a template, or an alias, may have an entry that turns it off.
    if plan.system.units.get(file_name(link)).is_some_and(Unit::is_off) {
        return;
    }
    let link = format!("{OWN}/{link}");
    let target = match plan.before(&link) {
        // The image may link to it through another path, such as /lib in place of /usr/lib.
        Node::Link(target) if file_name(&target) == file_name(&unit.path) => target,
        Node::File { .. } => {
            return plan
                .problem(format!("units.\"{}\": the file {link} is in the way of its link", unit.name));
        }
        _ => unit.path.clone(),
    };
    plan.want(link, Wanted::new(Node::Link(target)));
}

/// Removes all links that start a unit, or the units in its `Also=`.
fn disable(plan: &mut Planner<'_>, name: &str) {
    let units = find(plan, name).map_or_default(|unit| with_also(plan, unit));
    let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).chain([name]).collect();
    let mut links = Vec::new();
    for entry in plan.names_in(OWN) {
        let path = format!("{OWN}/{entry}");
        if DEPENDENCIES.iter().any(|(_, suffix)| entry.ends_with(suffix)) {
            links.extend(plan.names_in(&path).iter().map(|name| format!("{path}/{name}")));
        } else if !units.iter().any(|unit| unit.name == entry) {
            // A link with the unit's own name provides the unit, or masks it.
            links.push(path);
        }
    }
    for link in links {
        let Node::Link(target) = plan.before(&link) else { continue };
        let own = file_name(&link);
        let target = file_name(&target);
        let is_instance = Name::of(own).template().is_some_and(|template| names.contains(&template.as_str()));
        let is_mask = target == file_name(MASK_TARGET);
        if !is_mask && (names.contains(&own) || names.contains(&target) || is_instance) {
            plan.want(link, Wanted::new(Node::Nothing));
        }
    }
}

/// Returns a unit and those that its `Also=` names, except masked ones and those with a state of their own.
fn with_also(plan: &Planner<'_>, unit: UnitFile) -> Vec<UnitFile> {
    let mut units = vec![unit];
    let mut done = 0;
    while let Some(unit) = units.get(done).filter(|_| done < MAX_ALSO) {
        done += 1;
        for name in unit.install.also(&unit.name, &plan.system.name) {
            let has_state = plan.system.units.get(&name).is_some_and(|unit| unit.state.is_some());
            let is_new =
                |also: &UnitFile| also.mask.is_none() && units.iter().all(|unit| unit.name != also.name);
            let also = find(plan, &name).filter(|also| !has_state && is_new(also));
            units.extend(also);
        }
    }
    units
}

/// Finds the file of a unit, in the configuration or in the image.
fn find(plan: &Planner<'_>, name: &str) -> Option<UnitFile> {
    let mut mask = None;
    // `getty@tty1.service` is made from `getty@.service`.
    let files = [Some(name.to_owned()), Name::of(name).template()];
    let mut places = files.iter().flatten().flat_map(|file| DIRECTORIES.map(|directory| (directory, file)));
    let (path, text) = places.find_map(|(directory, file)| {
        let path = format!("{directory}/{file}");
        if let Some(text) = plan.system.units.get(file).and_then(|unit| unit.text.clone()) {
            return Some((path, text));
        }
        if directory == OWN
            && matches!(plan.given(&path), Node::Link(to) if link_target(&path, &to) == MASK_TARGET)
        {
            mask.get_or_insert(path);
            return None;
        }
        plan.followed(&path)
    })?;
    let name = match (Name::of(file_name(&path)), Name::of(name).instance) {
        (real, Some(instance)) if real.is_template() => real.with(instance),
        _ => file_name(&path).to_owned(),
    };
    let mut install = Install::default();
    install.read(&text);
    drop_ins(plan, &name).iter().filter_map(|path| plan.content(path)).for_each(|text| install.read(&text));
    Some(UnitFile { name, path, install, mask })
}

/// Returns the paths of a unit's drop-ins, in the order in which they apply.
pub(super) fn drop_ins(plan: &Planner<'_>, name: &str) -> Vec<String> {
    let mut by_name = BTreeMap::new();
    for unit in [Some(name.to_owned()), Name::of(name).template()].into_iter().flatten() {
        for path in
            DIRECTORIES.iter().flat_map(|directory| plan.matching(&format!("{directory}/{unit}.d/*.conf")))
        {
            if plan.given(&path) != Node::Nothing {
                by_name.entry(file_name(&path).to_owned()).or_insert(path);
            }
        }
    }
    by_name.into_values().collect()
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
