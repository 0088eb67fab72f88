//! The hooks (mmdebstrap(1)) that a recipe needs.
//!
//! For the installation they give apt its repositories, keys, pins, proxies and passwords, install local packages, and download the
//! kernel's packages. Later they unpack that system, place files, and run the recipe's commands. Each run ends
//! without the passwords. They use `chroot`, so that no link of the root leads out of it. The kernel is unpacked beside
//! the root instead of installed, which would add an initramfs and the tools that make one.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use linux::command::quoted;

use super::keys::ROOT;
use super::{Content, PlacedFile, Recipe, credentials};
use crate::tar::{END, Kind, Member, padding};

/// The source list with the recipe's `repositories`.
pub(super) const LIST: &str = "/etc/apt/sources.list.d/recipe.list";
/// The recipe's `auth` file during the build.
const AUTH: &str = "/etc/apt/auth.conf.d/recipe.conf";
/// The proxies of this computer during the build. A file that the recipe places comes later, and takes precedence.
const PROXY: &str = "/etc/apt/apt.conf.d/00bootfabric-proxy";
/// Directory in the root for local packages, until they are installed.
pub(super) const PACKAGES: &str = "bootfabric-packages";
/// The private key that DKMS generates to sign modules, on Debian and on Ubuntu.
const DKMS_KEYS: [&str; 2] = ["/var/lib/dkms/mok.key", "/var/lib/shim-signed/mok/MOK.priv"];

/// Directory in the root for the kernel's packages, until they are copied out.
pub(super) const KERNEL: &str = "bootfabric-kernel";
/// Archive in the root with the files to place.
pub(super) const FILES: &str = "bootfabric-files.tar";
/// Archive in the scratch directory with the files that apt needs.
const SETUP: &str = "setup.tar";

/// Prints hashes and publication dates of the apt repositories (the "state of the archive").
const ARCHIVE_STATE: &str = include_str!("archive-state.sh");

/// Unpacks the installed system from standard input, because `tar-in` waits for an answer after each 4 KiB.
/// `mmdebstrap` makes the devices itself.
const UNPACK_SYSTEM: &str = r#"mkdir -p "$1/dev" && tar --extract --file=- --directory="$1" --numeric-owner \
    --xattrs --xattrs-include='*' --anchored --exclude=./dev --warning=no-timestamp"#;

/// Downloads the packages of the kernel, and further ones.
const FETCH_KERNEL: &str = include_str!("fetch-kernel.sh");

/// Installs the local packages with their dependencies. Like `mmdebstrap`, it runs apt outside the root and dpkg inside.
const INSTALL_PACKAGES: &str = r#"set -eu
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" TMPDIR="$1/tmp"
apt-get -q --yes -o APT::Sandbox::User=root -o Dpkg::Use-Pty=false -o Dir::Bin::dpkg=env -o DPkg::Options::=--unset=TMPDIR \
    -o DPkg::Options::=--unset=APT_CONFIG -o DPkg::Options::=dpkg -o DPkg::Chroot-Directory="$1" \
    --allow-downgrades install "$1"/bootfabric-packages/*.deb >&2
for file in "$1"/bootfabric-packages/*.deb; do
    # apt may take a repository's package with the same name and version for this file.
    if apt-cache madison "$(dpkg-deb -f "$file" Package)" | grep -qF " $(dpkg-deb -f "$file" Version) |"; then
        env --unset=TMPDIR --unset=APT_CONFIG chroot "$1" dpkg --install "${file#"$1"}" >&2
    fi
done
rm -r "$1/bootfabric-packages""#;

/// The SELinux module that allows an overlay root.
const SELINUX_MODULE: &str = include_str!("../../../docs/examples/containers/bootfabric.cil");
/// Installs the module `$1`, if the root has a policy. Without the module the build chooses another root mode.
const INSTALL_MODULE: &str = r#"if [ -x /usr/sbin/semodule ] && ls /etc/selinux/*/policy/policy.* >/dev/null 2>&1; then
    printf %s "$1" >/bootfabric.cil
    /usr/sbin/semodule --noreload --install /bootfabric.cil >&2 || true
    rm /bootfabric.cil
fi"#;

/// Replaces the beginning `$2` of the paths in the source lists by `$3`.
const MOVE_KEYS: &str = r#"set -eu
for list in "$1"/etc/apt/sources.list "$1"/etc/apt/sources.list.d/recipe.list; do
    if [ -f "$list" ] && [ ! -L "$list" ]; then sed -i "s|\([=,]\)$2/|\1$3/|g" "$list"; fi
done"#;

/// The files that `mmdebstrap` copies from this machine for the installation.
pub(super) const HOST_FILES: [&str; 2] = ["/etc/hostname", "/etc/resolv.conf"];
/// Removes `$file`, one of `HOST_FILES`, from the root, unless it was changed.
const REMOVE_HOST_FILE: &str =
    r#"if [ -f "$1$file" ] && [ ! -L "$1$file" ] && cmp -s "$file" "$1$file"; then rm "$1$file"; fi"#;

/// Returns the files that apt needs before it reads its sources.
pub(super) fn setup_files(recipe: &Recipe, proxy: &str) -> Vec<PlacedFile> {
    let file = |path: &str, content, mode| PlacedFile { path: path.to_owned(), content, mode, owner: None };
    let mut files = recipe.keys.clone();
    // The owners of the pin files may not exist yet.
    files.extend(
        recipe
            .package_pins
            .iter()
            .chain(recipe.pins())
            .map(|pin| file(&pin.path, pin.content.clone(), 0o644)),
    );
    if !recipe.repositories.is_empty() {
        let lines = format!("{}\n", recipe.repositories.join("\n"));
        files.push(file(LIST, Content::Bytes(lines.into_bytes()), 0o644));
    }
    files.extend(recipe.auth.iter().map(|auth| file(AUTH, Content::Bytes(auth.clone().into_bytes()), 0o600)));
    files.push(file(PROXY, Content::Bytes(proxy.into()), 0o600));
    files
}

/// Writes the archives that the hooks copy from `scratch` into the root. `proxy` has lines of an `apt.conf`.
pub(super) fn write_uploads(recipe: &Recipe, proxy: &str, scratch: &Path) -> anyhow::Result<()> {
    write_files(&setup_files(recipe, proxy), &scratch.join(SETUP))?;
    write_files(&recipe.files, &scratch.join(FILES))
}

/// Returns the hooks that run before apt reads its sources.
pub(super) fn setup(scratch: &Path) -> Vec<String> {
    setup_with_keys_below("$1", scratch)
}

fn setup_with_keys_below(directory: &str, scratch: &Path) -> Vec<String> {
    let unpack = format!("tar -xf \"$1/{FILES}\" -C \"$1\" && rm \"$1/{FILES}\"");
    vec![upload(&scratch.join(SETUP), FILES), unpack, move_keys(ROOT, directory)]
}

/// Returns the hook that prints the state of the archive. `how` is `fetch` before apt has its lists, and `read` after.
pub(super) fn archive_state(how: &str) -> String {
    format!("sh -c {} archive-state \"$1\" {how}", quoted(ARCHIVE_STATE))
}

/// Returns the hooks that complete the installation. They leave no password in the root.
pub(super) fn install(recipe: &Recipe, scratch: &Path) -> Vec<String> {
    let mut hooks = Vec::new();
    if !recipe.local_packages.is_empty() {
        hooks.push(format!("mkdir \"$1/{PACKAGES}\""));
        let numbered = recipe.local_packages.iter().enumerate();
        hooks.extend(numbered.map(|(number, path)| upload(path, &format!("{PACKAGES}/{number}.deb"))));
        hooks.push(format!("sh -c {} install-packages \"$1\"", quoted(INSTALL_PACKAGES)));
    }
    if recipe.has_downloads() {
        let kernel = recipe.kernel.as_deref().map_or_default(|name| recipe.package(name));
        let shim = if recipe.shim { crate::shim::PACKAGES.join(" ") } else { String::new() };
        hooks.push(format!("sh -c {} fetch-kernel \"$1\" {} {shim}", quoted(FETCH_KERNEL), quoted(&kernel)));
        hooks.push(format!("copy-out /{KERNEL} {}", quoted(&scratch.display().to_string())));
        hooks.push(format!("rm -r \"$1/{KERNEL}\""));
    }
    if !recipe.keys.is_empty() {
        hooks.push(move_keys("$1", ""));
    }
    hooks.push(in_root(&format!("{}\nrm -f {AUTH} {PROXY}", credentials::remove_lists())));
    hooks
}

/// Returns the hooks that unpack the installed system, and give it back the files with passwords.
pub(super) fn restore(scratch: &Path) -> Vec<String> {
    let mut hooks = setup_with_keys_below("", scratch);
    hooks.push(UNPACK_SYSTEM.to_owned());
    hooks
}

/// Returns the hooks that turn the installed system into the root.
pub(super) fn customize(recipe: &Recipe, scratch: &Path) -> Vec<String> {
    let mut hooks = Vec::new();
    if !recipe.files.is_empty() {
        hooks.push(upload(&scratch.join(FILES), FILES));
        hooks.push(in_root(&placing(&recipe.files)));
    }
    hooks.extend(recipe.commands.iter().map(|command| in_root(command)));
    hooks.push(format!("{} install-module {}", in_root(INSTALL_MODULE), quoted(SELINUX_MODULE)));
    hooks.push(in_root(&remove_secrets(recipe)));
    let is_placed = |path: &str| recipe.files.iter().any(|file| file.path == path);
    let copied: Vec<&str> = HOST_FILES.into_iter().filter(|path| !is_placed(path)).collect();
    hooks.push(format!("for file in {}; do {REMOVE_HOST_FILE}; done", copied.join(" ")));
    hooks
}

/// Returns the script that removes passwords and private keys from the root. What the recipe places itself stays as it is.
pub(super) fn remove_secrets(recipe: &Recipe) -> String {
    let is_placed = |path: &&str| recipe.files.iter().any(|file| file.path == *path);
    let placed: Vec<&str> = ["/etc/apt/sources.list", LIST].into_iter().filter(is_placed).collect();
    let secrets: Vec<&str> =
        DKMS_KEYS.into_iter().chain([AUTH, PROXY]).filter(|path| !is_placed(path)).collect();
    format!("set -- {}\n{}\nrm -f {}", placed.join(" "), credentials::remove(), secrets.join(" "))
}

/// Returns the hook that copies `file` to `path` in the root.
fn upload(file: &Path, path: &str) -> String {
    format!("upload {} /{path}", quoted(&file.display().to_string()))
}

/// Returns the hook that changes the directory below which the source lists name their keys. `$1` is the root.
fn move_keys(from: &str, to: &str) -> String {
    format!("sh -c {} move-keys \"$1\" \"{from}\" \"{to}\"", quoted(MOVE_KEYS))
}

/// Returns the hook that runs `script` in the root, without input.
fn in_root(script: &str) -> String {
    format!("chroot \"$1\" /bin/sh -euc {} </dev/null", quoted(script))
}

/// Returns the script that unpacks the archive of files to place.
/// Modes are set last, as changing the owner clears setuid bits.
pub(super) fn placing(files: &[PlacedFile]) -> String {
    let mut script = format!("tar -xf /{FILES} -C /\nrm /{FILES}\n");
    for file in files {
        let path = quoted(&file.path);
        if let Some(owner) = &file.owner {
            script.push_str(&format!("chown -- {owner} {path}\n"));
        }
        script.push_str(&format!("chmod -- {:o} {path}\n", file.mode));
    }
    script
}

pub(super) fn write_files(files: &[PlacedFile], archive: &Path) -> anyhow::Result<()> {
    let temporary = || cannot_write(archive);
    let mut out = io::BufWriter::new(File::create(archive).with_context(temporary)?);
    for file in files {
        let stamp = || match &file.content {
            Content::Bytes(_) => None,
            Content::File(path) => {
                path.metadata().ok().map(|metadata| (metadata.len(), metadata.modified().ok()))
            }
        };
        let before = stamp();
        let (size, content): (u64, Box<dyn Read>) = match &file.content {
            Content::Bytes(bytes) => (bytes.len() as u64, Box::new(bytes.as_slice())),
            Content::File(path) => {
                let unreadable = || format!("cannot read `{}`", path.display());
                let source = File::open(path).with_context(unreadable)?;
                (source.metadata().with_context(unreadable)?.len(), Box::new(source))
            }
        };
        let path = file.path.trim_start_matches('/').as_bytes();
        let header = Member { size, mtime: now(), ..Member::new(path, Kind::File, file.mode) }.header();
        out.write_all(&header).with_context(temporary)?;
        let copied = io::copy(&mut content.take(size), &mut out);
        let copied =
            copied.with_context(|| format!("cannot copy `{}` to `{}`", file.path, archive.display()))?;
        ensure!(
            copied == size && stamp() == before,
            "the source of `{}` has changed during the build: build again",
            file.path
        );
        out.write_all(padding(size)).with_context(temporary)?;
    }
    out.write_all(&END).and_then(|()| out.flush()).with_context(temporary)
}

/// Returns the seconds since 1970. `mmdebstrap` replaces times after `SOURCE_DATE_EPOCH`.
fn now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(0)
}

pub(super) fn cannot_write(path: &Path) -> String {
    format!("cannot write to the temporary directory `{}`", path.display())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn quoted_words_pass_a_shell_unchanged() {
        for text in ["", "a b", "it's $HOME `x` \"y\" \\", "two\nlines", "''"] {
            let mut shell = Command::new("sh");
            let output = shell.arg("-c").arg(format!("printf %s {}", quoted(text))).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), text);
        }
    }

    #[test]
    fn files_are_placed_before_commands_and_modes_set_after_owners() {
        let text = "suite = 'x'\ncommands = ['one', \"it's two\"]\n[[files]]\npath = \"/a'b\"\ncontent = 'c'\nmode = '4755'\nowner = 'games'";
        let recipe = Recipe::parse(text, Path::new("/")).unwrap();
        let dir = tempfile::tempdir().unwrap();
        write_uploads(&recipe, "", dir.path()).unwrap();
        let hooks = customize(&recipe, dir.path());
        assert_eq!(hooks.len(), 7, "{hooks:?}");
        assert!(hooks[0].starts_with("upload "), "{hooks:?}");
        assert!(hooks[1].find("chown").unwrap() < hooks[1].find("chmod -- 4755").unwrap(), "{hooks:?}");
        assert_eq!(hooks[2], "chroot \"$1\" /bin/sh -euc one </dev/null");
        assert_eq!(hooks[3], r#"chroot "$1" /bin/sh -euc "it's two" </dev/null"#);
        let listed = Command::new("tar").arg("-tf").arg(dir.path().join(FILES)).output().unwrap();
        assert_eq!(String::from_utf8(listed.stdout).unwrap().trim(), "a'b");
    }
}
