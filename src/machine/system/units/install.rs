//! Reads the section `[Install]` of a unit, and derives the links that enable it (systemd.unit(5)). Does no I/O.

/// The settings that name units which pull this one in, with the suffix of their directories of links.
pub(in crate::system) const DEPENDENCIES: [(&str, &str); 3] =
    [("WantedBy", ".wants"), ("RequiredBy", ".requires"), ("UpheldBy", ".upholds")];

/// The parts of a unit's name: `getty@tty1.service`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::system) struct Name<'a> {
    prefix: &'a str,
    /// Empty for a template; `None` for a name without `@`.
    pub(super) instance: Option<&'a str>,
    kind: &'a str,
}

impl<'a> Name<'a> {
    pub(in crate::system) fn of(name: &'a str) -> Self {
        let (stem, kind) = name.rsplit_once('.').unwrap_or((name, ""));
        let (prefix, instance) =
            stem.split_once('@').map_or((stem, None), |(first, rest)| (first, Some(rest)));
        Self { prefix, instance, kind }
    }

    pub(in crate::system) fn is_template(self) -> bool {
        self.instance == Some("")
    }

    /// Returns the name of another instance of the same template.
    pub(in crate::system) fn with(self, instance: &str) -> String {
        format!("{}@{instance}.{}", self.prefix, self.kind)
    }

    /// Returns the name of the template, if this is an instance.
    pub(in crate::system) fn template(self) -> Option<String> {
        self.instance.filter(|instance| !instance.is_empty()).map(|_| self.with(""))
    }
}

/// The section `[Install]` of a unit and its drop-ins.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Install {
    /// Each setting with one of its words.
    words: Vec<(String, String)>,
}

impl Install {
    /// Adds the settings in the text of a unit file or a drop-in (systemd.syntax(7)).
    pub(super) fn read(&mut self, text: &str) {
        // systemd skips a byte order mark.
        let text = model::encoding::decode_lossy(text.as_bytes());
        let lines = text.lines().map(str::trim);
        let lines: Vec<&str> = lines.filter(|line| !line.starts_with(['#', ';'])).collect();
        let mut is_inside = false;
        for line in lines.join("\n").replace("\\\n", " ").lines() {
            if line.starts_with('[') {
                is_inside = line == "[Install]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| is_inside) else { continue };
            let key = key.trim_end();
            if key == "DefaultInstance" || value.trim().is_empty() && key != "Also" {
                self.words.retain(|(known, _)| known != key);
            }
            let words = value.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
            self.words.extend(words.map(|word| (key.to_owned(), word.to_owned())));
        }
    }

    /// Returns the links that enable the unit `name` on the machine `host`, relative to the directory of units.
    pub(super) fn links(&self, name: &str, host: &str) -> Result<Vec<String>, String> {
        let unit = self.enabled_name(name, host)?;
        let own = Name::of(name);
        let mut links = Vec::new();
        for alias in self.names("Alias", &unit, host)? {
            let alias = match (Name::of(&alias), own.instance) {
                (other, Some(instance)) if other.is_template() => other.with(instance),
                _ => alias,
            };
            let other = Name::of(&alias);
            if other.kind != own.kind || other.instance.is_some() != own.instance.is_some() {
                return Err(format!("`{alias}` cannot be another name for it: correct its Alias="));
            }
            links.extend((alias != name).then_some(alias));
        }
        for (key, suffix) in DEPENDENCIES {
            for target in self.names(key, &unit, host)? {
                if Name::of(&unit).is_template() && Name::of(&target).instance.is_none() {
                    return Err(format!(
                        "it is a template: enable an instance, like \"{}\"",
                        own.with("NAME")
                    ));
                }
                links.push(format!("{target}{suffix}/{unit}"));
            }
        }
        Ok(links)
    }

    /// Returns the units that are enabled and disabled with the unit `name`.
    pub(super) fn also(&self, name: &str, host: &str) -> Vec<String> {
        self.enabled_name(name, host).and_then(|unit| self.names("Also", &unit, host)).unwrap_or_default()
    }

    /// Returns `name`, or its default instance if it is a template that has one.
    fn enabled_name(&self, name: &str, host: &str) -> Result<String, String> {
        let default = self.names("DefaultInstance", name, host)?.pop();
        let default = default.filter(|_| Name::of(name).is_template());
        Ok(default.map_or_else(|| name.to_owned(), |instance| Name::of(name).with(&instance)))
    }

    /// Returns the words of a setting, with their specifiers replaced.
    fn names(&self, key: &str, unit: &str, host: &str) -> Result<Vec<String>, String> {
        let words = self.words.iter().filter(|(known, _)| known == key);
        let name = |(_, word): &(String, String)| {
            // A name becomes part of a path.
            let name = expand(word, unit, host).filter(|name| !name.contains('/') && !name.starts_with('.'));
            name.ok_or_else(|| format!("`{key}={word}` is not supported: write the name of a unit"))
        };
        words.map(name).collect()
    }
}

/// Replaces the specifiers in a word; `None` if one is not known.
fn expand(word: &str, unit: &str, host: &str) -> Option<String> {
    let name = Name::of(unit);
    let mut expanded = String::new();
    let mut characters = word.chars();
    while let Some(character) = characters.next() {
        if character != '%' {
            expanded.push(character);
            continue;
        }
        expanded.push_str(match characters.next()? {
            'i' => name.instance.unwrap_or_default(),
            'j' => name.prefix.rsplit('-').next()?,
            'n' => unit,
            'N' => unit.rsplit_once('.')?.0,
            'p' => name.prefix,
            'H' | 'l' => host,
            'u' | 'g' => "root",
            'U' | 'G' => "0",
            _ => return None,
        });
    }
    Some(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Install {
        let mut install = Install::default();
        install.read(text);
        install
    }

    #[test]
    fn only_the_install_section_counts() {
        let install = read(
            "[Unit]\nWantedBy=a.target\n[Install]\nWantedBy = b.target c.target\nAlias=x.service\n#Also=y\nAlso=z.socket\n",
        );
        let links = ["x.service", "b.target.wants/u.service", "c.target.wants/u.service"];
        assert_eq!(install.links("u.service", "n1").unwrap(), links);
        assert_eq!(install.also("u.service", "n1"), ["z.socket"]);
    }

    #[test]
    fn a_name_cannot_lead_to_another_directory() {
        for word in ["../../x", "..", "%z.target"] {
            let links = read(&format!("[Install]\nWantedBy={word}\n")).links("u.service", "n1");
            assert!(links.unwrap_err().contains(word));
        }
    }
}
