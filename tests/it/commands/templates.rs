//! Templates: their variables, errors and limits. `programs::templates` compares them with Ansible's.

use insta::assert_snapshot;
use testkit::operator::Operator;
use testkit::parts::{failed, has};
use testkit::this_program;

use crate::commands::configuration::{CHECK, N1, rendered};

pub(crate) const CLUSTER: &str = "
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
    let operator = Operator::with_fabric("");
    operator.write("cluster/cluster.toml", format!("all.files.'/etc/x'.template = 't.j2'\n{cluster}"));
    operator.write("cluster/t.j2", template);
    operator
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
    assert_eq!(rendered(&operator, "cluster", "/etc/x"), lines.map(|(_, output)| output).join("\n"));
}

#[test]
fn a_group_without_machines_is_an_empty_list_whatever_settings_it_has() {
    let template = "{{ groups.new.nodes | join(',') }}{{ groups['new'] }} {{ 'some' if groups.new else 'none' }} \
                    {{ groups | list }}";
    for setting in ["", "kernel-args = 'quiet'", "sysctl.'vm.swappiness' = 1"] {
        let operator = with_template(&format!("{CLUSTER}\n[group.new]\n{setting}\n"), template);
        operator.done("config check cluster").unwrap();
        assert_eq!(rendered(&operator, "cluster", "/etc/x"), "[] none ['compute', 'gpu']");
    }
}

#[test]
fn errors_name_the_value_the_file_and_the_line() {
    let operator = with_template(CLUSTER, "");
    operator.write("cluster/inner.j2", "\n\n{{ node.vars.inner }}");
    let mut shown = String::new();
    for template in [
        "\n{{ node.vars.bcm }}",
        "#jinja2: lstrip_blocks: True\n\n{{ table.x | basename }}",
        "{% include 'inner.j2' %}",
        "{% for host in groups.compte %}{% endfor %}",
        "{{ '%s' % unset }}",
        "{{ nodes.values() | map(attribute='address') | join(',') }}",
        "{{ [1, unset] }}",
        "{{ unset | mandatory('set the port') }}",
        "{{ 1 | ipaddr }}",
        "{{ numbers.append(1) }}",
        "#jinja2: variable_start_string: '[%'\n",
    ] {
        operator.write("cluster/t.j2", template);
        shown += &format!("# {template:?}\n{}", operator.transcript(CHECK));
    }
    assert_snapshot!(shown);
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
        let mut check = operator.tool("sh");
        check.args(["-c", "ulimit -v 2000000 && exec \"$0\" config check cluster", this_program()]);
        has(&failed(&check.output().unwrap()), &["t.j2:", limit]);
    }
}
