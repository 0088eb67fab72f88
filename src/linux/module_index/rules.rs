//! The parameters and blacklists of modules, as modprobe.d(5) writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::ModuleName;

/// The file of a first stage with the rules of its image.
pub const OF_IMAGE: &str = "/etc/modprobe.d/image.conf";
/// The file in which a running first stage lists the modules that refused their parameters, one per line.
pub const REFUSED: &str = "/etc/bootfabric/refused-parameters";

/// Begins a kernel argument `stage.MODULE.OPTION=VALUE`, which only the first stage reads. Older first stages ignore it:
/// they would lose the driver over a wrong value.
pub const STAGE: &str = "stage.";

/// What `modprobe.d` says about modules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// The parameters of each module, in the kernel's form: `a=1 b`.
    pub options: BTreeMap<ModuleName, String>,
    /// The modules that are not loaded for devices.
    pub blacklist: BTreeSet<ModuleName>,
}

impl Rules {
    /// Reads the lines `options` and `blacklist`. `install NAME /bin/false`, the other common way to disable a module,
    /// counts as a blacklist entry. Skips all other lines.
    pub fn parse(text: &str) -> Self {
        let mut rules = Self::default();
        let text = text.replace("\r\n", "\n").replace("\\\n", "");
        for line in text.lines() {
            let (command, rest) = first_word(line);
            let (name, rest) = first_word(rest);
            let disables = matches!(first_word(rest).0.rsplit('/').next(), Some("true" | "false"));
            match command {
                _ if name.is_empty() => {}
                "options" => rules.add_options(ModuleName::new(name), rest),
                "blacklist" => {
                    rules.blacklist.insert(ModuleName::new(name));
                }
                "install" if disables => {
                    rules.blacklist.insert(ModuleName::new(name));
                }
                _ => {}
            }
        }
        rules
    }

    /// Adds the rules of a `later` file. The parameters of a module accumulate.
    pub fn extend(&mut self, later: Self) {
        self.blacklist.extend(later.blacklist);
        for (name, options) in later.options {
            self.add_options(name, &options);
        }
    }

    fn add_options(&mut self, name: ModuleName, more: &str) {
        if !more.is_empty() {
            let options = self.options.entry(name).or_default();
            *options = format!("{options} {more}").trim_start().to_owned();
        }
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.iter().try_for_each(|(name, options)| writeln!(f, "options {name} {options}"))?;
        self.blacklist.iter().try_for_each(|name| writeln!(f, "blacklist {name}"))
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim();
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Returns the parameters of the module `name` from the [`STAGE`] arguments of the kernel command `line`.
pub fn for_stage(line: &str, name: &ModuleName) -> String {
    let pairs = parameters(line).filter_map(|word| word.strip_prefix(STAGE)?.split_once('.'));
    let own = pairs.filter(|(module, _)| ModuleName::new(module) == *name);
    own.map(|(_, parameter)| parameter).collect::<Vec<_>>().join(" ")
}

/// Splits the parameters of a module at white space outside double quotes, as the kernel does.
pub fn parameters(options: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let ends_word = move |letter: char| {
        quoted ^= letter == '"';
        !quoted && letter.is_ascii_whitespace()
    };
    options.split(ends_word).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# options no a=1\noptions mlx4-core a=1 \\\n b=\"2 3\"\n\toptions\tmlx4_core  c\noptions empty\n\
                        blacklist nouveau # why\nblacklist\ninstall usb-storage /bin/false\ninstall x modprobe y\nalias a b\n";

    #[test]
    fn options_accumulate_and_disabled_modules_are_blacklisted() {
        let rules = Rules::parse(TEXT);
        let expected = "options mlx4_core a=1  b=\"2 3\" c\nblacklist nouveau\nblacklist usb_storage\n";
        assert_eq!(rules.to_string(), expected);
        assert_eq!(Rules::parse(expected), rules);
        assert!(parameters(&rules.options[&ModuleName::new("mlx4_core")]).eq(["a=1", "b=\"2 3\"", "c"]));
    }

    #[test]
    fn a_file_from_windows_means_the_same() {
        let text = format!("blacklist first\n{TEXT}");
        assert_eq!(Rules::parse(&text.replace('\n', "\r\n")), Rules::parse(&text));
    }
}
