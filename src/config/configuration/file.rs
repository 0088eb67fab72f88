//! The configuration as it is written: its sections, their fields, and their locations.
//!
//! `Written::read` finds every malformed or unknown field in one go. The module `check` interprets the well-formed fields.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use pxe::dhcp::Authority;
use serde::Deserialize;
use serde::de::value::MapDeserializer;
use serde::de::{DeserializeOwned, Deserializer, Error, SeqAccess, Visitor};
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::admission::Admit;
use super::bmc::BmcLayer;
use super::devices::WrittenDevice;
use super::hosts::WrittenHosts;
use super::layer::{Entry, SystemLayer};
use super::machine_list::Fingerprint;
use super::members::{Listed, Listing};
use super::text::{Mistake, Texts};

/// Number of errors after which each section reports only its first. Each further one costs a copy of the section.
const MAX_MISTAKES: usize = 100;

/// Sections with their names.
pub(super) type Named<T> = Vec<(Spanned<String>, T)>;

/// The whole configuration.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(super) strangers: Option<YesNo>,
    pub(crate) admit: Option<Spanned<Admit>>,
    pub(super) http_port: Option<Spanned<u16>>,
    pub(super) ipv4: Option<Spanned<YesNo>>,
    pub(super) hosts: WrittenHosts,
    pub(crate) all: Layer,
    pub(super) subnets: Named<Subnet>,
    pub(crate) systems: Named<SystemLayer>,
    pub(crate) groups: Named<Layer>,
    /// The groups that have the field `nodes`.
    pub(super) listings: BTreeMap<String, Listing>,
    pub(crate) nodes: Named<Node>,
    pub(super) devices: Named<WrittenDevice>,
    pub(super) fingerprint: Fingerprint,
}

impl Written {
    /// Reads all texts. Fields with a mistake are left out of the result.
    pub(crate) fn read(texts: &Texts<'_>) -> (Self, Vec<Mistake>) {
        // Finding all mistakes copies each section. So read without copies first, and read again only after a mistake.
        let hasty = Self::read_by(texts, false);
        if hasty.1.is_empty() { hasty } else { Self::read_by(texts, true) }
    }

    fn read_by(texts: &Texts<'_>, finds_all: bool) -> (Self, Vec<Mistake>) {
        let mut written = Self::default();
        let (whole, mistakes) = texts.parse_for(Some(&mut written.fingerprint));
        let mut reader = Reader { mistakes, finds_all };
        let mut top = Section { table: whole, ..Section::default() };
        if let Some((_, all)) = top.table.remove_entry("all") {
            match Section::of("all", all) {
                Ok(section) => written.all = reader.layer(section),
                Err(mistake) => reader.mistakes.push(mistake),
            }
        }
        written.subnets = reader.named(&mut top, "subnet", Reader::whole);
        written.systems = reader.named(&mut top, "os", Reader::whole);
        for (name, (layer, listing)) in reader.named(&mut top, "group", Reader::group) {
            written.listings.extend(listing.map(|listing| (name.get_ref().clone(), listing)));
            written.groups.push((name, layer));
        }
        written.nodes = reader.named(&mut top, "node", Reader::node);
        written.devices = reader.named(&mut top, "device", Reader::whole);
        Top {
            strangers: written.strangers,
            admit: written.admit,
            http_port: written.http_port,
            ipv4: written.ipv4,
            hosts: written.hosts,
        } = reader.part(&mut top);
        top.known.extend(["all", "subnet", "os", "group", "node", "device"]);
        reader.end(top);
        (written, reader.mistakes)
    }
}

/// Reads the `[os.NAME]` sections of a text that has no mistake.
pub(super) fn systems(text: &str) -> BTreeMap<String, SystemLayer> {
    let mut top = Section { table: DeTable::parse_recoverable(text).0.into_inner(), ..Section::default() };
    let sections = Reader::default().named(&mut top, "os", Reader::whole);
    sections.into_iter().map(|(name, layer)| (name.into_inner(), layer)).collect()
}

/// Reads a text that has the system settings of one section.
pub(super) fn system_layer(text: &str) -> Option<SystemLayer> {
    let mut reader = Reader::default();
    let layer =
        reader.whole(Section { table: DeTable::parse(text).ok()?.into_inner(), ..Section::default() });
    reader.mistakes.is_empty().then_some(layer)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Top {
    strangers: Option<YesNo>,
    admit: Option<Spanned<Admit>>,
    http_port: Option<Spanned<u16>>,
    ipv4: Option<Spanned<YesNo>>,
    hosts: WrittenHosts,
}

/// A TOML table whose fields are deserialized into several structs.
#[derive(Default)]
struct Section<'a> {
    path: String,
    table: DeTable<'a>,
    /// The names of all fields that it may have.
    known: Vec<&'static str>,
}

impl<'a> Section<'a> {
    /// Returns the fields that no struct has taken yet; none if a value is invalid, which reading the layer reports.
    fn fields(&self) -> toml::Table {
        let fields = toml::de::Deserializer::from(Spanned::new(0..0, self.table.clone()));
        toml::Table::deserialize(fields).unwrap_or_default()
    }

    fn of(path: &str, value: Spanned<DeValue<'a>>) -> Result<Self, Mistake> {
        let at = value.span();
        match value.into_inner() {
            DeValue::Table(table) => Ok(Self { path: path.to_owned(), table, known: Vec::new() }),
            _ => {
                Err(Mistake { at, field: path.to_owned(), why: format!("this is a section: write [{path}]") })
            }
        }
    }
}

/// Returns the path of the field `name` below `path`, as a key of TOML in which every character is visible.
pub fn field(path: &str, name: &str) -> String {
    let dot = if path.is_empty() { "" } else { "." };
    let is_bare = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    if is_bare {
        return format!("{path}{dot}{name}");
    }
    let escaped = name.chars().map(|c| match c {
        '"' | '\\' | '\t' | '\n' | '\r' => c.escape_debug().to_string(),
        _ if c == '\'' || c.escape_debug().len() == 1 => c.to_string(),
        ..='\u{ffff}' => format!("\\u{:04x}", u32::from(c)),
        _ => format!("\\U{:08x}", u32::from(c)),
    });
    format!("{path}{dot}\"{}\"", escaped.collect::<String>())
}

#[derive(Default)]
struct Reader {
    mistakes: Vec<Mistake>,
    /// Whether to find all mistakes with their fields, which takes a copy of each section.
    finds_all: bool,
}

impl Reader {
    /// Removes all sections `[KIND.NAME]` from `top`, and reads each with `read`.
    fn named<'a, T: Default>(
        &mut self,
        top: &mut Section<'a>,
        kind: &str,
        read: impl Fn(&mut Self, Section<'a>) -> T,
    ) -> Named<T> {
        let Some((_, value)) = top.table.remove_entry(kind) else { return Vec::new() };
        let sections = match Section::of(kind, value) {
            Ok(sections) => sections.table,
            Err(mistake) => {
                self.mistakes.push(mistake);
                return Vec::new();
            }
        };
        let mut all = Vec::new();
        for (name, value) in sections {
            let path = field(kind, name.get_ref());
            match Section::of(&path, value) {
                Ok(section) => {
                    let name = Spanned::new(name.span(), name.into_inner().into_owned());
                    all.push((name, read(self, section)));
                }
                Err(mistake) => self.mistakes.push(mistake),
            }
        }
        all
    }

    fn layer(&mut self, mut section: Section<'_>) -> Layer {
        Layer { boot: self.part(&mut section), system: self.whole(section) }
    }

    fn node(&mut self, mut section: Section<'_>) -> Node {
        let identity = self.part(&mut section);
        let boot = self.part(&mut section);
        let fields = section.table.keys().any(|name| name.get_ref() != "vars").then(|| section.fields());
        Node { identity, layer: Layer { boot, system: self.whole(section) }, fields }
    }

    fn group(&mut self, mut section: Section<'_>) -> (Layer, Option<Listing>) {
        let Listed { nodes } = self.part(&mut section);
        let listing = nodes.map(|nodes| Listing { nodes, fields: section.fields() });
        (self.layer(section), listing)
    }

    /// Reads `T` from a section, and reports all other fields as unknown.
    fn whole<T: DeserializeOwned + Default>(&mut self, mut section: Section<'_>) -> T {
        let part = self.part(&mut section);
        self.end(section);
        part
    }

    /// Removes the fields of `T` from a section, and deserializes them.
    fn part<T: DeserializeOwned + Default>(&mut self, section: &mut Section<'_>) -> T {
        let names = fields_of::<T>();
        section.known.extend(names);
        let mut part = DeTable::new();
        // Loop over the section's fields and not over `names`, because a section usually sets only a few of those.
        for (name, value) in std::mem::take(&mut section.table) {
            if names.contains(&name.get_ref().as_ref()) { &mut part } else { &mut section.table }
                .insert(name, value);
        }
        // Serde stops at the first mistake: it is removed, and the rest is read again.
        while !part.is_empty() {
            // toml's deserializer of a whole table would add four copies of the code for `T` to the program.
            let mut last = 0..0;
            let copy = if self.finds_all { part.clone() } else { std::mem::take(&mut part) };
            let fields = copy.into_iter().map(|(name, value)| {
                last = value.span();
                (name.into_inner(), ValueDeserializer::from(value))
            });
            let error: toml::de::Error = match T::deserialize(MapDeserializer::new(fields)) {
                Ok(part) => return part,
                Err(error) => error,
            };
            let at = error.span().unwrap_or(last);
            let removed = remove(&mut part, &at, &section.path);
            let is_removed = removed.is_some();
            let field = removed.unwrap_or_else(|| section.path.clone());
            self.mistakes.push(Mistake { at, field, why: error.message().replace('\n', ", ") });
            if !is_removed || self.mistakes.len() >= MAX_MISTAKES {
                break;
            }
        }
        T::default()
    }

    /// Reports the remaining fields of a section as unknown.
    fn end(&mut self, section: Section<'_>) {
        for (name, _) in section.table {
            let unknown = name.get_ref().as_ref();
            // In a short word, two edits lead to an unrelated one.
            let most_edits = if unknown.len() < 5 { 1 } else { 2 };
            let edits = |known: &&&str| strsim::damerau_levenshtein(known, unknown);
            let near = section.known.iter().filter(|known| known.len().abs_diff(unknown.len()) <= most_edits);
            let why = match near.min_by_key(edits).filter(|known| edits(known) <= most_edits) {
                Some(known) => format!("unknown field: did you mean `{known}`?"),
                None => format!("unknown field; expected one of {}", section.known.join(", ")),
            };
            self.mistakes.push(Mistake { at: name.span(), field: field(&section.path, unknown), why });
        }
    }
}

/// Removes the innermost field of `table` that contains the span `at`, and returns its path.
fn remove(table: &mut DeTable<'_>, at: &Range<usize>, path: &str) -> Option<String> {
    for (name, value) in table.iter_mut() {
        if let DeValue::Table(inner) = value.get_mut()
            && let Some(field) = remove(inner, at, &field(path, name.get_ref()))
        {
            return Some(field);
        }
    }
    let has = |span: Range<usize>| span.start <= at.start && at.end <= span.end;
    let found = table.iter().find(|(name, value)| {
        name.span() == *at || value.span() == *at || !value.get_ref().is_table() && has(value.span())
    });
    let name = found?.0.clone();
    table.remove(&name);
    Some(field(path, name.get_ref()))
}

/// Returns the names of the fields of the struct `T`, as they are written.
pub(super) fn fields_of<'de, T: Deserialize<'de>>() -> &'static [&'static str] {
    /// A deserializer that only records the field names that serde's derived code passes to `deserialize_struct`.
    struct FieldProbe<'a>(&'a mut &'static [&'static str]);
    impl<'de> Deserializer<'de> for FieldProbe<'_> {
        type Error = serde::de::value::Error;
        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(Error::custom("only a struct has fields"))
        }
        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            *self.0 = fields;
            self.deserialize_any(visitor)
        }
        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }
    let mut fields: &[&str] = &[];
    // Always an error: there is nothing to read.
    let _ = T::deserialize(FieldProbe(&mut fields));
    fields
}

pub(super) type Options = BTreeMap<Spanned<String>, Spanned<toml::Value>>;

/// The settings that `[all]`, a group and a node can each have.
#[derive(Debug, Default)]
pub(crate) struct Layer {
    pub(crate) boot: BootLayer,
    pub(crate) system: SystemLayer,
}

/// The settings that DHCP, the boot script and power commands use.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct BootLayer {
    pub(super) rack: Option<Spanned<String>>,
    pub(crate) image: Option<Spanned<String>>,
    pub(crate) kernel_args: Option<Spanned<String>>,
    pub(super) loaders: BTreeMap<Spanned<String>, Spanned<String>>,
    pub(super) options: Options,
    pub(super) boot_lease: Option<Spanned<u32>>,
    pub(super) lease: Option<Spanned<u32>>,
    pub(super) bmc: Option<Entry<BmcLayer>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Subnet {
    pub(super) dhcp: Option<Authority>,
    pub(super) pools: Option<Spanned<OneOrMany<String>>>,
    pub(super) routers: Option<Spanned<OneOrMany<String>>>,
    pub(super) dns: Option<Spanned<OneOrMany<String>>>,
    pub(super) dns6: Option<Spanned<OneOrMany<String>>>,
    pub(super) ipv6: Option<Spanned<String>>,
    pub(super) domain: Option<Spanned<String>>,
    pub(super) relays: Option<Spanned<OneOrMany<String>>>,
    pub(super) options: Options,
}

/// A node, or several whose names differ in a number.
#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(super) identity: Identity,
    pub(crate) layer: Layer,
    /// The node's system settings as they are written; `None` if it has only `vars`.
    pub(super) fields: Option<toml::Table>,
}

/// The identifiers, addresses and groups of a node.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Identity {
    pub(super) mac: Option<Spanned<OneOrMany<String>>>,
    pub(super) client_id: Option<Spanned<OneOrMany<String>>>,
    pub(super) uuid: Option<Spanned<OneOrMany<String>>>,
    pub(super) address: Option<Spanned<OneOrMany<String>>>,
    pub(super) group: Option<Spanned<OneOrMany<String>>>,
}

/// `true`, `false`, `"yes"` or `"no"`.
#[derive(Debug, Clone, Copy)]
pub(super) struct YesNo(pub(super) bool);

impl<'de> Deserialize<'de> for YesNo {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader;
        impl Visitor<'_> for Reader {
            type Value = YesNo;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("yes or no")
            }
            fn visit_bool<E: Error>(self, yes: bool) -> Result<YesNo, E> {
                Ok(YesNo(yes))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<YesNo, E> {
                match text {
                    "yes" => Ok(YesNo(true)),
                    "no" => Ok(YesNo(false)),
                    other => Err(E::invalid_value(serde::de::Unexpected::Str(other), &self)),
                }
            }
        }
        from.deserialize_any(Reader)
    }
}

/// A string or a list of strings.
#[derive(Debug, Clone, PartialEq)]
pub struct OneOrMany<T>(pub Vec<T>);

impl<'de, T: TryFrom<String, Error: fmt::Display>> Deserialize<'de> for OneOrMany<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader<T>(std::marker::PhantomData<T>);
        impl<'de, T: TryFrom<String, Error: fmt::Display>> Visitor<'de> for Reader<T> {
            type Value = OneOrMany<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a list of strings")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<OneOrMany<T>, E> {
                Ok(OneOrMany(vec![T::try_from(text.to_owned()).map_err(E::custom)?]))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<OneOrMany<T>, A::Error> {
                let mut all = Vec::new();
                while let Some(one) = list.next_element::<String>()? {
                    all.push(T::try_from(one).map_err(A::Error::custom)?);
                }
                Ok(OneOrMany(all))
            }
        }
        from.deserialize_any(Reader(std::marker::PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toml_reads_the_name_of_a_field_back() {
        for name in ["", "it's", "a.b \"c\" \\", "\t\r\n\0\u{7f}", "é\u{202e}", "\u{301}", "\u{e0001}"] {
            let table: toml::Table = toml::from_str(&format!("{} = 1", field("", name))).unwrap();
            assert_eq!(table.keys().collect::<Vec<_>>(), [name]);
        }
        assert_eq!(field("vars", "é\u{200b}"), r#"vars."é\u200b""#);
    }
}
