//! Finds files that should be encrypted for some machines, but that all members would receive in plain text.

use fabric::trust::{ConfigurationFiles, Encrypted};

use crate::configuration::{Configuration, Problem, compare};

/// Returns a problem for each such file, and for each encrypted one that is damaged.
pub(super) fn problems(configuration: &Configuration, files: &ConfigurationFiles) -> Vec<Problem> {
    let encrypted = configuration.encrypted_files();
    if encrypted.is_empty() {
        return Vec::new();
    }
    let shared = compare::shared(files);
    let problem = |(name, content): (&String, &Vec<u8>)| {
        let why = match (encrypted.contains(name), shared.contains(name)) {
            (true, true) => {
                "another field shares this encrypted file with all members: use `encrypted` there too"
            }
            (true, false) if Encrypted::is_marked(content) && Encrypted::decode(content).is_none() => {
                "this encrypted file is damaged: replace it with the unencrypted one"
            }
            (false, false) if !Encrypted::is_marked(content) => {
                "no field names this file, so it may be a copy of a secret that all members would get unencrypted: move \
                 it out of the directory, or begin its name with a dot, as in .README.md. If machines need it, name it \
                 in a field"
            }
            _ => return None,
        };
        Some(Problem::of_file(name, 1, why.into()))
    };
    configuration.files.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::folder;

    #[test]
    fn an_unused_file_beside_encrypted_ones_is_left_out_and_refused_in_a_proposal() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let text = "node.n1 = {mac = '02:00:00:00:00:01', files.'/k'.encrypted = 'key'}";
        fs::write(path("cluster.toml"), text).unwrap();
        fs::write(path("key"), "secret").unwrap();
        fs::write(path("README.md"), "notes").unwrap();
        let settings = Settings::default_for_bare_switch("test");
        let errors = |files: &ConfigurationFiles| -> Vec<String> {
            let configuration = Configuration::read(files, &settings).unwrap();
            problems(&configuration, files).iter().map(ToString::to_string).collect()
        };

        let mut files = folder::read(directory.path()).unwrap();
        assert_eq!(files.keys().collect::<Vec<_>>(), ["cluster.toml", "key"]);
        assert_eq!(errors(&files), [""; 0]);

        files.insert("README.md".into(), "notes".into());
        let refused = errors(&files);
        assert!(
            refused.len() == 1 && refused[0].starts_with("README.md:1: no field names this file"),
            "{refused:?}"
        );
    }
}
