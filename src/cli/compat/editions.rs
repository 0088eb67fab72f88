//! Names the nodes whose program is too old for a part of a configuration.

use compact::SortedSet;
use config::configuration::Configuration;
use config::configuration::compat::{self, LeftOut, Signable};
use fabric::trust::ConfigurationFiles;
use node::control::status::versions::Versions;
use node::control::{Request, ask_node};
use operator::publish::Fabric;

use crate::cli::output::list;
use crate::cli::target::{TargetArgs, may_have_machines};

/// Returns the files that the operator wrote for the `signed` ones, and warns if this program cannot read all.
pub(crate) fn written(signed: &ConfigurationFiles) -> ConfigurationFiles {
    if compat::is_too_new(signed) {
        eprintln!(
            "Warning: a newer bootfabric signed this configuration. The fields that this one does not know are \
             missing here: upgrade it before you edit the configuration."
        );
    }
    compat::as_written(signed).into_owned()
}

/// Returns the files to sign, and warns about the nodes that will not apply all of them.
pub(crate) fn signable(
    target: &TargetArgs,
    fabric: &Fabric,
    files: &ConfigurationFiles,
    configuration: &Configuration,
) -> anyhow::Result<ConfigurationFiles> {
    let Signable { files, left_out } = compat::signable(files)?;
    if left_out.is_empty() {
        return Ok(files);
    }
    let mut versions: Option<Versions> = None;
    if target.status(fabric)?.is_some() {
        versions = Some(ask_node(&target.node.state, &Request::Status, None)?);
    } else if !may_have_machines(fabric) {
        // A new fabric has no old nodes.
        return Ok(files);
    }
    if let Some(warning) = warning(&left_out, configuration, versions.as_ref()) {
        eprintln!("{warning}");
    }
    Ok(files)
}

/// Describes which nodes ignore which fields. `versions` is `None` if no node runs here.
fn warning(
    left_out: &[LeftOut],
    configuration: &Configuration,
    versions: Option<&Versions>,
) -> Option<String> {
    let Some(versions) = versions else {
        return Some(format!(
            "Note: machines with an older bootfabric ignore these fields and apply the rest: {}\n\
             Run this command beside a running node to see which machines that concerns.",
            list(left_out.iter().map(LeftOut::field))
        ));
    };
    let mut fields = Vec::new();
    let mut nodes = SortedSet::new();
    for field in left_out {
        let old = versions.all().filter(|node| node.version.edition < field.edition);
        let old: SortedSet<&str> = old.map(|node| node.name.as_str()).collect();
        let concerned: Vec<&str> = match field.machines(configuration) {
            Some(machines) => machines.iter().filter_map(|name| old.get(name.as_str()).copied()).collect(),
            None => old.iter().copied().collect(),
        };
        if !concerned.is_empty() {
            fields.push(field.field());
        }
        nodes.extend(concerned);
    }
    (!nodes.is_empty()).then(|| {
        format!(
            "Warning: bootfabric on these machines is too old for a part of the configuration: {}\n\
             They apply the rest, and ignore these fields until you upgrade them: {}",
            list(nodes.iter().map(|name| name.escape_debug().to_string())),
            list(fields.into_iter())
        )
    })
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    const NODES: &str = "group.gpu = {}\nnode.'n[1-2]'.group = 'gpu'\nnode.'m[1-2]' = {}\n";

    fn warning_for(text: &str, versions: Option<&Versions>) -> Option<String> {
        let configuration = Configuration::read(&one_text(NODES), &Settings::default_for_bare_switch("test"));
        warning(&compat::signable(&one_text(text)).unwrap().left_out, &configuration.unwrap(), versions)
    }

    #[test]
    fn only_old_nodes_that_a_new_field_applies_to_are_named() {
        let node = |name, edition| serde_json::json!({"name": name, "version": "0.1.0", "edition": edition});
        let own = model::version::Version::own().edition;
        let mut status = node("laptop", own);
        status["peers"] = [node("n1", 1), node("n2", own), node("m1", 2), node("m2", own)].as_slice().into();
        let versions: Versions = serde_json::from_value(status).unwrap();
        for (text, machines, fields) in [
            ("all.later = 1", "m1, n1", "all.later"),
            ("all.users.ann.group = 'hpc'", "n1", "all.users.ann.group"),
            ("group.gpu.later = 1\nnode.m2.later = 1", "n1", "group.gpu.later"),
            ("node.'m[1-2]'.later = 1", "m1", "node.\"m[1-2]\".later"),
        ] {
            let warning = warning_for(text, Some(&versions)).unwrap();
            let named: Vec<_> = warning.lines().filter_map(|line| Some(line.rsplit_once(": ")?.1)).collect();
            assert_eq!(named, [machines, fields], "{warning}");
        }
        assert_eq!(warning_for("node.n2.later = 1", Some(&versions)), None);
        assert!(warning_for("node.n2.later = 1", None).unwrap().contains("node.n2.later"));
    }
}
