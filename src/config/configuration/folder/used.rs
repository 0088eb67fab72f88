//! Finds the files that templates may read. A file that nothing uses is not signed: it may hold passwords.

use std::collections::BTreeSet;

use super::Reader;
use crate::configuration::template::includes;
use crate::configuration::{Problem, Problems};

impl Reader {
    /// Adds all files of the directory that the `templates` could include, directly or not.
    ///
    /// # Errors
    /// If a statement could name any file, and the directory has one that nothing else uses.
    pub(super) fn add_included(&mut self, templates: BTreeSet<String>) -> anyhow::Result<()> {
        let mut waiting = Vec::from_iter(templates.iter().cloned());
        let mut seen = templates;
        let mut unbounded = None;
        while let Some(name) = waiting.pop() {
            let text = self.files.get(&name).map_or_default(|text| String::from_utf8_lossy(text));
            for (line, pattern) in includes(&text) {
                if pattern.is_any() {
                    unbounded.get_or_insert_with(|| (name.clone(), line));
                    continue;
                }
                let known = self.files.keys().chain(&self.listed);
                let found: Vec<String> = known.filter(|file| pattern.matches(file)).cloned().collect();
                for file in found {
                    if seen.insert(file.clone()) {
                        self.find("", &file)?;
                        waiting.push(file);
                    }
                }
            }
        }
        let Some((template, line)) = unbounded else { return Ok(()) };
        let Some(unused) = self.unused().next() else { return Ok(()) };
        let why = format!(
            "this statement can read any file, so all nodes would get {unused}, which nothing else uses: move the files \
             that it should read into a directory, and begin the name with that, as in {{% include \"parts/\" ~ name %}}"
        );
        Err(Problems(vec![Problem::of_file(&template, line, why)]).into())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use fabric::trust::MAX_CONFIGURATION;

    use crate::configuration::folder::read;

    #[test]
    fn a_template_uses_all_that_it_could_include_but_never_the_whole_directory() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        fs::create_dir(directory.path().join("motd")).unwrap();
        write("cluster.toml", "all.files.'/etc/motd'.template = 'top'");
        write("a.j2", "{% include 'n1.conf' %}");
        write("motd/n1", "");
        write("n1.conf", "");
        // An unused file does not count towards the limits.
        write("bmcs.csv", &"x".repeat(MAX_CONFIGURATION + 1));
        for (statement, expected) in [
            ("if 'bmcs.csv'", Some("")),
            ("raw %}{% include name %}{% endraw", Some("")),
            ("include 'a.j2' ignore missing", Some("a.j2 n1.conf")),
            ("- from \"n1.conf\" import x, y -", Some("n1.conf")),
            ("include ['x', 'motd/n1']", Some("motd/n1")),
            ("include 'x' if big else 'motd/n1'", Some("motd/n1")),
            ("include 'motd/' ~ name | lower", Some("motd/n1")),
            ("include name ~ '.conf' ignore missing", Some("n1.conf")),
            ("include vars.file", None),
            ("include './' ~ name", None),
            ("include ['x', name]", None),
            ("include 'x' if big else name", None),
            ("include '%s.conf' | format(name)", None),
        ] {
            write("top", &format!("\n{{%{statement} %}}"));
            match read(directory.path()) {
                Ok(files) => {
                    let mut names: Vec<String> = files.into_keys().collect();
                    names.retain(|name| name != "top" && name != "cluster.toml");
                    assert_eq!(Some(names.join(" ").as_str()), expected, "{statement}");
                }
                Err(error) => {
                    let message = error.to_string();
                    let is_refused = message.contains("top:2: this statement can read any file");
                    assert!(is_refused && expected.is_none(), "{statement}: {message}");
                }
            }
        }
    }
}
