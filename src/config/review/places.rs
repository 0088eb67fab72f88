//! Finds the file and line to report for a problem in a machine's merged settings.
//!
//! A field may be set in several layers, which are the sections that apply to the machine, such as `[all]` and its groups.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;

use pxe::dhcp::Network;

use crate::configuration::Problem;
use crate::configuration::file::field;
use crate::configuration::text::Texts;

/// Where each layer defines a field: by the layer's name, which is empty for `[all]`.
type Definitions = BTreeMap<String, Range<usize>>;

/// The places of the fields in a configuration. They are indexed when the first one is needed.
pub(super) struct Places<'a> {
    pub(super) texts: &'a Texts<'a>,
    /// By the path within a layer, such as `timezone` or `users.ann`.
    fields: OnceCell<BTreeMap<String, Definitions>>,
}

impl<'a> Places<'a> {
    pub(super) fn new(texts: &'a Texts<'a>) -> Self {
        Self { texts, fields: OnceCell::new() }
    }

    /// Describes an error in the field `path`. It is placed in the last of `layers` that has the field, or else in any.
    pub(super) fn problem(&self, path: &str, layers: &[&str], why: String) -> Problem {
        Problem::new(self.texts, &self.find(path, layers), path.to_owned(), why)
    }

    /// Like [`Self::problem`] for a field that layers add to. It is placed in a layer whose line has `word`.
    pub(super) fn problem_at_word(&self, path: &str, layers: &[&str], word: &str, why: String) -> Problem {
        let has_word = |at: &Range<usize>| {
            self.texts.around(at.end).1.lines().next().is_some_and(|line| line.contains(word))
        };
        let at = self.fields.get_or_init(|| self.index()).get(path).and_then(|all| {
            // A section for a range of machines is not among `layers`.
            layers
                .iter()
                .rev()
                .filter_map(|layer| all.get(*layer))
                .chain(all.values())
                .find(|at| has_word(at))
        });
        Problem::new(
            self.texts,
            &at.cloned().unwrap_or_else(|| self.find(path, layers)),
            path.to_owned(),
            why,
        )
    }

    /// Describes an error in the section `[kind.name]`. The fabric's own subnet may have none.
    pub(super) fn section_problem(&self, kind: &str, name: &str, why: String) -> Problem {
        let (whole, _) = self.texts.parse();
        let sections = whole.get(kind).and_then(|all| all.get_ref().as_table());
        let at = sections.and_then(|all| all.get_key_value(name).or_else(|| all.iter().next()));
        Problem::new(self.texts, &at.map_or_default(|(key, _)| key.span()), field(kind, name), why)
    }

    /// Describes an error in a subnet.
    pub(super) fn subnet_problem(&self, network: Network, why: String) -> Problem {
        self.section_problem("subnet", &format!("{}/{}", network.address(), network.prefix()), why)
    }

    /// Returns the text that follows the key `path` in the last of `layers` that has it.
    pub(super) fn after(&self, path: &str, layers: &[&str]) -> &'a str {
        self.texts.around(self.find(path, layers).end).1
    }

    fn find(&self, path: &str, layers: &[&str]) -> Range<usize> {
        let fields = self.fields.get_or_init(|| self.index());
        // A path may go deeper than the index, as in `users.ann.groups`.
        let ends = path.match_indices('.').map(|(at, _)| at).chain([path.len()]);
        let definitions = ends.rev().find_map(|end| fields.get(path.get(..end)?));
        let at = definitions.and_then(|all| {
            layers.iter().rev().find_map(|layer| all.get(*layer)).or_else(|| all.values().next())
        });
        at.cloned().unwrap_or_default()
    }

    fn index(&self) -> BTreeMap<String, Definitions> {
        let (whole, _) = self.texts.parse();
        let table = |name: &str| whole.get(name).and_then(|value| value.get_ref().as_table());
        let named = ["os", "group", "node"].into_iter().filter_map(table).flatten();
        let named =
            named.filter_map(|(name, layer)| Some((name.get_ref().as_ref(), layer.get_ref().as_table()?)));
        let mut fields: BTreeMap<String, Definitions> = BTreeMap::new();
        for (name, _) in table("group").into_iter().flatten() {
            fields.entry(field("group", name.get_ref())).or_default().insert(String::new(), name.span());
        }
        for (layer, settings) in table("all").map(|all| ("", all)).into_iter().chain(named) {
            let mut add = |path, at| fields.entry(path).or_default().insert(layer.to_owned(), at);
            for (kind, value) in settings {
                add(field("", kind.get_ref()), kind.span());
                for (name, entry) in value.get_ref().as_table().into_iter().flatten() {
                    let kind = kind.get_ref();
                    let text = name.get_ref();
                    add(field(kind, text), name.span());
                    if let Some((key, _)) =
                        entry.get_ref().as_table().and_then(|table| table.get_key_value("pkey"))
                    {
                        add(field(&field(kind, text), "pkey"), key.span());
                    }
                    if kind == "units" {
                        add(field(kind, &format!("{text}.service")), name.span());
                    }
                }
            }
        }
        fields
    }
}
