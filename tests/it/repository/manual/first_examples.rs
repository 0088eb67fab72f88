//! Checks the configurations that a reader meets first against the images of the first recipes.

use testkit::parts::{self, KERNEL};
use toml::Table;

use super::blocks::{Block, Kind, assert_none, pages, with_values};
use super::examples::{Reader, values_of};

/// The files of Debian's packages that `config check` looks for. Every recipe installs the first row.
const FILES: [(&str, &str); 6] = [
    ("", "usr/bin/bash usr/bin/mount usr/sbin/init usr/share/zoneinfo/Europe/Berlin"),
    ("systemd-sysv", "usr/bin/systemctl usr/lib/systemd/systemd"),
    ("openssh-server", "usr/sbin/sshd"),
    ("sudo", "usr/bin/sudo"),
    ("nfs-common", "usr/sbin/mount.nfs"),
    ("munge", "usr/lib/systemd/system/munge.service"),
];
/// The files whose text matters, as far as it does.
const TEXTS: [(&str, &str); 6] = [
    ("usr/lib/systemd/system/munge.service", "[Install]\nWantedBy=multi-user.target\n"),
    ("etc/passwd", "root:x:0:0::/root:/bin/bash\nmunge:x:101:101::/nonexistent:/usr/sbin/nologin\n"),
    ("etc/shadow", "root:*:1::::::\n"),
    ("etc/group", "root:x:0:\nsudo:x:27:\nmunge:x:101:\n"),
    ("etc/os-release", "ID=debian\n"),
    ("etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\n"),
];

/// The pages whose examples need no package that the first recipes lack.
const PAGES: [&str; 9] = [
    "README.md",
    "docs/01-getting-started/01-first-boot.md",
    "docs/02-images/01-build.md",
    "docs/03-configuration/01-basics.md",
    "docs/04-networking/01-basics.md",
    "docs/04-networking/03-existing-dhcp.md",
    "docs/06-operations/01-update.md",
    "docs/06-operations/06-servers.md",
    "docs/07-security/01-basics.md",
];

/// Returns the TOML of the [`PAGES`]: the recipes, and the configurations.
fn examples() -> (Vec<Block>, Vec<Block>) {
    let listed = pages().into_iter().filter(|page| PAGES.contains(&page.name.as_str()));
    let blocks = listed.flat_map(|page| page.blocks());
    let toml = blocks.filter(|block| block.kind == Kind::Toml);
    toml.partition(|block| block.text.contains("suite = "))
}

/// Returns a reader with an image that has the [`FILES`] of the packages in `recipe`.
fn with_imitation(recipe: &str) -> Reader {
    let recipe: Table = recipe.parse().unwrap();
    let packages = recipe["packages"].as_array().unwrap();
    let reader = Reader::new(&["--private".to_owned()]);
    let operator = &reader.operator;
    for (name, files) in FILES {
        if name.is_empty() || packages.contains(&name.into()) {
            files.split(' ').for_each(|path| operator.write(&format!("root/{path}"), "#!/bin/sh\n"));
        }
    }
    for (path, text) in TEXTS {
        operator.write(&format!("root/{path}"), text);
    }
    std::os::unix::fs::symlink("usr/bin", operator.path("root/bin")).unwrap();
    parts::make(&operator.path(""));
    let built_in = "kernel/loop.ko\nkernel/squashfs.ko\nkernel/overlay.ko\nkernel/nfs.ko\n";
    operator.write(&format!("kernel/lib/modules/{KERNEL}/modules.builtin"), built_in);
    let build = "image build root --kernel kernel --modules virtio_net --fast --no-shell --program /bin/busybox \
                 --loader undionly.kpxe=loader --loader snponly.efi=loader --name";
    operator.done(&format!("{build} {}", recipe["name"].as_str().unwrap())).unwrap();
    reader
}

/// Returns a reader who has built `recipe`.
fn with_debian(recipe: &str) -> Reader {
    let reader = Reader::new(&["--private".to_owned()]);
    reader.operator.write("recipe.toml", with_values(recipe));
    reader.operator.done("image build recipe.toml --fast").unwrap();
    reader
}

/// Returns the `configurations` that need something that the image of `reader` lacks, each with the reason.
fn failures(reader: &Reader, configurations: &[Block]) -> Vec<String> {
    let mut failures = Vec::new();
    for block in configurations {
        // The reader pastes a key, and has the default subnet.
        let text = with_values(&block.text)
            .replace("# ssh-keys", "ssh-keys")
            .replace("192.168.50.0/24", "10.77.0.0/22")
            .replace("192.168.50.", "10.77.0.");
        let table: Table = text.parse().unwrap();
        if !values_of(&table, "image").is_empty() {
            continue;
        }
        reader.write_configuration(&text, &table, None).unwrap();
        let output = reader.operator.run("config check cluster");
        let said = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() || said.contains("there is no ") || said.contains("not checked") {
            failures.push(format!("{}: {said}", block.place));
        }
    }
    failures
}

fn check_recipes(build: fn(&str) -> Reader) {
    let (mut recipes, configurations) = examples();
    recipes.dedup_by(|one, other| one.text == other.text);
    assert!(recipes.len() >= 2 && configurations.len() >= 5);
    let mut all = Vec::new();
    for recipe in recipes {
        // The page of the example with a secret tells the reader to add this package.
        let with_munge = recipe.text.replace("packages = [", "packages = [\"munge\", ");
        let failures = failures(&build(&with_munge), &configurations);
        all.extend(failures.iter().map(|failure| format!("with the recipe of {}, {failure}", recipe.place)));
    }
    assert_none(&all);
}

#[test]
fn the_first_recipes_have_the_packages_that_the_first_configurations_need() {
    check_recipes(with_imitation);
}

#[test]
#[ignore = "verify: installs two real Debians"]
fn the_first_configurations_pass_their_check_with_real_images() {
    if netlab::ready_or_skip().unwrap() {
        check_recipes(with_debian);
    }
}

#[test]
fn a_recipe_that_lacks_a_package_would_be_found() {
    let (_, configurations) = examples();
    let said = failures(&with_imitation("name = 'a'\npackages = ['systemd-sysv']"), &configurations).concat();
    assert!(["no sudo", "no mount.nfs", "no ssh server"].iter().all(|words| said.contains(words)), "{said}");
}
