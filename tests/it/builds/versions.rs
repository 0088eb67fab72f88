//! From one version to the next: what it keeps, what `image shell` makes, and what the operator learns of the difference.

use std::fs;
use std::io::{Read, Write};
use std::process::Stdio;

use serde_json::json;
use testkit::operator::Operator;
use testkit::parts::{KERNEL, done, has, json_of, refused};

use crate::builds::source_formats::{OPTIONS, listing, operator};

const WITH_SHELL: &str = "mkdir root/bin root/etc; cp /bin/busybox root/bin";
/// The options that no version passes on.
const ALWAYS: &str = "--name x --kernel kernel --program init --fast";

fn printed(operator: &Operator, words: &str) -> String {
    let output = operator.run(words);
    done(&output);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn the_next_version_keeps_the_options_of_the_last_until_they_are_dropped() -> anyhow::Result<()> {
    let operator = operator(
        "mkdir -p firmware/intel-ucode; echo own >firmware/intel-ucode/06-8f-08; echo kernel/ext4.ko >>kernel/lib/modules/$V/modules.builtin",
    )?;
    let options = "--cmdline 'console=ttyS1 iommu=pt' --disk --root-mode tmpfs --modules virtio_net --no-shell \
                   --no-root-modules --firmware firmware --tool /bin/busybox --loader ipxe.efi=loader";
    let first = operator.json(&format!("image build root {ALWAYS} {options}"))?;
    operator.shell("rm -r firmware loader");

    let messages = printed(&operator, &format!("image build root {ALWAYS}"));
    has(
        &messages,
        &["Keeps from x@1: --cmdline 'console=ttyS1 iommu=pt', --root-mode tmpfs", "--disk", "--defaults"],
    );
    let third = operator.json(&format!("image build root {ALWAYS}"))?;
    for part in ["cmdline", "root_mode", "root", "first_stage", "loaders"] {
        assert_eq!(third["release"][part], first["release"][part], "{part}");
    }

    for name in ["06-8f-08", "06-cf-02"] {
        operator.write(&format!("root/lib/firmware/intel-ucode/{name}"), format!("the root's {name}"));
    }
    operator.done(&format!("image build root {ALWAYS}"))?;
    operator.done("image export x --blob first-stage -o first-stage")?;
    has(&String::from_utf8_lossy(&fs::read(operator.path("first-stage"))?), &["own\nthe root's 06-cf-02"]);

    operator.done(&format!("image build root {ALWAYS} --defaults --modules virtio_net"))?;
    let differences = printed(&operator, "image diff x@1 x@5");
    has(
        &differences,
        &[
            "`console=ttyS1 iommu=pt` → `console=tty0",
            "tmpfs → overlay",
            "no longer be installed",
            "removed ipxe.efi",
            "tools of the first stage: removed mke2fs",
        ],
    );
    Ok(())
}

#[test]
fn a_build_repeats_no_warning_of_the_last_version_unless_asked() -> anyhow::Result<()> {
    let operator = operator("mkdir root/tmp; echo x >root/tmp/old")?;
    let build =
        |more: &str| printed(&operator, &format!("image build root --kernel kernel {OPTIONS} {more}"));
    has(&build(""), &["/tmp/old"]);

    operator.write("root/run/new", "x");
    let second = build("");
    assert!(second.contains("/run/new") && !second.contains("/tmp/old") && second.contains("-v"), "{second}");
    has(&build("-v"), &["/run/new", "/tmp/old", "index of the modules"]);
    Ok(())
}

#[test]
fn a_change_in_a_shell_gives_the_first_stage_and_the_notes_of_the_same_change_in_the_source()
-> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let change = format!(
        "mkdir -p etc/modprobe.d tmp lib/firmware/intel-ucode; echo options virtio_net napi_tx=1 >etc/modprobe.d/site.conf
        echo x >tmp/left; echo new >lib/firmware/intel-ucode/06-8f-08; cd lib/modules/{KERNEL} 2>/dev/null || exit 0
        mkdir updates; echo vendor >updates/virtio_net.ko; echo updates/virtio_net.ko: >modules.dep"
    );
    for (setup, kernel) in [
        ("cp -a kernel/* root", ""),
        ("cp -a kernel/lib root", "--kernel kernel"),
        ("", "--kernel kernel --no-root-modules"),
    ] {
        let operator = operator(&format!("{WITH_SHELL}; {setup}"))?;
        let build =
            format!("image build root {} {kernel}", OPTIONS.replace("--no-firmware", "--tool /bin/busybox"));
        let first = operator.json(&build)?;
        // The kernel of --kernel brings its own index, and depmod cannot read these modules.
        let change = if kernel.is_empty() {
            change.as_str()
        } else {
            change.split("; cd lib").next().unwrap_or_default()
        };
        let by_shell = json_of(
            &operator.run(&format!("image shell x --program init --json -- busybox sh -ec '{change}'")),
        );
        operator.shell(&format!("cd root; {change}"));
        let by_build = operator.json(&build)?;

        assert_ne!(by_shell["release"]["first_stage"], first["release"]["first_stage"], "{kernel}");
        for field in ["/release/first_stage", "/release/kernel", "/release/loaders", "/notes", "/first_stage"]
        {
            assert_eq!(by_shell.pointer(field), by_build.pointer(field), "{kernel}: {field}");
        }
        has(&by_shell["notes"].to_string(), &["/tmp/left"]);
        let drivers = &operator.json("image diff x@1 x@2")?["differences"]["drivers"];
        assert_eq!(drivers["changed"], if kernel.is_empty() { json!(["virtio_net"]) } else { json!([]) });
    }
    Ok(())
}

#[test]
fn a_shell_does_not_hide_a_colleagues_version_and_keeps_its_own_work() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = operator(WITH_SHELL)?;
    operator.done(&format!("image build root --kernel kernel {OPTIONS}"))?;
    let mut slow = operator
        .command("image shell x --version slow -- busybox sh -ec 'echo >/etc/slow; echo ready; read line'");
    let mut slow = slow.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    slow.stdout.as_mut().unwrap().read_exact(&mut [0; 6])?;
    let quick = operator.run("image shell x --version quick -- busybox touch /etc/quick");
    slow.stdin.take().unwrap().write_all(b"\n")?;
    let message = refused(&slow.wait_with_output()?);
    done(&quick);
    has(&message, &["x@quick has appeared meanwhile", "bootfabric image shell x@1/x86_64 --resume"]);
    assert!(listing(&operator)?.contains("etc/quick"));

    let again = message.rsplit("bootfabric ").next().unwrap_or_default().trim();
    has(&operator.done(&format!("{again} -- busybox true"))?, &["Warning: x@quick has appeared"]);
    assert!(listing(&operator)?.contains("etc/slow"));
    Ok(())
}

#[test]
fn the_difference_names_the_packages_of_dpkg_and_of_the_images_own_rpm() -> anyhow::Result<()> {
    if !netlab::ready_or_skip()? {
        return Ok(());
    }
    let operator = operator(
        r#"for version in 1 2; do
            cp -a root deb$version; mkdir -p deb$version/var/lib/dpkg
            printf 'Package: ssl\nStatus: install ok installed\nVersion: %s\n' $version >deb$version/var/lib/dpkg/status
            printf 'Name: ssl\nVersion: %s\nRelease: el\nSummary: x\nLicense: MIT\nBuildArch: noarch\n%%description\n%%files\n' $version >spec
            rpmbuild --quiet --define "_topdir $PWD/top" -bb spec
            cp -a root rpm$version
            rpm --root "$PWD/rpm$version" --dbpath /var/lib/rpm --install --nodeps top/RPMS/noarch/ssl-$version-el.noarch.rpm
            cp -L --parents /usr/bin/rpm /usr/lib/rpm/rpmrc /usr/lib/rpm/macros $(ldd /usr/bin/rpm | grep -o '/[^ ]*') rpm$version
        done"#,
    )?;
    for source in ["deb1", "deb2", "rpm1", "rpm2"] {
        operator.done(&format!("image build {source} --kernel kernel {OPTIONS} --version {source}"))?;
    }
    has(&printed(&operator, "image diff x@deb1 x@deb2"), &["package ssl: 1 → 2"]);
    let differences = &operator.json("image diff x@rpm1 x@rpm2")?["differences"];
    assert_eq!(
        differences["packages"],
        json!({"ssl": {"from": "1-el.noarch", "to": "2-el.noarch"}}),
        "{differences}"
    );
    Ok(())
}
