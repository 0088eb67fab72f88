//! Checks names that the manual tells the reader to put into other programs, or on the kernel command line.

use std::path::Path;

use machine::disk::scratch::Listed;
use testkit::this_program;

use super::block_with;
use super::blocks::{assert_none, pages};
use testkit::operator::Operator;
use testkit::parts::succeeded;

#[test]
fn the_first_stage_knows_every_kernel_argument_of_the_manual() {
    const NO_ARGUMENTS: [&str; 3] = ["bootfabric.*", "bootfabric.cil", "bootfabric.service"];
    let mut named = 0;
    let mut mistakes = Vec::new();
    for page in pages() {
        for code in page.inline_code() {
            if code.starts_with("bootfabric.") && !NO_ARGUMENTS.contains(&code.as_str()) {
                named += 1;
                if !model::kernel_cmdline::Parsed::read(&code).unknown.is_empty() {
                    mistakes.push(format!("{}: `{code}` is unknown", page.name));
                }
            }
        }
    }
    assert!(named > 0);
    assert_none(&mistakes);
}

/// For jq a missing field is null, so the filter would then select disks that must stay.
#[test]
fn the_filter_for_erase_codes_reads_fields_that_disks_have() {
    let disk = Listed {
        device: "/dev/nvme0n1".into(),
        size: 1 << 30,
        rule: Some("nvme"),
        names: Vec::new(),
        holds: String::new(),
        obstacle: Some("in use".into()),
        scratch: Some("local".into()),
        erase: Some("3fa9c1d27be4".into()),
    };
    let listed = serde_json::json!(disk);
    let script = block_with("docs/05-storage/03-scratch.md", "disks --json");
    let words = script.split([' ', '(', ')']);
    let fields: Vec<_> = words.filter_map(|word| word.strip_prefix('.')).collect();
    assert_eq!(fields, ["rule", "scratch", "obstacle", "erase"]);
    for field in fields {
        assert!(listed[field].is_string(), "`{field}` is not in {listed}");
    }
}

#[test]
fn clustershell_finds_the_groups_with_the_file_of_the_guide() {
    let operator = Operator::with_fabric("");
    let nodes = "'n[01-03]'.group = 'compute'\n'login[1-2]'.group = 'login'";
    operator.write("cluster.toml", format!("[group.compute]\n[group.login]\n[node]\n{nodes}"));
    operator.done("config set --yes cluster.toml").unwrap();
    let source = block_with("docs/08-integrations/03-ansible.md", "map:");
    operator.write("clustershell/groups.conf", format!("[Main]\ndefault: bootfabric\n{source}"));
    let path = format!(
        "{}:{}",
        Path::new(this_program()).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let nodeset = |arguments: &[&str]| {
        let mut command = operator.tool("nodeset");
        command.args(arguments).env("XDG_CONFIG_HOME", operator.path("")).env("PATH", &path);
        succeeded(&command.output().unwrap())
    };

    assert_eq!(nodeset(&["--fold", "@compute"]), "n[01-03]\n");
    assert_eq!(nodeset(&["--fold", "--all"]), "login[1-2],n[01-03]\n");
    assert_eq!(nodeset(&["--list"]), "@all\n@compute\n@login\n");
}
