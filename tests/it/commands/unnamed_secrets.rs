//! Commands keep secrets out of signed files, images, copies and the working directory.

use operator::home::Home;
use testkit::operator::{Operator, PARTS};
use testkit::parts::{User, done, has};

#[test]
fn a_file_that_the_configuration_does_not_use_is_not_signed() {
    let operator = Operator::with_fabric("");
    operator.write(
        "site/cluster.toml",
        "node.n1.mac = '52:54:00:00:00:01'\nall.files.'/etc/motd'.template = 'motd.j2'\n",
    );
    operator.write("site/motd.j2", "{% include 'motd/' ~ 'n1' %}");
    operator.write("site/motd/n1", "hello\n");
    operator.write("site/delivery.csv", "name,IPMI password\nn1,chestnut\n");
    operator.done("config set --yes site").unwrap();
    operator.done("config get got").unwrap();
    assert_eq!(
        operator.shell("cd got; find . -type f ! -name '.*' | LC_ALL=C sort"),
        "./cluster.toml\n./motd.j2\n./motd/n1\n"
    );
}

/// Checks that `command` is refused for the secret `walnut` in the argument `name`, and does not print the secret.
fn refuses_argument(operator: &Operator, command: &str, name: &str) {
    let messages = operator.refused(command).unwrap();
    has(&messages, &[name, "has a password", "--allow-private-keys"]);
    assert!(!messages.contains("walnut"), "{messages}");
}

#[test]
fn a_configuration_publishes_a_password_in_kernel_arguments_only_if_that_is_allowed() {
    const SET: &str = "config set --yes cluster.toml";
    let operator = Operator::with_fabric("--private");
    let text = "all.kernel-args = 'quiet'\n[node.n1]\nmac = '52:54:00:00:00:01'\nkernel-args = 'rd.iscsi.password=walnut'\n";
    operator.write("cluster.toml", text);
    refuses_argument(&operator, SET, "cluster.toml:4");
    operator.done(&format!("{SET} --allow-private-keys")).unwrap();

    // What is public already blocks no other change.
    operator.write("cluster.toml", text.replace("quiet", "ro"));
    has(&operator.done(SET).unwrap(), &["can read it on the kernel command line"]);
    operator.write("cluster.toml", format!("{text}modules.site = 'token=walnut2'\n"));
    refuses_argument(&operator, SET, "cluster.toml:5: modules.site");
}

#[test]
fn an_image_publishes_a_password_only_if_that_is_allowed() {
    let operator = Operator::with_fabric("--private");
    operator.make_parts().unwrap();
    let build = format!("image build --name node --fast {PARTS}");
    let argument = "--cmdline rd.iscsi.password=walnut";
    refuses_argument(&operator, &format!("{build} {argument}"), "`rd.iscsi.password`");
    operator.write("root/etc/modprobe.d/site.conf", "options site password=walnut\n");
    refuses_argument(&operator, &build, "the module site");
    operator.done(&format!("{build} {argument} --allow-private-keys")).unwrap();
    refuses_argument(&operator, "image set node --cmdline site.token=walnut", "`site.token`");
    operator.done("image set node --cmdline 'quiet rd.iscsi.password=walnut'").unwrap();
}

#[test]
fn no_image_has_the_key_of_an_operator() {
    for options in ["", "--private"] {
        let operator = Operator::with_fabric(options);
        operator.make_parts().unwrap();
        operator.shell("mkdir -p root/srv; cp home/keys/operator.key root/srv/old");
        has(
            &operator.refused(&format!("image build --name node --fast {PARTS}")).unwrap(),
            &["/old", "could sign"],
        );
    }
}

#[test]
fn a_copy_for_a_lab_lacks_the_secret_command() {
    let operator = Operator::with_fabric("--private");
    operator.write("cluster.toml", "all.files.'/etc/key'.secret = 'key'\n");
    operator.done("config set cluster.toml --yes --secret-command 'echo token-{name}'").unwrap();
    assert!(operator.path("home/secret-command.json").exists());
    Home::at(Some(&operator.path("home"))).unwrap().copy_to(&operator.path("copy")).unwrap();
    assert!(operator.path("copy/keys").exists() && !operator.path("copy/secret-command.json").exists());
}

#[test]
fn an_empty_or_relative_data_directory_puts_no_key_into_the_working_directory() {
    if !nix::unistd::geteuid().is_root() {
        return;
    }
    for value in ["", "data"] {
        let user = User::new();
        done(&user.command(&["init"]).env("XDG_DATA_HOME", value).output().unwrap());
        assert_eq!(user.shell("find . -name root.key"), "./.local/share/bootfabric/keys/root.key\n");
    }
}
