//! Applies a recipe to the mounted root of the image that its `from` names (the "base"), with that root's own apt and sources.

use std::path::Path;

use anyhow::ensure;
use linux::command::quoted;
use linux::root_dir;

use super::hooks::{self, FILES, LIST, PACKAGES};
use super::keys::ROOT;
use super::{Content, PlacedFile, Recipe, credentials, make, proxy};
use crate::inside::PreparedRoot;

/// Keeps packages from starting their services, which would listen on this computer's network.
const POLICY: &str = "/usr/sbin/policy-rc.d";

/// Changes `root` as `recipe` says. The caller must be root, in a mount namespace of its own.
///
/// # Errors
/// If a step fails. Its own messages have gone to standard error.
pub fn apply(recipe: &Recipe, root: &Path) -> anyhow::Result<()> {
    recipe.local_packages.iter().try_for_each(|path| make::check_package(path, recipe))?;
    crate::cross::check_emulator(recipe.arch)?;
    let has = |path: &str| root_dir::real_path(root, path).is_ok_and(|real| real.exists());
    let has_apt = has("/usr/bin/apt-get");
    let has_packages = !recipe.packages.is_empty() || !recipe.local_packages.is_empty();
    ensure!(
        has_apt || !has_packages && recipe.repositories.is_empty() && recipe.auth.is_none(),
        "`packages`, `repositories` and `auth` need apt, which the base lacks: install packages in `commands`"
    );
    let adds_policy = has_apt && !has(POLICY);
    if has_apt {
        place(root, "prepare apt", &files_for_apt(recipe, adds_policy))?;
    }
    if has_packages || !recipe.repositories.is_empty() {
        run(&PreparedRoot::prepare(root)?, "install the packages", &installation(recipe))?;
    }
    if !recipe.files.is_empty() {
        place(root, "place the files", &recipe.files)?;
    }
    let inside = PreparedRoot::prepare(root)?;
    for command in &recipe.commands {
        run(&inside, &format!("run `{command}`"), command)?;
    }
    if has_apt {
        let policy = if adds_policy { POLICY } else { "" };
        run(
            &inside,
            "clean up",
            &format!("apt-get clean; rm -rf /var/lib/apt/lists/* /{PACKAGES} {policy}"),
        )?;
    }
    run(&inside, "remove passwords", &hooks::remove_secrets(recipe))
}

/// Runs a shell script. `what` is for errors.
fn run(inside: &PreparedRoot<'_>, what: &str, script: &str) -> anyhow::Result<()> {
    // Standard output is for the result of the build.
    let script = format!("exec </dev/null >&2; export DEBIAN_FRONTEND=noninteractive\n{script}");
    let status = inside.run(&["/bin/sh".into(), "-euc".into(), script])?;
    ensure!(status.success(), "cannot {} ({status})", credentials::hidden(what));
    Ok(())
}

/// Writes `files` into `root`, with the owners that they have there.
fn place(root: &Path, what: &str, files: &[PlacedFile]) -> anyhow::Result<()> {
    let archive = root.join(FILES);
    // A symlink would lead to this computer's files.
    ensure!(archive.symlink_metadata().is_err(), "the base has a file /{FILES}: remove it");
    hooks::write_files(files, &archive)?;
    run(&PreparedRoot::without_name_servers(root)?, what, &hooks::placing(files))
}

/// Returns the files that apt needs before it reads its sources, and the package files.
fn files_for_apt(recipe: &Recipe, adds_policy: bool) -> Vec<PlacedFile> {
    let file = |path: &str, content, mode| PlacedFile { path: path.to_owned(), content, mode, owner: None };
    // This computer need not have apt.
    let proxy = proxy::of_machine().unwrap_or_default();
    let mut files = hooks::setup_files(recipe, &proxy);
    files.retain(|file| file.path != LIST);
    files.extend(adds_policy.then(|| file(POLICY, Content::Bytes(b"#!/bin/sh\nexit 101\n".to_vec()), 0o755)));
    for (number, path) in recipe.local_packages.iter().enumerate() {
        files.push(file(&format!("/{PACKAGES}/{number}.deb"), Content::File(path.clone()), 0o644));
    }
    files
}

/// Returns the script that adds the repositories and installs the packages.
fn installation(recipe: &Recipe) -> String {
    let mut script = String::new();
    for line in recipe.repositories.iter().map(|line| line.replace(ROOT, "")) {
        // The base may have the line without its password. apt would use only that one.
        script += &format!("add {} {}\n", quoted(&line), quoted(&credentials::removed(&line)));
    }
    let named: Vec<_> = recipe.packages.iter().map(|package| quoted(&recipe.package(package))).collect();
    let local: Vec<_> =
        (0..recipe.local_packages.len()).map(|number| format!("/{PACKAGES}/{number}.deb")).collect();
    let named = named.join(" ");
    let local = local.join(" ");
    format!(
        r#"add() {{
    mkdir -p /etc/apt/sources.list.d
    {{ grep -svxF -e "$1" -e "$2" {LIST} || true; printf '%s\n' "$1"; }} >/run/list
    cat /run/list >{LIST}
}}
{script}apt-get -q -o APT::Update::Error-Mode=any update
# apt may take a package that it knows for a file with the same name and version.
known=
for file in {local}; do
    if apt-cache policy "$(dpkg-deb -f "$file" Package)" | grep -qF " $(dpkg-deb -f "$file" Version) "; then
        known="$known $file"
    fi
done
apt-get -q --yes --no-install-recommends --allow-downgrades -o Dpkg::Use-Pty=false \
    -o Dpkg::Options::=--force-confold install {named} {local}
[ -z "$known" ] || dpkg --force-confold --install $known"#
    )
}
