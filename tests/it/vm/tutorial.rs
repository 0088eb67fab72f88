//! A user without root follows `docs/08-integrations/04-slurm-tutorial.md`. `vm::packages` installs the package, which is its first step.

use std::fs;

use testkit::parts::{User, done};

use testkit::parts::has;

#[test]
#[ignore = "soak: builds a Debian with Slurm, and boots it three times"]
fn the_tutorial_ends_with_a_job_that_writes_to_the_shared_home() {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/08-integrations/04-slurm-tutorial.md"))
            .unwrap();
    let mut script = "PATH=$PWD:$PATH; trap 'bootfabric lab destroy || true' EXIT\n".to_owned();
    let mut expected = Vec::new();
    for [prose, block] in page.split("```").collect::<Vec<_>>().as_chunks().0 {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => script += commands,
            ("text", output) => expected.push(output),
            // The sentence before a file ends with its name.
            (_, text) => {
                script += &format!("cat >{} <<'END'\n{text}END\n", prose.rsplit('`').nth(1).unwrap());
            }
        }
    }
    let user = User::new();
    let output = user.run_with_ids(user.other("sh".as_ref()).args(["-exc", &script]));
    done(&output);
    assert!(!expected.is_empty());
    has(&String::from_utf8_lossy(&output.stdout), &expected);
}
