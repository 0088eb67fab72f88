//! Ansible judges the templates.

use testkit::operator::Operator;

use crate::commands::configuration::rendered;
use crate::commands::templates::CLUSTER;

#[test]
fn ansible_renders_the_same_text() {
    let templates = [
        ("expressions", include_str!("templates/expressions.j2")),
        ("stripped", "#jinja2: lstrip_blocks: True\n  {% if yes %}\n\n  a\n  {% endif %}\n"),
        ("untrimmed", "#jinja2:trim_blocks:False, lstrip_blocks: True\n\n {% if yes %}\na{% endif %}\nb\n"),
        ("windows", "{% if yes %}\r\na\r\n{% endif %}\r\nb\r\n"),
    ];
    let operator = Operator::with_fabric("");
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
    operator.done("config set --yes cluster").unwrap();
    operator.write("hosts", operator.printed("inventory").unwrap());
    let cluster: toml::Table = CLUSTER.parse().unwrap();
    operator.write("group_vars/all.json", serde_json::to_string(&cluster["all"]["vars"]).unwrap());
    let play = serde_json::json!([{
        "hosts": "n1", "connection": "local", "gather_facts": false, "tasks": tasks,
        "vars": { "ansible_python_interpreter": "/usr/bin/python3", "ansible_remote_tmp": operator.path("remote") },
    }]);
    operator.write("play.yml", play.to_string());
    operator.shell("ansible-playbook -i hosts play.yml");
    for (name, _) in templates {
        // From 2.19 on, Ansible prints a tuple as a list.
        let as_lists = |text: String| text.replace('(', "[").replace(')', "]");
        let theirs = as_lists(operator.read(name));
        let ours = as_lists(rendered(&operator, "cluster", &format!("/etc/{name}")));
        let different: Vec<_> =
            ours.lines().zip(theirs.lines()).filter(|(ours, theirs)| ours != theirs).collect();
        assert!(different.is_empty(), "{name}, ours and Ansible's: {different:#?}");
        assert_eq!(ours, theirs, "{name}");
    }
}
