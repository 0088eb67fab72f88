//! What `image add`, `image build` and `config set` accept and refuse.

use std::fs;

use serde_json::json;

use super::{EFI, N7, add_tool};
use testkit::operator::{Operator, PARTS};
use testkit::parts::has;
use testkit::parts::run;

/// Returns an operator whose directory has a real kernel, an EFI program, and what `script` makes.
fn operator(script: &str) -> anyhow::Result<Operator> {
    let operator = Operator::temporary();
    operator.done("init")?;
    operator.make_parts()?;
    let script = format!(
        r#"cp "$0"/kernel/current/boot/vmlinuz-* vmlinuz; cp {EFI} a.efi; echo init | cpio -oH newc | gzip >initrd.gz
        put() {{ printf "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc; }}
        {script}"#
    );
    run(operator.other("sh").args(["-ec", &script]).arg(model::paths::assets_directory()));
    Ok(operator)
}

#[test]
fn wrong_files_are_refused_when_they_are_added() -> anyhow::Result<()> {
    let operator = operator(
        r"head -c 1000000 vmlinuz >cut; : >empty; mkfifo pipe; mkdir out; ln -s /etc/passwd out/link; put a.iso 32769 CD001
        head -c 40 initrd.gz >cut.gz; printf '#!ipxe\nchain ${bootfabric_url}/a\n' >typo.ipxe; xz <init >>initrd.gz
        cp a.efi arm.efi; put arm.efi $(($(od -An -tu4 -j60 -N4 a.efi) + 4)) '\144\252'
        printf '#!ipxe\nkernel -n k vmlinuz\ninitrd --timeout 5 initrd.img\nboot\n' >a.ipxe",
    )?;
    operator.done("image uki --kernel vmlinuz --initrd initrd.gz -o uki.efi")?;
    let wrong = [
        "--efi uki.efi",
        "--kernel loader",
        "--kernel empty",
        "--kernel vmlinuz --initrd cut.gz",
        "--script typo.ipxe",
        "--efi a.efi --cmdline http://{url}/",
        "--kernel cut",
        "--kernel pipe",
        "--kernel a.efi",
        "--kernel a.iso",
        "--kernel a.ipxe",
        "--kernel initrd.gz --initrd vmlinuz",
        "--kernel vmlinuz --initrd vmlinuz",
        "--kernel vmlinuz --cmdline initrd=initrd.gz",
        "--kernel vmlinuz --file kernel=loader",
        "--kernel arm.efi",
        "--efi arm.efi",
        "--efi init",
        "--efi a.efi --file loader --cmdline url={url}/laoder",
        "--efi a.efi --cmdline {host}",
        "--efi a.efi --cmdline 'a || shell'",
        "--efi a.efi --file home/keys",
        "--efi a.efi --file out",
        "--efi a.efi --file ../x=loader",
        "--script loader",
        "--script a.ipxe --file vmlinuz",
    ];
    insta::assert_snapshot!(
        wrong.map(|options| operator.transcript(&format!("image add x {options}"))).concat()
    );
    assert_eq!(operator.json("image ls")?, json!([]));

    let added = operator
        .json("image add x --kernel vmlinuz --initrd initrd.gz --cmdline 'initrd=initrd.gz\n --- quiet'")?;
    assert_eq!(
        json!([added["bios"], added["uefi"], added["release"]["cmdline"]]),
        json!([true, true, "--- quiet"])
    );
    let add_script =
        || operator.json("image add s --script a.ipxe --file vmlinuz --file initrd.img=initrd.gz");
    let clean = add_script()?;
    let path = operator.path("a.ipxe");
    fs::write(&path, format!("\u{feff}\n{}", fs::read_to_string(&path)?.replace('\n', "\r\n")))?;
    assert_eq!(add_script()?["release"]["root"], clean["release"]["root"]);
    Ok(())
}

#[test]
fn no_secret_is_published_without_a_word() -> anyhow::Result<()> {
    let operator = operator(
        r"openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key -out certificate; cat certificate key >both.pem
        { printf '#cloud-config\nkey: |\n'; sed 's/^/  /' key; } >user-data; echo key | cpio -oH newc | gzip >keys.gz
        mkdir -p site/.git; echo token >site/.git/config; : >site/.treeinfo; ln -s .git/config site/link; echo rootpw --plaintext walnut >site/ks.cfg
        { echo '#!ipxe'; sed 's/^/# /' key; } >key.ipxe",
    )?;
    // The line's number depends on the certificate that this computer's OpenSSL makes.
    for options in ["--efi a.efi --file both.pem", "--efi a.efi --file user-data", "--script key.ipxe"] {
        has(&operator.refused(&format!("image add x {options}"))?, &["has a private key in line"]);
    }
    for command in [
        "image add x --efi a.efi --file site/ks.cfg",
        "image add x --efi a.efi --loader a.ipxe=site/ks.cfg",
        "image add x --efi a.efi --cmdline inst.repo=http://me:walnut@host/",
        "image uki --kernel vmlinuz --initrd initrd.gz -o uki.efi --cmdline rd.iscsi.password=walnut",
    ] {
        let messages = operator.refused(command)?;
        has(&messages, &["has a password", "--allow-private-keys"]);
        assert!(!messages.contains("walnut"), "{messages}");
    }
    let warnings = operator.done(
        "image add x --kernel vmlinuz --initrd keys.gz --file .=site --file both.pem --allow-private-keys",
    )?;
    has(
        &warnings,
        &["`keys.gz` has a private key", "`both.pem` has", "ks.cfg` has a password", "`site/.git` belongs"],
    );
    let files = operator.json("image show x")?["files"].to_string();
    assert!(files.contains(".treeinfo") && !files.contains(".git") && !files.contains("link"), "{files}");
    Ok(())
}

#[test]
fn what_can_boot_is_accepted_and_doubts_are_named() -> anyhow::Result<()> {
    let operator = operator(
        r"mkdir -p seed menus; : >seed/meta-data; ln -s gone seed/dangling; echo 'late={url}/late.sh' >seed/user-data
        printf '#!ipxe\nchain site.ipxe ||\nchain menus/one.ipxe\n' >a.ipxe; printf '#!ipxe\nkernel vmlinuz\n' >menus/one.ipxe",
    )?;
    let warnings = operator.done("image add s --script a.ipxe --file menus --file vmlinuz")?;
    has(&warnings, &["a.ipxe:2: `site.ipxe` is no file", "one.ipxe:2: `menus/vmlinuz` is no file"]);
    let warnings =
        operator.done(r"image add k --kernel vmlinuz --file seed --cmdline 'ds=nocloud\;s={url}/seed/'")?;
    has(&warnings, &["only GRUB needs", "dangling` leads to nothing", "user-data` has {url}"]);
    assert_eq!(operator.json("image show k")?["release"]["cmdline"], "ds=nocloud;s={url}/seed/");
    let warnings =
        operator.done("image add k --kernel vmlinuz --file menus --cmdline 'ds=nocloud;s={url}/menus/'")?;
    has(&warnings, &["needs the file `meta-data`"]);
    Ok(())
}

#[test]
fn formats_that_are_no_root_are_named() -> anyhow::Result<()> {
    let operator = operator(
        r"put a.iso 32769 CD001; put a.iso 510 '\125\252'; put plain.iso 32769 CD001; put a.qcow2 0 'QFI\373'; xz -k a.qcow2
        put a.sif 32 SIF_MAGIC; mksquashfs root a.sqfs; mke2fs -t ext4 -d root a.ext4 4M
        truncate -s 4M a.raw; echo label:gpt | sfdisk a.raw; mkdir lxc; cp -a root lxc/rootfs; tar -C lxc -cf lxc.tar .",
    )?;
    let build = |source: &str| format!("image build --name x {}", PARTS.replacen("root", source, 1));
    let mut refusals = String::new();
    for source in "a.iso plain.iso a.qcow2 a.qcow2.xz a.sif a.sqfs a.ext4 a.raw initrd.gz vmlinuz lxc lxc.tar"
        .split(' ')
    {
        refusals +=
            &operator.transcript(&build(source)).replace(&build(source), &format!("image build {source} …"));
    }
    insta::assert_snapshot!(refusals);
    operator.write("root.tar", run(operator.other("sqfs2tar").arg("a.sqfs")).stdout);
    operator.done(&build("root.tar"))?;
    Ok(())
}

#[test]
fn an_image_is_assigned_only_to_machines_that_can_boot_it() -> anyhow::Result<()> {
    let operator = operator(":")?;
    let add = |name| {
        operator.done(&format!(
            "image add os --efi a.efi --file {name}.yaml=loader --cmdline {{url}}/{{name}}.yaml"
        ))
    };
    let assign = |name: &str, more: &str| {
        operator.set_configuration(&format!("[node.{name}]\nmac = '{N7}'\nimage = 'os'\n{more}"))
    };
    add("n1")?;
    has(&assign("n2", "").unwrap_err().to_string(), &["cluster.toml:3", "lacks the file", "for n2"]);
    assign("n1", "")?;
    add("n2")?;
    has(&operator.refused("image release os@2")?, &["n1 cannot boot os@2"]);

    has(&operator.done("secure-boot init")?, &["needs Secure Boot off"]);
    has(&assign("n1", "\n").unwrap_err().to_string(), &["cluster.toml:3", "not signed"]);
    assign("n1", "loaders.uefi-pxe-7 = 'tftp:snponly.efi'")?;
    add("n1")?;
    has(&operator.refused("secure-boot sign os")?, &["is a foreign image"]);
    assert_eq!(operator.json("secure-boot status")?["signed"], json!([]));
    Ok(())
}

#[test]
fn a_foreign_image_is_backed_up_and_never_taken_for_a_built_one() -> anyhow::Result<()> {
    let operator = operator(":")?;
    add_tool(&operator)?;
    let build = format!("image build --name tool {PARTS}");
    let commands =
        [&build, "image set tool --cmdline x", "image export tool -o x.tar", "rollout start tool@1"];
    insta::assert_snapshot!(commands.map(|words| operator.transcript(words)).concat());
    let before = operator.json("image show tool")?;
    operator.done("store gc")?;
    operator.done("backup saved")?;
    fs::remove_dir_all(operator.path("home"))?;
    operator.done("restore saved")?;
    assert!(before["complete"] == true && operator.json("image show tool")? == before);

    operator.done("image rm tool")?;
    operator.done(&build)?;
    has(&add_tool(&operator).unwrap_err().to_string(), &["comes from `image build`"]);
    Ok(())
}
