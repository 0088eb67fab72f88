//! The cache of recipes, for an unprivileged user. The distribution has two packages, so that it installs in a second.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use serde_json::Value;
use testkit::parts::{self, User, done, json_of, refused};

use crate::builds::drivers::vendor::{self, PASSWORD, Repository, package};

/// Makes the package `base` with the version `$V`. Its dpkg does nothing: mmdebstrap unpacks essential packages itself.
pub(super) const BASE: &str = r#"rm -rf base; mkdir -p repo base/DEBIAN base/bin base/sbin base/etc base/dev base/proc base/sys
cp /bin/busybox base/bin
for name in sh cat chmod grep rm sed tar; do ln -s busybox base/bin/$name; done
for name in bin/dpkg sbin/init; do echo '#!/bin/sh' >base/$name; chmod 755 base/$name; done
echo "base $V" >base/etc/base
printf 'Package: base\nVersion: %s\nArchitecture: all\nEssential: yes\nDepends: extra\nMaintainer: x\nDescription: x\n' $V >base/DEBIAN/control
dpkg-deb -Znone --root-owner-group -b base repo/base.deb"#;

/// Lists the package `extra` in a repository that has no release file.
const LIST_EXTRA: &str = r#"cd flat; dpkg-deb -f extra.deb >Packages
printf 'Filename: extra.deb\nSize: %s\nSHA256: %s\n' $(wc -c <extra.deb) $(sha256sum <extra.deb | cut -c-64) >>Packages"#;

/// A user with a recipe, and the repositories of its distribution.
struct Distribution {
    user: User,
    repository: Repository,
}

struct Built {
    reused: bool,
    root: String,
    messages: String,
}

impl Distribution {
    fn new() -> Self {
        let user = User::new();
        parts::make(&user.path(""));
        done(&user.run(&["init"]));
        let distribution = Self { repository: Repository::publish(&user.path("")), user };
        distribution.publish_base("1");
        distribution.publish_extra("extra 1\n");
        distribution.user.write("auth.conf", format!("machine example.org login site password {PASSWORD}\n"));
        distribution.write_recipe("one");
        distribution
    }

    fn publish_base(&self, version: &str) {
        self.user.shell(&format!("V={version}; {BASE}"));
        vendor::sign(&self.user.path(""));
    }

    fn publish_extra(&self, text: &str) {
        package(&self.user.path("flat"), "extra", "base", &[("etc/extra", text)]);
        self.user.shell(LIST_EXTRA);
    }

    /// Writes a recipe with a fixed date, whose commands need both kinds of passwords.
    fn write_recipe(&self, text: &str) {
        let recipe = format!(
            "name = 'a'\nsuite = 'vendor'\nvariant = 'essential'\ndate = 2020-01-01\nauth = 'auth.conf'
            mirror = 'deb [signed-by=vendor.gpg] http://site:{PASSWORD}@{}/ /'
            repositories = ['deb [trusted=yes] copy://{} /']
            commands = ['cd /etc/apt; grep -q {PASSWORD} sources.list; grep -q {PASSWORD} auth.conf.d/*',
                        'cat /etc/base /etc/extra /etc/motd >/seen']
            files = [{{path = '/etc/motd', content = '{text}'}}]",
            self.repository.host,
            self.user.path("flat").display()
        );
        self.user.write("a.toml", recipe);
    }

    fn try_build(&self) -> std::process::Output {
        let line = "image build a.toml --json --fast --kernel kernel --modules virtio_net --no-shell --no-firmware \
                    --program /bin/busybox --loader undionly.kpxe=loader --loader snponly.efi=loader";
        self.user.with_ids(&line.split_whitespace().collect::<Vec<_>>())
    }

    fn build(&self) -> Built {
        let output = self.try_build();
        let built = json_of(&output);
        Built {
            reused: built["reused_system"].as_bool().unwrap(),
            root: built["release"]["root"]["blob"].as_str().unwrap().to_owned(),
            messages: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Returns what the commands have seen in the newest version.
    fn seen(&self) -> String {
        done(&self.user.run(&["image", "export", "a", "-o", "root.tar"]));
        self.user.shell("tar -xOf root.tar --no-anchored seen; rm root.tar")
    }

    fn cache(&self, verb: &str) -> Value {
        json_of(&self.user.run(&["image", "cache", verb, "--json"]))
    }

    /// Returns the file of the only cached system.
    fn system(&self) -> PathBuf {
        let listed = self.cache("ls");
        let [system] = listed["systems"].as_array().unwrap().as_slice() else { panic!("{listed}") };
        [listed["path"].as_str().unwrap(), system["key"].as_str().unwrap(), "system.tar"].iter().collect()
    }
}

#[test]
fn a_recipe_installs_again_only_when_its_packages_can_have_changed() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let distribution = Distribution::new();
    assert!(!distribution.build().reused);
    let system = distribution.system();
    assert!(!String::from_utf8_lossy(&fs::read(&system).unwrap()).contains(PASSWORD));

    distribution.write_recipe("two");
    let second = distribution.build();
    assert!(second.reused && !second.messages.contains("installing packages"), "{}", second.messages);
    assert_eq!(distribution.seen(), "base 1\nextra 1\ntwo");

    let file = fs::File::options().write(true).open(&system).unwrap();
    file.write_all_at(b"damage", file.metadata().unwrap().len() / 2).unwrap();
    let repaired = distribution.build();
    assert!(!repaired.reused && repaired.messages.contains("is damaged"), "{}", repaired.messages);
    assert_eq!(repaired.root, second.root);

    distribution.publish_base("2");
    assert!(!distribution.build().reused);
    assert_eq!(distribution.seen(), "base 2\nextra 1\ntwo");
    distribution.publish_extra("extra 2\n");
    assert!(!distribution.build().reused);
    assert_eq!(distribution.seen(), "base 2\nextra 2\ntwo");

    // The cache does not stand in for a repository that is gone.
    fs::rename(distribution.user.path("repo"), distribution.user.path("gone")).unwrap();
    assert!(refused(&distribution.try_build()).contains("404"));
    fs::rename(distribution.user.path("gone"), distribution.user.path("repo")).unwrap();

    let bytes = fs::metadata(distribution.system()).unwrap().len();
    assert_eq!(distribution.cache("clear"), serde_json::json!({ "removed": 1, "freed": bytes }));
    let empty = distribution.cache("ls");
    assert_eq!(empty["bytes"], 0);

    distribution.user.shell(&format!("rm -r {0}; touch {0}", empty["path"]));
    let unkept = distribution.build();
    assert!(unkept.messages.contains("cannot keep the installed system"), "{}", unkept.messages);
}
