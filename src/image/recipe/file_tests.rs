use std::assert_matches;

use proptest::prelude::*;

use super::*;

fn parse(text: &str) -> Result<Recipe, Vec<Problem>> {
    Recipe::parse(text, Path::new("/nowhere"))
}

#[test]
fn a_recipe_from_windows_has_no_carriage_returns() {
    let text = "suite = 'bookworm'\ncommands = ['''\nmkdir /data\ntrue\n''']\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    assert_eq!(Recipe::open(file.path()).unwrap().commands, ["mkdir /data\ntrue\n"]);
}

const WHOLE: &str = r##"
name = "node"
version = "1"
suite = "bookworm"
mirror = ["http://deb.debian.org/debian", "deb http://security.debian.org/debian-security bookworm-security main"]
components = ["main", "non-free-firmware"]
variant = "important"
date = 1970-01-02
packages = ["systemd-sysv", "openssh-server", "g++-12"]
kernel = "linux-image-cloud-amd64"
commands = ["useradd -m admin", "systemctl enable ssh"]

[[files]]
path = "/etc/motd"
content = "hello\n"

[[files]]
path = "/usr/local/bin/run"
content = "#!/bin/sh\n"
mode = "4755"
owner = "games:1000"
"##;

#[test]
fn a_complete_recipe_is_read() {
    let recipe = parse(WHOLE).unwrap();
    assert_eq!((recipe.name.as_deref(), recipe.version.as_deref()), (Some("node"), Some("1")));
    assert_eq!((recipe.suite.as_str(), recipe.variant.as_str()), ("bookworm", "important"));
    assert_eq!((recipe.mirrors.len(), recipe.components.len(), recipe.packages.len()), (2, 2, 3));
    assert_eq!(recipe.kernel.as_deref(), Some("linux-image-cloud-amd64"));
    assert_eq!(recipe.date, Some(86400));
    let [first, second] = recipe.files.as_slice() else { panic!("{recipe:?}") };
    assert_eq!((first.mode, first.owner.as_deref()), (0o644, None));
    assert_eq!((second.mode, second.owner.as_deref()), (0o4755, Some("games:1000")));
}

#[test]
fn a_suite_is_enough() {
    let recipe = parse("suite = 'trixie'").unwrap();
    assert_eq!(recipe.variant, "minbase");
    assert!(recipe.mirrors.is_empty() && recipe.kernel.is_none());
}

/// Returns the line and message of the first problem in `text`.
fn problem(text: &str) -> (usize, String) {
    let problem = parse(text).unwrap_err().swap_remove(0);
    (problem.line, problem.why)
}

#[test]
fn mistakes_are_reported_with_their_line() {
    for (text, line, words) in [
        ("suite = 'x'\npakages = []", 2, "unknown field `pakages`"),
        ("packages = []", 1, "missing field `suite`"),
        ("suite = 'x'\ndate = 2026-01-31T12:00:00", 2, "`2026-01-31T12:00:00` is neither a date"),
        ("suite = 'x'\n[[files]]\npath = '/x'\nuser = 'y'", 4, "unknown field `user`"),
        ("suite = 5", 1, "invalid type"),
        ("suite = '--help'", 1, "is not a suite"),
        ("suite = 'x'\npackages = ['a',\n'-o', 'b']", 3, "is not the name of a package"),
        ("suite = 'x'\nkernel = ''", 2, "is not the name of a package"),
        ("suite = 'x'\nmirror = 'debian.org'", 2, "neither an address"),
        ("suite = 'x'\nmirror = \"deb http://x y\\nmain\"", 2, "neither an address"),
        ("suite = 'x'\nvariant = 'tiny'", 2, "minbase"),
        ("suite = 'x'\ncommands = [' ']", 2, "is not a command"),
        ("suite = 'x'\nkeyring = 'none.gpg'", 2, "/nowhere/none.gpg"),
        ("suite = 'x'\n[[files]]\npath = 'etc/x'\ncontent = ''", 3, "absolute"),
        ("suite = 'x'\n[[files]]\npath = '/etc/../x'\ncontent = ''", 3, "absolute"),
        ("suite = 'x'\n[[files]]\npath = '/etc/x/'\ncontent = ''", 3, "absolute"),
        ("suite = 'x'\n[[files]]\npath = '/x'", 3, "one of the two"),
        ("suite = 'x'\n[[files]]\npath = '/x'\ncontent = ''\nsource = 'y'", 3, "not both"),
        ("suite = 'x'\n[[files]]\npath = '/x'\nsource = 'y'", 4, "/nowhere/y"),
        ("suite = 'x'\n[[files]]\npath = '/x'\ncontent = ''\nmode = '0999'", 5, "not a mode"),
        ("suite = 'x'\n[[files]]\npath = '/x'\ncontent = ''\nmode = '10000'", 5, "not a mode"),
        ("suite = 'x'\n[[files]]\npath = '/x'\ncontent = ''\nowner = 'a b'", 5, "an owner"),
        ("suite = ", 1, ""),
    ] {
        let (at, why) = problem(text);
        assert_eq!(at, line, "{text}: {why}");
        assert!(why.contains(words), "{text}: {why}");
    }
    let twice = "suite = 'x'\n[[files]]\npath = '/x'\ncontent = ''\n[[files]]\npath = '/x'\ncontent = ''";
    assert_eq!(problem(twice), (6, "`/x` is listed twice".into()));
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let problems = parse("suite = '-'\nvariant = 'x'\npackages = ['?']").unwrap_err();
    assert_eq!(problems.iter().map(|problem| problem.line).collect::<Vec<_>>().len(), 3, "{problems:?}");
}

proptest! {
    #[test]
    fn damage_never_panics(at in 0usize..700, value in "\\PC{0,4}") {
        let mut text: Vec<char> = WHOLE.chars().collect();
        let at = at.min(text.len());
        text.splice(at..at, value.chars());
        let _ = parse(&text.iter().collect::<String>());
    }
}

#[test]
fn keys_are_found_beside_the_recipe_and_among_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let armored = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nmQ\n-----END PGP PUBLIC KEY BLOCK-----\n";
    fs::write(dir.path().join("a.pub"), format!("\u{feff}{}", armored.replace('\n', "\r\n"))).unwrap();
    fs::write(dir.path().join("b.gpg"), [0x99, 1]).unwrap();
    fs::write(dir.path().join("page.gpg"), "<html>").unwrap();
    let text = "suite = 'x'\nmirror = 'deb [ arch=amd64 signed-by=a.pub ] http://a x main'\n\
                repositories = ['deb [signed-by=/k/b.gpg,a.pub] http://b /']\n[[files]]\npath = '/k/b.gpg'\nsource = 'b.gpg'";
    let recipe = Recipe::parse(text, dir.path()).unwrap();
    let first = "/bootfabric-root/etc/apt/keyrings/recipe-1.asc";
    assert_eq!(recipe.mirrors, [format!("deb [arch=amd64 signed-by={first}] http://a x main")]);
    assert_eq!(recipe.repositories, [format!("deb [signed-by=/bootfabric-root/k/b.gpg,{first}] http://b /")]);
    let contents: Vec<_> = recipe.keys.into_iter().map(|key| key.content).collect();
    assert_eq!(contents, [Content::Bytes(armored.into()), Content::Bytes(vec![0x99, 1])]);
    let of_host =
        format!("suite = 'x'\nrepositories = ['deb [signed-by={}/b.gpg] http://b /']", dir.path().display());
    assert_eq!(Recipe::parse(&of_host, Path::new("/")).unwrap().keys.len(), 1);
    let problems = Recipe::parse(&text.replace("=a.pub", "=page.gpg"), dir.path()).unwrap_err();
    assert!(problems[0].why.contains("`page.gpg` is not an OpenPGP public key"), "{problems:?}");
}

#[test]
fn mistakes_in_repositories_are_reported_without_their_passwords() {
    for (field, words) in [
        ("repositories = ['https://me:secret@host/debian']", "`https://***@host/debian` is not a line"),
        ("repositories = ['deb https://me:secret@host/debian']", "is not a line"),
        ("repositories = 'deb https://me:secret@host/ /'", "invalid type"),
        ("mirror = 'https://me:secret@host/debian bookworm'", "neither an address"),
        (
            "repositories = ['deb [signed-by=/no/key.gpg] https://host/ /']",
            "signed-by: cannot read `/no/key.gpg`",
        ),
        ("packages = ['driver_1.0_all.deb']", "/nowhere/driver_1.0_all.deb"),
        ("repositories = ['deb [signed_by=a.pub] https://host/ /']", "must be written `signed-by=FILE`"),
        ("auth = 'auth.conf'", "/nowhere/auth.conf"),
    ] {
        let (at, why) = problem(&format!("suite = 'x'\n{field}"));
        assert!(at == 2 && why.contains(words) && !why.contains("secret"), "{field}: {why}");
    }
}

#[test]
fn package_files_must_be_debian_packages() {
    let dir = tempfile::tempdir().unwrap();
    for (name, content, is_valid) in
        [("a.deb", "!<arch>\n", true), ("b.deb", "<html>", false), ("c.rpm", "rpm", false)]
    {
        fs::write(dir.path().join(name), content).unwrap();
        let text = format!("suite = 'x'\nmirror = 'deb file:/srv/x ./'\npackages = ['{name}']");
        let problems = Recipe::parse(&text, dir.path()).err().unwrap_or_default();
        assert_eq!(problems.is_empty(), is_valid, "{problems:?}");
        assert!(problems.iter().all(|problem| problem.why.contains("not a Debian package")), "{problems:?}");
    }
}

#[test]
fn a_file_of_ssh_keys_is_refused_if_sshd_would_ignore_a_line() {
    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOLntIp2qDLcHQtpmvTQRpngYe6x/cA4Vz7evDPiKR+r";
    let directory = tempfile::tempdir().unwrap();
    let place = |path: &str, content: &[u8]| {
        fs::write(directory.path().join("keys"), content).unwrap();
        Recipe::parse(&format!("suite = 'a'\n[[files]]\npath = '{path}'\nsource = 'keys'"), directory.path())
    };
    let (start, end) = KEY.split_at(50);
    let private = format!("-----BEGIN OPENSSH PRIVATE KEY-----\n{}\n", "b3Bl".repeat(17));
    for (content, words) in [
        (format!("# ann\n{KEY}\n{start}\n{end}\n"), "line 3, because this ssh-ed25519 key is incomplete"),
        (format!("\u{feff}{KEY}\n"), "byte order mark"),
        (private, "private key"),
    ] {
        for path in
            ["/root/.ssh/authorized_keys", "/home/a/.ssh/authorized_keys2", "/etc/ssh/authorized_keys.d/a"]
        {
            let problems = place(path, content.as_bytes()).unwrap_err();
            assert_matches!(&problems[..], [Problem { line: 4, why }] if why.contains(words), "{problems:?}");
        }
        place("/etc/motd", content.as_bytes()).unwrap();
    }
    let good = [format!("\n# ann\r\n{KEY}\r\nno-pty {KEY} J").as_bytes(), b"\xfcrgen"].concat();
    place("/root/.ssh/authorized_keys", &good).unwrap();
}
