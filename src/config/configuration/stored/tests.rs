use fabric::trust::encode_configuration;
use proptest::prelude::*;
use toml::Value;

use super::*;
use crate::configuration::one_text;

/// Returns the texts `written` as 0.6.0 signs them for older programs, beside a secret and another file.
fn with_copies(written: &ConfigurationFiles) -> ConfigurationFiles {
    let generated = b"# generated\n";
    let mut signed = ConfigurationFiles::from([(GENERATED.into(), generated.to_vec())]);
    for (edition, texts) in [(2, &one_text("# reduced\n")), (17, written)] {
        let content = [&Hash::of(generated).as_bytes()[..], &encode_configuration(texts).unwrap()].concat();
        signed.insert(format!("{LATER}{edition}"), content);
    }
    signed.insert(format!("{LATER}0"), b"secret".into());
    signed.insert("motd".into(), b"\xffhello".into());
    signed
}

#[test]
fn all_texts_and_other_files_come_back() {
    let mut written = one_text("all.later = 1 # why\n");
    written.insert("more/nodes.toml".into(), b"all.timezone = 'UTC'\n".into());
    let signed = with_copies(&written);
    written.insert("motd".into(), b"\xffhello".into());
    assert_eq!(*as_written(&signed), written);
}

#[test]
fn an_edit_of_the_generated_text_counts() {
    let mut signed = with_copies(&one_text("all.later = 1\n"));
    signed.remove("motd");
    signed.extend(one_text("all.timezone = 'UTC'\n"));
    assert_eq!(*as_written(&signed), one_text("all.timezone = 'UTC'\n"));
}

#[test]
fn a_field_is_found_by_its_path() {
    let files = one_text("all.timezone = 'UTC'\ngroup.gpu.users.ann.uid = 1001\n");
    for (path, expected) in [
        ("all.timezone", true),
        ("group.*.users.*.uid", true),
        ("group.*.timezone", false),
        ("all.timezone.*", false),
    ] {
        assert_eq!(first_set(&files, &[path]).is_some(), expected, "{path}");
    }
}

fn any_value() -> impl Strategy<Value = Value> {
    let text = || prop::collection::vec(any::<char>(), 0..6).prop_map(String::from_iter);
    let leaf = prop_oneof![
        text().prop_map(Value::String),
        any::<i64>().prop_map(Value::Integer),
        any::<f64>().prop_map(Value::Float),
        any::<bool>().prop_map(Value::Boolean),
        Just(Value::Float(f64::NEG_INFINITY)),
        Just(Value::Datetime("1979-05-27T07:32:00Z".parse().unwrap())),
    ];
    leaf.prop_recursive(3, 16, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
            prop::collection::vec((text(), inner), 0..4)
                .prop_map(|all| Value::Table(all.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn written_tables_are_read_back(value in any_value()) {
        let table = Table::from_iter([("key".to_owned(), value)]);
        prop_assert_eq!(write::document(&table).parse::<Table>().unwrap(), table);
    }
}
