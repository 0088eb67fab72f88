//! Finds the files that an iPXE script or a GRUB configuration names, and that its image lacks.

use anyhow::{Context, ensure};
use model::foreign::Manifest;
use model::foreign::arguments::{Values, missing_file};

/// The commands of iPXE that load a file.
const LOADING: [&str; 8] =
    ["kernel", "initrd", "chain", "module", "imgfetch", "imgload", "imgselect", "imgexec"];
/// The commands that take a file, or the name of what a command somewhere else has loaded.
const USING: [&str; 7] = ["boot", "imgextract", "imgverify", "imgdecrypt", "shim", "fdt", "certstore"];
/// The options of both that take a value.
const WITH_VALUE: [&str; 8] = ["--name", "-n", "--timeout", "-t", "--signer", "-s", "--subject", "--picture"];
/// The commands whose arguments may be text for people.
const PRINTING: [&str; 5] = ["echo", "menu", "item", "prompt", "set"];
/// The commands of GRUB that load a file. `initrd` takes several.
const OF_GRUB: [&str; 8] =
    ["linux", "linuxefi", "initrd", "initrdefi", "chainloader", "configfile", "source", "multiboot2"];

/// A file that a script names and the image lacks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Missing {
    /// The line, from 1.
    pub(super) line: usize,
    pub(super) file: String,
    /// Whether the script certainly ends there.
    pub(super) is_fatal: bool,
}

/// Joins the lines that end with a backslash, and drops comments. Returns the number and the words of each line.
fn lines(text: &str) -> Vec<(usize, Vec<&str>)> {
    let mut all: Vec<(usize, Vec<&str>)> = Vec::new();
    let mut continues = false;
    for (number, line) in (1..).zip(text.lines()) {
        let words = line.trim_end_matches('\\').split_ascii_whitespace();
        let words = words.take_while(|word| !word.starts_with('#'));
        match all.last_mut().filter(|_| continues) {
            Some((_, earlier)) => earlier.extend(words),
            None => all.push((number, words.collect())),
        }
        continues = line.ends_with('\\');
    }
    all
}

/// Splits a line into commands. The bool is true if the script continues after that command fails.
fn commands<'a, 'b>(mut words: &'b [&'a str]) -> Vec<(&'b [&'a str], bool)> {
    // A command may follow a label.
    if words.first().is_some_and(|word| word.starts_with(':')) {
        words.split_off_first();
    }
    let mut all = Vec::new();
    let mut rest = words;
    for command in words.split(|word| matches!(*word, "||" | "&&" | ";")) {
        rest = rest.get(command.len()..).unwrap_or_default();
        all.push((command, rest.iter().any(|word| matches!(*word, "||" | ";"))));
        rest.split_off_first();
    }
    all
}

/// Refuses mistakes that iPXE would misread, such as invisible characters and misspelt settings. `name` is for errors.
pub(super) fn check_words(name: &str, text: &str) -> anyhow::Result<()> {
    for (number, words) in lines(text) {
        for (command, _) in commands(&words) {
            check_command(command).with_context(|| format!("{name}:{number}"))?;
        }
    }
    Ok(())
}

fn check_command(words: &[&str]) -> anyhow::Result<()> {
    let line = words.join(" ");
    let is_text = words.first().is_some_and(|word| PRINTING.contains(word));
    let is_invisible =
        |letter: &char| !letter.is_ascii() && (letter.is_whitespace() || *letter == '\u{200b}');
    if let Some(letter) = line.chars().find(is_invisible).filter(|_| !is_text) {
        anyhow::bail!("the line has the invisible character U+{:04X}: type it again", u32::from(letter));
    }
    // iPXE would replace a misspelt setting with nothing.
    let known = Values::EMPTY.all().map(|(name, _)| format!("${{bootfabric-{name}}}"));
    for rest in line.split("${bootfabric").skip(1) {
        // A type may follow the name.
        let setting = format!("${{bootfabric{}}}", rest.split(['}', ':']).next().unwrap_or_default());
        ensure!(known.contains(&setting), "there is no setting {setting}: use one of {}", known.join(" "));
    }
    ensure!(!line.replace("${", "").contains("{url}"), "in a script, write ${{bootfabric-url}} for {{url}}");
    Ok(())
}

/// Returns what the iPXE script `text` names, and the `image` lacks. The script is in its `directory`.
pub(super) fn missing(text: &str, directory: &str, image: &Manifest) -> Vec<Missing> {
    let mut found = Vec::new();
    // The names of what earlier commands have loaded. Later commands accept them in place of a file.
    let mut loaded = Vec::new();
    for (line, words) in lines(text) {
        for (command, is_handled) in commands(&words) {
            let mut look_for = |urls: &str, is_certain: bool| {
                let urls =
                    urls.replace("${url}", "").replace("${bootfabric-url}", "{url}").replace("${", "{");
                if let Some(file) = missing_file(&urls, image) {
                    let file = file.trim_start_matches('/').to_owned();
                    found.push(Missing { line, file, is_fatal: is_certain && !is_handled });
                }
            };
            look_for(&command.join(" "), true);
            // A command after a label may never run, so its missing file is not certain to be fatal.
            let has_label = words.first().is_some_and(|word| word.starts_with(':'));
            let is_loading = !has_label && command.first().is_some_and(|word| LOADING.contains(word));
            for file in files_of(command, &mut loaded) {
                if let Some(path) = at_top(file) {
                    // `up --files` may have it.
                    look_for(&format!("{{url}}{path}"), false);
                } else if is_relative(file) {
                    // A setting with a type, such as `${mac:hexhyp}`, names a file that few machines have.
                    let is_certain = is_loading && !file.contains(':');
                    look_for(&format!("{{url}}/{}", joined(directory, file)), is_certain);
                }
            }
        }
    }
    found
}

/// Returns the files that a command names, without those that are `loaded`. Adds the names that it gives to `loaded`.
fn files_of<'a>(command: &[&'a str], loaded: &mut Vec<&'a str>) -> Vec<&'a str> {
    let Some((name, arguments)) = command.split_first() else { return Vec::new() };
    let count = match *name {
        "imgverify" | "imgdecrypt" => 2,
        "console" => 1,
        _ if LOADING.contains(name) || USING.contains(name) => 1,
        _ => return Vec::new(),
    };
    let mut files = Vec::new();
    let mut names = Vec::new();
    let mut words = arguments.iter().copied();
    while files.len() < count
        && let Some(word) = words.next()
    {
        match word {
            "--picture" | "-p" if *name == "console" => files.extend(words.next()),
            _ if *name == "console" => files.extend(word.strip_prefix("--picture=")),
            _ if WITH_VALUE.contains(&word) => names.extend(words.next()),
            _ if word.starts_with('-') => names.extend(word.strip_prefix("--name=")),
            file => files.push(file),
        }
    }
    for file in &files {
        let base = file.rsplit('/').next().unwrap_or(file);
        names.push(base);
        // What `imgextract` unpacks loses the ending of its name.
        names.extend(base.rsplit_once('.').filter(|_| *name == "imgextract").map(|(stem, _)| stem));
    }
    files.retain(|file| !loaded.contains(file));
    loaded.extend(names);
    files
}

/// Returns the path of the URL `file` if it is an absolute path on the node's server.
/// A node serves a machine the files of that machine's image under `/` too.
fn at_top(file: &str) -> Option<&str> {
    let path = match file.split_once("://") {
        Some((_, rest)) => rest.strip_prefix("${next-server}")?,
        None => file,
    };
    (path.starts_with('/') && !path.starts_with("//") && !path.starts_with("/boot.ipxe")).then_some(path)
}

/// Whether `file` is a relative URL. False if it begins with a setting, which may expand to an absolute URL.
fn is_relative(file: &str) -> bool {
    let has_scheme = file.contains("://") || file.split('$').next().is_some_and(|start| start.contains(':'));
    !has_scheme && !file.starts_with(['/', '$', '\\'])
}

/// Resolves the relative URL `file` in `directory`. One that leaves the image keeps its `..`.
fn joined(directory: &str, file: &str) -> String {
    let mut parts: Vec<&str> = directory.split('/').filter(|part| !part.is_empty()).collect();
    for part in file.split('/') {
        match part {
            "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns what the GRUB configuration `text` loads from its server, and the `image` lacks.
pub(super) fn missing_of_grub(text: &str, image: &Manifest) -> Vec<Missing> {
    let mut found = Vec::new();
    for (line, words) in lines(text) {
        let Some((command, arguments)) = words.split_first().filter(|(word, _)| OF_GRUB.contains(word))
        else {
            continue;
        };
        let count = if command.starts_with("initrd") { arguments.len() } else { 1 };
        for file in arguments.iter().take(count) {
            // Variables and devices may lead anywhere.
            if !file.contains(['$', '(', '"', '\'']) && !image.may_have(file) {
                found.push(Missing { line, file: file.trim_start_matches('/').to_owned(), is_fatal: false });
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> Manifest {
        let files = ["vmlinuz", "initrd.gz", "menus/one.ipxe", "hosts/n1.ipxe"];
        Manifest { files: files.map(|name| (name.to_owned(), 0..1)).into(), ..Manifest::default() }
    }

    fn lacked(directory: &str, text: &str) -> String {
        let all = missing(text, directory, &image());
        let words =
            all.iter().map(|missing| format!("{}{}", missing.file, if missing.is_fatal { "!" } else { "" }));
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_failure_that_nothing_handles_is_fatal() {
        for (text, expected) in [
            ("chain site.ipxe", "site.ipxe!"),
            ("chain --autofree site.ipxe ||", "site.ipxe"),
            ("kernel a && initrd b || shell", "a b"),
            ("isset ${x} || chain site.ipxe", "site.ipxe!"),
            ("chain a ; chain b ||", "a b"),
            (":label chain a", "a"),
            ("chain site.ipxe \\\n  || goto next", "site.ipxe"),
        ] {
            assert_eq!(lacked("", text), expected, "{text}");
        }
    }

    #[test]
    fn every_way_to_name_a_file_is_followed() {
        for (text, expected) in [
            ("kernel -n k ./vmlinuz?x ks=${bootfabric-url}/ks.cfg\nboot k", "ks.cfg!"),
            ("chain hosts/${mac:hexhyp}.ipxe\nchain a-${mac:hexhyp}.cfg", "a-{mac:hexhyp}.cfg"),
            ("kernel /vmlinuz\ninitrd /other\nchain /boot.ipxe", "other"),
            (
                "chain tftp://${next-server}/other\nchain http://far/x\nchain ${base}/x\nchain http${s}://far/x",
                "other",
            ),
            ("console --x 800 --picture logo.png\nimgverify vmlinuz vmlinuz.sig", "logo.png vmlinuz.sig"),
            ("imgextract initrd.gz\nboot initrd\nshim shimx64.efi", "shimx64.efi"),
            ("chain ../x", "../x!"),
        ] {
            assert_eq!(lacked("", text), expected, "{text}");
        }
        assert_eq!(
            lacked("menus", "kernel ../vmlinuz\nchain one.ipxe\ninitrd initrd.gz"),
            "menus/initrd.gz!"
        );
        let grub =
            missing_of_grub("linux /vmlinuz a=/b\n initrd initrd.gz /more\nsource $prefix/x", &image());
        assert_eq!(grub, [Missing { line: 2, file: "more".into(), is_fatal: false }]);
    }

    #[test]
    fn an_invisible_space_is_refused_outside_of_texts() {
        let error = check_words("s", "#!ipxe\nkernel\u{a0}vmlinuz").unwrap_err();
        assert_eq!(format!("{error:#}"), "s:2: the line has the invisible character U+00A0: type it again");
        check_words("s", "echo Menu\u{a0}: # a\u{a0}b").unwrap();
    }
}
