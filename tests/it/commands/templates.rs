//! Templates: compared with Ansible's, and stopped at their limits.

use testkit::this_program;

use crate::network::configuration::operator::{N1, Operator, failed, has};

const CLUSTER: &str = "
[all.vars]
host = 'a.b.c'
path = '/etc/slurm/slurm.conf'
yes = true
numbers = [3, 1, 2]
table = { a = 1, b = { c = 'x' } }
users = [{ name = 'ann', shell = 'bash', uid = 1001 }, { name = 'bob', shell = 'zsh', uid = 1002 }]
[group.compute]
[group.gpu]
[node]
'n[1-10]' = { group = 'compute', address = '10.77.0.1-10.77.0.10' }
n1 = { group = ['gpu', 'compute'], mac = '52:54:00:00:00:01' }
head.mac = '52:54:00:00:00:02'
";

/// Returns an operator whose machines get `/etc/x` from the template `t.j2`.
fn with_template(cluster: &str, template: &str) -> Operator {
    let operator = Operator::new();
    operator.write("cluster/cluster.toml", format!("all.files.'/etc/x'.template = 't.j2'\n{cluster}"));
    operator.write("cluster/t.j2", template);
    operator
}

#[test]
fn ansible_renders_the_same_text() {
    let templates = [
        ("expressions", include_str!("templates/expressions.j2")),
        ("stripped", "#jinja2: lstrip_blocks: True\n  {% if yes %}\n\n  a\n  {% endif %}\n"),
        ("untrimmed", "#jinja2:trim_blocks:False, lstrip_blocks: True\n\n {% if yes %}\na{% endif %}\nb\n"),
        ("windows", "{% if yes %}\r\na\r\n{% endif %}\r\nb\r\n"),
    ];
    let operator = Operator::new();
    let mut files = "strangers = false\n[group.gpu.files]\n".to_owned();
    let mut tasks = Vec::new();
    for (name, text) in templates {
        operator.write(&format!("cluster/{name}"), text);
        files += &format!("'/etc/{name}'.template = '{name}'\n");
        let src = format!("cluster/{name}");
        let dest = operator.path(name);
        tasks.push(serde_json::json!({ "template": { "src": src, "dest": dest } }));
    }
    operator.write("cluster/cluster.toml", CLUSTER);
    operator.write("cluster/files.toml", files);
    operator.done(&["config", "set", "--yes", "cluster"]);
    operator.write("hosts", operator.done(&["inventory"]));
    let cluster: toml::Table = CLUSTER.parse().unwrap();
    operator.write("group_vars/all.json", serde_json::to_string(&cluster["all"]["vars"]).unwrap());
    let play = serde_json::json!([{
        "hosts": "n1", "connection": "local", "gather_facts": false, "tasks": tasks,
        "vars": { "ansible_python_interpreter": "/usr/bin/python3", "ansible_remote_tmp": operator.path("remote") },
    }]);
    operator.write("play.yml", play.to_string());
    operator.ask("ansible-playbook", &["-i", "hosts", "play.yml"]);
    for (name, _) in templates {
        // From 2.19 on, Ansible prints a tuple as a list.
        let as_lists = |text: String| text.replace('(', "[").replace(')', "]");
        let theirs = as_lists(std::fs::read_to_string(operator.path(name)).unwrap());
        let ours = as_lists(operator.rendered("cluster", &format!("/etc/{name}")));
        let different: Vec<_> =
            ours.lines().zip(theirs.lines()).filter(|(ours, theirs)| ours != theirs).collect();
        assert!(different.is_empty(), "{name}, ours and Ansible's: {different:#?}");
        assert_eq!(ours, theirs, "{name}");
    }
}

#[test]
fn the_own_variables_and_the_documented_differences_hold() {
    let lines = [
        ("{{ groups.compute.nodes[-2:] | join(' ') }} {{ groups['gpu']['nodes'] }}", "n9 n10 ['n1']"),
        (
            "{{ groups | list }} {{ (nodes | list)[:3] }} {{ nodes | length }}",
            "['compute', 'gpu'] ['head', 'n1', 'n2'] 11",
        ),
        ("{{ node | list }} {{ node.groups }}", "['address', 'groups', 'name', 'vars'] ['gpu', 'compute']"),
        (
            "{{ nodes.n2.vars.table }} {{ node.vars | length }} {{ os.id }}",
            "{'a': 1, 'b': {'c': 'x'}} 6 debian",
        ),
        (
            "{{ ansible_fqdn }} {{ ansible_default_ipv4.address }} {{ ansible_os_family }}",
            "n1 10.77.0.1 Debian",
        ),
        (
            "{{ {'b': 1, 'a': 2} }} {{ 'set' if unset else 'unset' }} {{ 'maybe' | bool }}",
            "{'a': 2, 'b': 1} unset True",
        ),
    ];
    let operator = with_template(CLUSTER, &lines.map(|(template, _)| template).join("\n"));
    assert_eq!(operator.rendered("cluster", "/etc/x"), lines.map(|(_, output)| output).join("\n"));
}

#[test]
fn a_group_without_machines_is_an_empty_list_whatever_settings_it_has() {
    let template = "{{ groups.new.nodes | join(',') }}{{ groups['new'] }} {{ 'some' if groups.new else 'none' }} \
                    {{ groups | list }}";
    for setting in ["", "kernel-args = 'quiet'", "sysctl.'vm.swappiness' = 1"] {
        let operator = with_template(&format!("{CLUSTER}\n[group.new]\n{setting}\n"), template);
        operator.done(&["config", "check", "cluster"]);
        assert_eq!(operator.rendered("cluster", "/etc/x"), "[] none ['compute', 'gpu']");
    }
}

#[test]
fn errors_name_the_value_the_file_and_the_line() {
    let operator = with_template(CLUSTER, "");
    operator.write("cluster/inner.j2", "\n\n{{ node.vars.inner }}");
    for (template, words) in [
        ("\n{{ node.vars.bcm }}", &["t.j2:2", "node.vars.bcm"][..]),
        ("#jinja2: lstrip_blocks: True\n\n{{ table.x | basename }}", &["t.j2:3", "table.x"]),
        ("{% include 'inner.j2' %}", &["inner.j2:3", "node.vars.inner"]),
        ("{% for host in groups.compte %}{% endfor %}", &["groups.compte"]),
        ("{{ '%s' % unset }}", &["`unset`"]),
        ("{{ nodes.values() | map(attribute='address') | join(',') }}", &["t.j2:1", "undefined"]),
        ("{{ [1, unset] }}", &["t.j2:1", "undefined"]),
        ("{{ unset | mandatory('set the port') }}", &["set the port"]),
        ("{{ 1 | ipaddr }}", &["ipaddr", "templates.md"]),
        ("{{ numbers.append(1) }}", &[".copy()"]),
        ("#jinja2: variable_start_string: '[%'\n", &["t.j2:1", "not supported"]),
    ] {
        operator.write("cluster/t.j2", template);
        has(&operator.refused(&["config", "check", "cluster"]), words);
    }
}

#[test]
fn a_template_past_a_limit_is_an_error_and_no_crash() {
    let operator = with_template(N1, "");
    let repeat = |first: &str, times: u32, next: &str, last: &str| {
        format!(
            "{{% set n = namespace(v={first}) %}}{{% for _ in range({times}) %}}{{% set n.v = {next} %}}{{% endfor %}}{last}"
        )
    };
    let loops = |body: &str| {
        format!("{{% for a in range(9999) %}}{{% for b in range(9999) %}}{body}{{% endfor %}}{{% endfor %}}")
    };
    for (template, limit) in [
        (repeat("'x'", 40, "n.v ~ n.v", ""), "memory limit"),
        (format!("{{% set all %}}{}{{% endset %}}", loops(&"x".repeat(5000))), "memory limit"),
        ("{{ 'x'.ljust(9999999999) }}".to_owned(), "memory limit"),
        (repeat("[]", 100_000, "[[[[n.v]]]]", "{{ n.v }}"), "depth limit"),
        ("{% set l = [] %}{{ l.append(l) }}{{ l | to_json }}".to_owned(), "depth limit"),
        (format!("{{{{ a{} }}}}", " + 1".repeat(200_000)), "depth limit"),
        (loops(&"x".repeat(500)), "limit of 16 MiB"),
        (loops(""), "step limit"),
    ] {
        operator.write("cluster/t.j2", &template);
        let mut check = operator.command("sh");
        check.args(["-c", "ulimit -v 2000000 && exec \"$0\" config check cluster", this_program()]);
        has(&failed(check.output().unwrap()), &["t.j2:", limit]);
    }
}
