//! Units of systemd: their files, and the links that start them (systemctl(1), systemd.unit(5)).

use super::plan::{Planner, Wanted};
use crate::configuration::layer::{Unit, UnitState};
use crate::in_root::Node;

/// Where administrators' units are.
const OWN: &str = "/etc/systemd/system";
/// Where other units are, highest precedence first.
const OTHERS: [&str; 3] = ["/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// Programs that only images with systemd have.
const SYSTEMD: [&str; 2] = ["/usr/lib/systemd/systemd", "/lib/systemd/systemd"];
/// Symlink target of a masked unit.
const MASK_TARGET: &str = "/dev/null";
/// Maximum number of units enabled through `Also=`.
const MAX_ALSO: usize = 16;

/// Whether the image starts with systemd.
pub(super) fn has_systemd(plan: &Planner<'_>) -> bool {
    SYSTEMD.iter().any(|path| plan.exists(path))
}

pub(super) fn plan(plan: &mut Planner<'_>) {
    let units = &plan.system.units;
    if units.is_empty() {
        return;
    }
    if !has_systemd(plan) {
        let names = units.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        return plan.problem(format!("units: the image has no systemd: {names} are left out"));
    }
    for (name, unit) in units {
        if let Some(text) = &unit.text {
            plan.want(format!("{OWN}/{name}"), Wanted::text(text.clone()));
        }
        let is_off = matches!(unit.state, Some(UnitState::Masked | UnitState::Disabled));
        if is_off && unit.text.is_none() && is_missing(plan, name) {
            plan.problem(format!(
                "units.\"{name}\": the image has no such unit: correct the name, or move it to an [os.ID] or a group"
            ));
        }
        match unit.state {
            Some(UnitState::Masked) => {
                plan.want(format!("{OWN}/{name}"), Wanted::new(Node::Link(MASK_TARGET.to_owned())));
            }
            Some(UnitState::Disabled) => disable(plan, name),
            Some(UnitState::Enabled) => enable(plan, name, unit, true),
            None => enable(plan, name, unit, false),
        }
    }
}

/// Whether the image lacks a unit. systemd generates units for mounts, devices and init scripts at boot.
fn is_missing(plan: &mut Planner<'_>, name: &str) -> bool {
    let Some((stem, "service" | "socket" | "timer")) = name.rsplit_once('.') else { return false };
    plan.before(&format!("{OWN}/{name}")) == Node::Nothing
        && !plan.exists(&format!("/etc/init.d/{stem}"))
        && find(plan, name, false).is_none()
}

/// Creates the links for a unit's `[Install]` section. With `must`, an empty section is a problem.
fn enable(plan: &mut Planner<'_>, name: &str, unit: &Unit, must: bool) {
    let (mut names, mut done) = (vec![name.to_owned()], 0);
    while let Some(name) = names.get(done).cloned() {
        done += 1;
        let given = unit.text.clone().filter(|_| done == 1);
        let Some((path, text)) =
            given.map(|text| (format!("{OWN}/{name}"), text)).or_else(|| find(plan, &name, true))
        else {
            plan.problem(format!(
                "units.\"{name}\": the image has no such unit: correct the name, or set its `text`"
            ));
            continue;
        };
        let install = Install::read(&text);
        if install.links.is_empty() && install.also.is_empty() {
            if must && done == 1 {
                plan.problem(format!(
                    "units.\"{name}\": it has no [Install] section, so it cannot be enabled"
                ));
            }
            continue;
        }
        for (kind, target) in install.links {
            let link = match kind {
                "Alias" => format!("{OWN}/{target}"),
                "RequiredBy" => format!("{OWN}/{target}.requires/{name}"),
                _ => format!("{OWN}/{target}.wants/{name}"),
            };
            // The image may link to it through another path, such as /lib in place of /usr/lib.
            let file = path.rsplit('/').next().unwrap_or(&path);
            let target = match plan.before(&link) {
                Node::Link(target) if target.rsplit('/').next() == Some(file) => target,
                _ => path.clone(),
            };
            plan.want(link, Wanted::new(Node::Link(target)));
        }
        let also = install.also.into_iter().filter(|also| !names.contains(also));
        names.extend(also.take(MAX_ALSO.saturating_sub(done)).collect::<Vec<_>>());
    }
}

/// Removes all links that start a unit.
fn disable(plan: &mut Planner<'_>, name: &str) {
    let aliases = find(plan, name, false).map(|(_, text)| Install::read(&text)).unwrap_or_default();
    let mut links: Vec<String> = aliases
        .links
        .iter()
        .filter(|(kind, _)| *kind == "Alias")
        .map(|(_, alias)| format!("{OWN}/{alias}"))
        .collect();
    for directory in plan.root.at(OWN).names(OWN).unwrap_or_default() {
        let directory = directory.to_string_lossy().into_owned();
        if directory.ends_with(".wants") || directory.ends_with(".requires") {
            links.push(format!("{OWN}/{directory}/{name}"));
        }
    }
    let earlier = plan.changed().filter(|path| path.starts_with(OWN) && path.ends_with(&format!("/{name}")));
    links.extend(earlier.cloned().collect::<Vec<_>>());
    for link in links {
        // The unit itself may be a file here.
        if link != format!("{OWN}/{name}") && matches!(plan.before(&link), Node::Link(_)) {
            plan.want(link, Wanted::new(Node::Nothing));
        }
    }
}

/// Returns the path and text of a unit in the image. With `unmask`, also removes the image's mask.
fn find(plan: &mut Planner<'_>, name: &str, unmask: bool) -> Option<(String, String)> {
    // `getty@tty1.service` is made from `getty@.service`.
    let template =
        name.split_once('@').and_then(|(first, rest)| Some(format!("{first}@.{}", rest.rsplit_once('.')?.1)));
    for name in [Some(name.to_owned()), template].into_iter().flatten() {
        let own = format!("{OWN}/{name}");
        match plan.before(&own) {
            Node::File { content, .. } => return Some((own, String::from_utf8_lossy(&content).into_owned())),
            // The image masks it: without this link it is the unit of the distribution again.
            Node::Link(target) if target == MASK_TARGET && unmask => {
                plan.want(own, Wanted::new(Node::Nothing));
            }
            _ => {}
        }
        for directory in OTHERS {
            let path = format!("{directory}/{name}");
            if let Ok(text) = plan.root.at(&path).read(&path) {
                return Some((path, text));
            }
        }
    }
    None
}

/// The section `[Install]` of a unit.
#[derive(Debug, Default, PartialEq, Eq)]
struct Install {
    /// `WantedBy`, `RequiredBy` or `Alias`, with the name of a unit.
    links: Vec<(&'static str, String)>,
    /// Units that are enabled with it.
    also: Vec<String>,
}

impl Install {
    fn read(text: &str) -> Self {
        let (mut install, mut is_inside) = (Self::default(), false);
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                is_inside = line == "[Install]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| is_inside) else { continue };
            // A name becomes part of a path.
            let names = value.split_whitespace().filter(|name| !name.contains('/')).map(str::to_owned);
            let kind = ["WantedBy", "RequiredBy", "Alias"].into_iter().find(|kind| *kind == key.trim_end());
            match kind {
                Some(kind) => install.links.extend(names.map(|name| (kind, name))),
                None if key.trim_end() == "Also" => install.also.extend(names),
                None => {}
            }
        }
        install
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_install_section_counts() {
        let text = "[Unit]\nWantedBy=a.target\n[Install]\nWantedBy = b.target c.target\nAlias=x.service\n#Also=y\nAlso=z.socket\nWantedBy=../../x\n";
        let install = Install::read(text);
        let links = [("WantedBy", "b.target"), ("WantedBy", "c.target"), ("Alias", "x.service")];
        assert_eq!(install.links, links.map(|(kind, name)| (kind, name.to_owned())));
        assert_eq!(install.also, ["z.socket"]);
    }
}
