//! Finds the templates that nodes of the first edition cannot render. Those have the engine's own filters and tests, and
//! the variables `node`, `nodes`, `groups` and `os`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minijinja::machinery::{Token, tokenize};
use minijinja::{Environment, ErrorKind};

use super::source;
use crate::configuration::Configuration;
use crate::configuration::layer::{Entry, SystemLayer};

/// Ansible's variables whose names do not begin with `ansible_`.
const VARIABLES: [&str; 4] = ["hostvars", "group_names", "inventory_hostname", "inventory_hostname_short"];

/// A template that nodes of the first edition cannot render.
#[derive(Debug, PartialEq, Eq)]
pub struct LaterTemplate {
    /// The name of its file.
    pub name: String,
    /// The first thing in it that they lack, such as "the filter `basename`".
    pub needs: String,
}

impl Configuration {
    /// Returns the templates that nodes of the first edition cannot render.
    pub fn later_templates(&self) -> Vec<LaterTemplate> {
        let vars: BTreeSet<&str> =
            self.layers().flat_map(|layer| layer.vars.keys()).map(String::as_str).collect();
        let named: BTreeSet<&str> = self.layers().flat_map(templates).map(|(_, name)| name).collect();
        let later = |name: &str| {
            let mut waiting = vec![name.to_owned()];
            let mut seen = BTreeSet::new();
            while let Some(file) = waiting.pop() {
                let text = self.files.get(&file).and_then(|text| std::str::from_utf8(text).ok());
                if let Some(needs) =
                    text.filter(|_| seen.insert(file)).and_then(|it| needs(it, &vars, &mut waiting))
                {
                    return Some(LaterTemplate { name: name.to_owned(), needs });
                }
            }
            None
        };
        named.into_iter().filter_map(later).collect()
    }

    /// Whether a machine gets a file from the template `name`, with any distribution.
    pub fn uses_template(&self, machine: &str, name: &str) -> bool {
        let mut files: BTreeMap<&str, bool> = BTreeMap::new();
        let of_systems = self.systems.values().flat_map(templates).filter(|(_, known)| *known == name);
        files.extend(of_systems.map(|(path, _)| (path, true)));
        for (path, entry) in self.layers_of(Some(machine)).map(Arc::as_ref).flat_map(|layer| &layer.files) {
            match entry {
                Entry::Is(file) if file.contents().next().is_none() => None,
                Entry::Is(file) => {
                    files.insert(path, file.template.as_ref().is_some_and(|it| it.get_ref() == name))
                }
                Entry::Removed => files.remove(&**path),
            };
        }
        files.into_values().any(|uses| uses)
    }
}

/// Returns path and template of the files in a layer.
fn templates(layer: &SystemLayer) -> impl Iterator<Item = (&str, &str)> {
    layer.files.iter().filter_map(|(path, entry)| match entry {
        Entry::Is(file) => Some((&**path, file.template.as_ref()?.get_ref().as_str())),
        Entry::Removed => None,
    })
}

/// Returns the first thing in a template that the first edition lacks. Adds the files that it reads to `included`.
fn needs(text: &str, vars: &BTreeSet<&str>, included: &mut Vec<String>) -> Option<String> {
    use Token::{
        Assign, BlockStart, BracketClose, BracketOpen, Comma, Dot, Ident, Mod, ParenOpen, Pipe, Str,
    };
    if source::has_header(text) {
        return Some("the line `#jinja2:`".to_owned());
    }
    let tokens = tokenize(text, false, source::whitespace(text).0.syntax());
    let tokens: Vec<Token<'_>> = tokens.map_while(Result::ok).map(|(token, _)| token).collect();
    let rests = || (0..tokens.len()).filter_map(|at| tokens.get(at..));
    // The names that the template defines itself.
    let own = rests().filter_map(|rest| match rest {
        [Ident("for" | "as" | "set" | "import"), Ident(name), ..] | [Ident(name), Assign, ..] => Some(*name),
        [Comma, Ident(name), Ident("in"), ..] => Some(*name),
        _ => None,
    });
    let own: BTreeSet<&str> = own.chain(["node", "nodes", "groups", "os"]).collect();
    let modules: BTreeSet<&str> = rests()
        .filter_map(|rest| if let [Ident("as"), Ident(name), ..] = rest { Some(*name) } else { None })
        .collect();
    let first = Environment::new();
    let lacks_filter = |name: &str| {
        let applied = first.empty_state().apply_filter(name, &[]);
        name == "urlencode" || applied.is_err_and(|error| error.kind() == ErrorKind::UnknownFilter)
    };
    let lacks_test = |name: &str| {
        first.empty_state().perform_test(name, &[]).is_err_and(|error| error.kind() == ErrorKind::UnknownTest)
    };
    rests().find_map(|rest| match rest {
        [BlockStart, Ident("include" | "import" | "from" | "extends"), Str(name), ..] => {
            included.push(name.trim_start_matches("./").to_owned());
            None
        }
        [Pipe | Ident("filter"), Ident(name), ..] | [Ident("map"), ParenOpen, Str(name), ..] => {
            lacks_filter(name).then(|| format!("the filter `{name}`"))
        }
        [Ident("is"), Ident("not"), Ident(name), ..]
        | [Ident("is"), Ident(name), ..]
        | [Ident("select" | "reject"), ParenOpen, Str(name), ..]
        | [Ident("selectattr" | "rejectattr"), ParenOpen, _, Comma, Str(name), ..] => {
            lacks_test(name).then(|| format!("the test `{name}`"))
        }
        [Ident(module), Dot, ..] if *module == "loop" || modules.contains(module) => None,
        [_, Dot, Ident(name), ParenOpen, ..] => Some(format!("the method `{name}`")),
        [Str(_), Mod, ..] => Some("`%` behind a string".to_owned()),
        [Dot, ..] => None,
        [_, Ident("groups"), Dot, Ident(name), after @ ..]
        | [_, Ident("groups"), BracketOpen, Str(name), BracketClose, after @ ..] => {
            let is_old = matches!(
                after,
                [Dot, Ident("nodes"), ..] | [BracketOpen, Str("nodes"), ..] | [Ident("is"), ..]
            );
            (!is_old || ["all", "ungrouped"].contains(name)).then(|| format!("`groups.{name}` as a list"))
        }
        [_, Ident(name), ..] if !own.contains(name) => {
            let is_later = name.starts_with("ansible_") || VARIABLES.contains(name) || vars.contains(name);
            is_later.then(|| format!("the variable `{name}`"))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    #[test]
    fn only_what_the_first_edition_lacks_is_named() {
        let needs = |template: &str| {
            let mut files = one_text("all = {vars.port = 1, files.'/a'.template = 't'}");
            files.extend([
                ("t".into(), template.into()),
                ("inner".into(), b"{% include 't' %}{{ hostvars }}".into()),
            ]);
            let configuration =
                Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
            configuration.later_templates().pop().map_or_default(|later| later.needs)
        };
        for (template, expected) in [
            ("a | basename {{ node.vars.port | default(1) | upper }} {{ os.id is not defined }}", ""),
            ("{% for port in groups.gpu.nodes | map('upper') %}{{ loop.cycle(port) }}{% endfor %}", ""),
            ("{% import 'none' as own %}{{ own.line(node.groups[0]) }}", ""),
            ("{{ node.name | basename }}", "the filter `basename`"),
            ("{{ nodes | map('b64encode') }}", "the filter `b64encode`"),
            ("{{ nodes | select('match', 'n') }}", "the test `match`"),
            ("{{ os.version is not version('9') }}", "the test `version`"),
            ("{{ node.name.split('-') }}", "the method `split`"),
            ("{{ groups['gpu'] | join }}", "`groups.gpu` as a list"),
            ("{{ port }}", "the variable `port`"),
            ("{% include 'inner' %}", "the variable `hostvars`"),
        ] {
            assert_eq!(needs(template), expected, "{template}");
        }
    }
}
