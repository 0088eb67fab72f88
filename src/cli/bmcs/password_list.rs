//! Parses the file of `bmc password --list`. No error repeats a word of it, because any word may be a password.

use std::collections::BTreeMap;

use bmc::vault::Password;
use config::configuration::directory::Directory;

/// Returns the password of each machine in `text`, or the number of a wrong line with the reason.
pub(super) fn parse(
    text: &str,
    directory: &Directory,
) -> Result<BTreeMap<String, Password>, (usize, &'static str)> {
    let mut passwords = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, rest) =
            line.split_once([' ', '\t']).ok_or((number, "write a name, a space and the password"))?;
        let name = directory.find(name).ok_or((
            number,
            "the first word must be a machine of the active configuration: put `#` before a header",
        ))?;
        let password = Password::try_from(rest.trim_start().to_owned()).map_err(|why| (number, why))?;
        if passwords.insert(name.to_owned(), password).is_some() {
            return Err((number, "an earlier line has this machine too: remove one"));
        }
    }
    Ok(passwords)
}
