//! Finds the modules that a kernel will refuse under Secure Boot: those that its own key has not signed.

use std::path::Path;

use anyhow::Context;
use linux::module_index::ModuleName;
use linux::tool::MODINFO;

use super::family::IN_TREE;

/// Returns a warning if Secure Boot may keep some of the `modules` from loading.
/// Takes each module as its path in the module directory, such as `kernel/…`, and the file that has its content.
pub(super) fn note<'a>(modules: impl Iterator<Item = (&'a str, &'a Path)>) -> anyhow::Result<Option<String>> {
    let (own, added): (Vec<_>, Vec<_>) = modules.partition(|(path, _)| path.starts_with(IN_TREE));
    // A build of a kernel signs all of its modules or none.
    let trusted = own.first().map(|(_, file)| signer(file)).transpose()?;
    if trusted.as_ref().is_some_and(String::is_empty) {
        let note = "The modules of this kernel are not signed. If it locks down under Secure Boot, it loads none of them.";
        return Ok(Some(note.to_owned()));
    }
    let mut refused = Vec::new();
    for (path, file) in added {
        let name = ModuleName::of_path(path).map_or_default(|name| name.to_string());
        let signer = signer(file)?;
        if signer.is_empty() {
            refused.push(format!("{name} (not signed)"));
        } else if Some(&signer) != trusted.as_ref() {
            refused.push(format!("{name} (signed by {})", signer.escape_debug()));
        }
    }
    Ok((!refused.is_empty()).then(|| {
        format!(
            "Under Secure Boot these modules do not load, unless the kernel trusts their signer: {}. See \
             docs/07-security/05-secure-boot.md.",
            refused.join(", ")
        )
    }))
}

/// Returns the name in the certificate that signed a module; empty if there is none.
fn signer(file: &Path) -> anyhow::Result<String> {
    let mut command = MODINFO.command()?;
    command.args(["--field", "signer"]).arg(std::path::absolute(file)?).stdout(std::process::Stdio::piped());
    let output = command.output().context("cannot run modinfo")?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
