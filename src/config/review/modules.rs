//! Checks the parameters of kernel modules, and blacklists (modprobe.d(5)).

use linux::module_index::ModuleName;
use linux::module_index::rules::parameters;
use model::kernel_cmdline;

/// The kernel arguments that keep modules from loading.
const BLACKLISTS: [&str; 3] = ["modprobe.blacklist", "module_blacklist", "rd.driver.blacklist"];

/// Checks the entry that loads the module `name` with these `options`, on a machine with these `kernel_args`.
pub(super) fn check(name: &str, options: &str, kernel_args: &str) -> Result<(), String> {
    if blacklists(kernel_args)
        .any(|list| list.split(',').any(|one| ModuleName::new(one) == ModuleName::new(name)))
    {
        return Err(format!("this loads {name}, which kernel-args blacklists: remove one of the two"));
    }
    let why = match parameters(options).next() {
        Some("blacklist" | "blacklisted" | "false" | "no" | "off" | "disable" | "disabled") => {
            format!("this loads {name}: to keep it out, write kernel-args = \"modprobe.blacklist={name}\"")
        }
        Some("options") => format!("write only the parameters, without `options {name}`"),
        _ if parameters(options).any(|word| word.starts_with('=')) => {
            "remove the spaces around `=`".to_owned()
        }
        _ if options.matches('"').count() % 2 == 1 => {
            "a quote in its parameters is open: close it".to_owned()
        }
        _ => return Ok(()),
    };
    Err(why)
}

/// Checks that no blacklist in `kernel_args` ends early.
pub(super) fn check_blacklists(kernel_args: &str) -> Result<(), String> {
    match blacklists(kernel_args).find(|list| list.ends_with(',')) {
        Some(list) => Err(format!("the blacklist ends after `{list}`: remove the space after the comma")),
        None => Ok(()),
    }
}

/// Checks the `options` of a module that is built into the kernel, which reads them only from its `line`.
pub(super) fn check_built_in(name: &str, options: &str, line: &str) -> Result<(), String> {
    let key = |word: &str| word.split('=').next().unwrap_or(word).replace('-', "_");
    let of_line = kernel_cmdline::module_parameters(line, name);
    match parameters(options).find(|word| !parameters(&of_line).any(|given| key(given) == key(word))) {
        Some(word) => Err(format!("it is built into the kernel: write {name}.{word} in kernel-args")),
        None => Ok(()),
    }
}

fn blacklists(kernel_args: &str) -> impl Iterator<Item = String> {
    BLACKLISTS.into_iter().flat_map(move |key| kernel_cmdline::values(kernel_args, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_cannot_mean_what_it_does_is_refused() {
        assert_eq!(check("ixgbe", "allow_unsupported_sfp=1 debug", "modprobe.blacklist=ixgbevf"), Ok(()));
        for (options, kernel_args, remedy) in [
            ("blacklist", "", "modprobe.blacklist=mlx4-en"),
            ("options mlx4_en a=1", "", "only the parameters"),
            ("a = 1", "", "spaces"),
            ("a=\"1 2", "", "close it"),
            ("", "quiet modprobe.blacklist=nouveau,mlx4_en", "one of the two"),
        ] {
            assert!(check("mlx4-en", options, kernel_args).unwrap_err().contains(remedy), "{options}");
        }
    }

    #[test]
    fn a_space_in_a_blacklist_is_found() {
        assert_eq!(check_blacklists("modprobe.blacklist=nouveau,mlx4_en quiet"), Ok(()));
        assert!(check_blacklists("modprobe.blacklist=nouveau, mlx4_en").is_err());
    }
}
