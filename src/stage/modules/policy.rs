//! Decides which parameters a module gets, and whether it is loaded for a device. Does no input or output.

use linux::module_index::ModuleName;
use linux::module_index::rules::{Rules, for_stage, parameters};
use model::kernel_cmdline;

/// The kernel arguments that list modules not to load: those of modprobe, of the kernel itself, and of dracut.
const BLACKLISTS: [&str; 3] = ["modprobe.blacklist=", "module_blacklist=", "rd.driver.blacklist="];

/// The rules of the image and of the kernel command line.
#[derive(Debug, Default)]
pub(super) struct Policy {
    image: Rules,
    line: String,
}

impl Policy {
    pub(super) fn new(image: Rules, line: &str) -> Self {
        Self { image, line: line.to_owned() }
    }

    /// Returns the parameters of a module: of the image, of the configuration, then of the kernel command line. The last wins.
    pub(super) fn parameters(&self, name: &ModuleName) -> String {
        let of_image = self.image.options.get(name).cloned().unwrap_or_default();
        let all = [
            of_image,
            for_stage(&self.line, name),
            kernel_cmdline::module_parameters(&self.line, name.as_str()),
        ];
        all.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// Returns what blacklists a module, if anything does.
    pub(super) fn blacklisted_by(&self, name: &ModuleName) -> Option<&'static str> {
        let words = parameters(&self.line).take_while(|word| *word != "--").map(|word| word.replace('"', ""));
        let lists = |word: String| {
            let list = BLACKLISTS.iter().find_map(|key| word.strip_prefix(key));
            list.is_some_and(|list| list.split(',').any(|listed| ModuleName::new(listed) == *name))
        };
        if words.into_iter().any(lists) {
            return Some("the kernel command line");
        }
        self.image.blacklist.contains(name).then_some("the image's modprobe.d")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(line: &str) -> Policy {
        Policy::new(Rules::parse("options ixgbe a=1 b=1\nblacklist r8169\n"), line)
    }

    #[test]
    fn the_kernel_line_overrides_the_image() {
        let parameters =
            |name| policy("quiet ixgbe.b=2 igb.c stage.ixgbe.a=3").parameters(&ModuleName::new(name));
        assert_eq!(["ixgbe", "igb", "ice"].map(parameters), ["a=1 b=1 a=3 b=2", "c", ""]);
    }

    #[test]
    fn all_blacklists_add_up() {
        let policy = policy(
            "modprobe.blacklist=a,cdc-ether modprobe.blacklist=\"b\" module_blacklist=c rd.driver.blacklist=d -- module_blacklist=e\n",
        );
        let by = |name| policy.blacklisted_by(&ModuleName::new(name));
        assert_eq!(["a", "cdc_ether", "b", "c", "d"].map(by), [Some("the kernel command line"); 5]);
        assert_eq!(["r8169", "e", "cdc"].map(by), [Some("the image's modprobe.d"), None, None]);
    }
}
