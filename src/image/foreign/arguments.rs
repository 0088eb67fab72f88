//! Checks the kernel arguments of a third-party ("foreign") image, and converts those that were written for another loader.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use model::foreign::arguments::check_placeholders;
use model::foreign::{Manifest, grub_words};
use model::secrets;

/// The words with which GRUB, pxelinux and iPXE begin a kernel's line.
const COMMANDS: [&str; 5] = ["linux", "linuxefi", "kernel", "append", "APPEND"];

/// Returns the `arguments` on one line, without `initrd=`: the boot script has its own names for the `initrds`.
pub(super) fn checked(
    arguments: &str,
    initrds: &[PathBuf],
    warnings: &mut Vec<String>,
) -> anyhow::Result<String> {
    check_placeholders(arguments)?;
    let line = grub_words::with_double_quotes(arguments);
    if let Some(command) = line.split_whitespace().next().filter(|word| COMMANDS.contains(word)) {
        warnings
            .push(format!("the arguments begin with `{command}`: leave out a loader's command and its file"));
    }
    let mut words = Vec::new();
    for written in line.split_whitespace().filter(|word| *word != "\\") {
        let word = grub_words::mended(written);
        let is_printable = secrets::in_arguments(written).next().is_none();
        if word != written && is_printable {
            warnings
                .push(format!("`{written}` becomes `{word}`: only GRUB needs backslashes and quotes there"));
        }
        warnings.extend(doubt(&word).filter(|_| is_printable));
        let Some(named) = word.strip_prefix("initrd=") else {
            words.push(word);
            continue;
        };
        let is_given = |name| initrds.iter().any(|path| path.file_name() == Path::new(name).file_name());
        ensure!(
            named.split(',').all(is_given),
            "`{word}` names a file that is no initrd of the image: add it with --initrd, or leave the argument out"
        );
    }
    Ok(words.join(" "))
}

/// Returns a warning if the argument `word` contains a GRUB variable, which nothing will expand.
fn doubt(word: &str) -> Option<String> {
    let name = grub_words::variable(word)?;
    Some(format!("the kernel gets `${name}` as it is: use a placeholder for a variable of GRUB"))
}

/// Returns a warning if the cloud-init seed that the arguments name lacks `meta-data` or `user-data`.
pub(super) fn incomplete_seed(arguments: &str, listing: &Manifest) -> Option<String> {
    let source = arguments.split(' ').find(|word| word.starts_with("ds=nocloud"))?;
    let directory = source.split(';').find_map(|field| Some(field.split_once("={url}")?.1))?;
    // cloud-init replaces `%s` with the name of each file.
    if directory.contains("%s") {
        return None;
    }
    let lacks = |file: &&str| !listing.may_have(&format!("{directory}/{file}"));
    let file = ["meta-data", "user-data"].into_iter().find(lacks)?;
    Some(format!("cloud-init needs the file `{file}` in {{url}}{directory}, even an empty one"))
}
