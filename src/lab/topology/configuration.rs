//! The configuration of the lab's fabric: that of the cluster or a new one, with the lab's own kernel arguments and its
//! health check.

use std::fmt::Write;

use anyhow::Context;
use fabric::trust::ConfigurationFiles;
use toml::de::{DeTable, DeValue};

use super::Topology;
use crate::configuration::folder;
use crate::lab::rehearsal::{KERNEL_ARGS, health_files};

/// The configuration file for the settings that the lab adds.
const OWN: &str = "lab-machines.toml";

impl Topology {
    /// Returns the files of the configuration.
    ///
    /// # Errors
    /// If the cluster's configuration cannot be read.
    pub(crate) fn configuration(&self) -> anyhow::Result<ConfigurationFiles> {
        let (mut files, mut has_arguments) = (ConfigurationFiles::new(), false);
        if let Some(path) = &self.config {
            files = folder::read(path.get_ref())?;
            for (name, content) in files.iter_mut().filter(|(name, _)| name.ends_with(".toml")) {
                let text = std::str::from_utf8(content).with_context(|| format!("{name} is not UTF-8"))?;
                let (text, in_all) = add_kernel_args(text);
                *content = text.into_bytes();
                has_arguments |= in_all;
            }
        }
        let mut own = String::new();
        if !has_arguments {
            // Writing to a string cannot fail.
            let _ = writeln!(own, "[all]\nkernel-args = \"{KERNEL_ARGS}\"");
        }
        if self.config.is_none() {
            for machine in self.machines() {
                let _ = writeln!(own, "[node.{}]\nmac = \"{}\"", machine.name, machine.mac);
                let image = machine.text.image.as_ref().map(toml::Spanned::get_ref);
                let switch = machine.text.switch.get_ref();
                let rack = Some(switch.as_str()).filter(|switch| self.uplink(switch).is_some());
                for (field, value) in [
                    ("image", image.map(String::as_str)),
                    ("group", machine.text.group.as_deref()),
                    ("rack", rack),
                ] {
                    if let Some(value) = value {
                        let _ = writeln!(own, "{field} = \"{value}\"");
                    }
                }
            }
        }
        files.insert(OWN.to_owned(), own.into_bytes());
        for (name, content) in health_files(&self.health, self.patience().as_secs()) {
            files.insert(name.to_owned(), content.into_bytes());
        }
        Ok(files)
    }
}

/// Adds the lab's kernel arguments to every `kernel-args` in a TOML file. Also returns whether `[all]` sets any.
fn add_kernel_args(text: &str) -> (String, bool) {
    let (table, _) = DeTable::parse_recoverable(text);
    let table = table.into_inner();
    let mut places = Vec::new();
    let in_all = table.get("all").is_some_and(|all| find(all.get_ref(), &mut places));
    for kind in ["group", "node"] {
        let sections = table.get(kind).and_then(|sections| sections.get_ref().as_table());
        for section in sections.into_iter().flat_map(|sections| sections.values()) {
            find(section.get_ref(), &mut places);
        }
    }
    places.sort_unstable();
    let mut text = text.to_owned();
    for place in places.into_iter().rev() {
        // After the opening quotes, of which there are one or three.
        let quotes = text.get(place..).map_or(0, |value| {
            let long = value.starts_with("\"\"\"") || value.starts_with("'''");
            if long { 3 } else { 1 }
        });
        text.insert_str(place + quotes, &format!("{KERNEL_ARGS} "));
    }
    (text, in_all)
}

/// Records the location of a section's kernel arguments, if any.
fn find(section: &DeValue<'_>, places: &mut Vec<usize>) -> bool {
    let value = section.as_table().and_then(|section| section.get("kernel-args"));
    places.extend(value.map(|value| value.span().start));
    value.is_some()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn kernel_arguments_of_the_cluster_are_kept() {
        let text =
            "[all]\nkernel-args = \"quiet\"\n[node.n1]\nkernel-args = '''a=1'''\n[group.g]\nrack = 'r'\n";
        let (text, in_all) = add_kernel_args(text);
        assert!(in_all);
        assert!(text.contains(&format!("kernel-args = \"{KERNEL_ARGS} quiet\"")), "{text}");
        assert!(text.contains(&format!("kernel-args = '''{KERNEL_ARGS} a=1'''")), "{text}");
        assert_eq!(add_kernel_args("[node.n1]\nrack = 'r'\n"), ("[node.n1]\nrack = 'r'\n".to_owned(), false));
    }

    #[test]
    fn machines_have_their_names_images_and_racks() {
        let text = "[image.x]\nsource = 'x.toml'\n[switch.core]\n[switch.r]\nuplink = 'core'\n\
                    [machine.a]\nswitch = 'r'\nimage = 'x'\ngroup = 'g'\n";
        let topology = Topology::parse("lab.toml", text, Path::new("/")).unwrap();
        let files = topology.configuration().unwrap();
        let own = String::from_utf8(files[OWN].clone()).unwrap();
        assert!(own.ends_with("image = \"x\"\ngroup = \"g\"\nrack = \"r\"\n"), "{own}");
        assert!(own.contains("[node.a]\nmac = \"02:"), "{own}");
    }
}
