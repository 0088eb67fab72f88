//! Reads the DMI strings in `/sys/class/dmi/id`. Skips *fillers*: placeholders such as "To be filled by O.E.M.".

use std::path::Path;

use super::text;

/// What firmware reports for fields that the vendor has not filled in: only letters and digits, in lower case.
const FILLERS: &str = "baseboardmanufacturer baseboardproductname baseboardserialnumber chassisserialnumber default \
                       defaultstring empty invalid na none notapplicable notavailable notpresent notspecified null oem \
                       serial systemmanufacturer systemproductname systemserialnumber tobefilledbyoem \
                       type2boardserialnumber unknown";

fn plain(text: &str) -> String {
    text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "")
}

/// Whether a text says nothing about the machine.
pub(super) fn is_filler(text: &str) -> bool {
    let plain = plain(text);
    plain.is_empty() || FILLERS.split(' ').any(|filler| filler == plain)
}

/// Returns the first of the attributes `names` that is filled in; empty if none is.
pub(super) fn first(directory: &Path, names: &[&str]) -> String {
    names.iter().map(|name| text(directory, name)).find(|text| !is_filler(text)).unwrap_or_default()
}

/// Returns the serial number of the system, or else that of its mainboard.
///
/// Also skips placeholders such as `0123456789` or `XXXXXXXX`. `first` does not, because a real version may look like that.
pub(super) fn serial(directory: &Path) -> String {
    let is_real = |serial: &String| {
        let plain = plain(serial);
        !plain.trim_start_matches('0').starts_with("12345678") && plain.chars().any(|c| !plain.starts_with(c))
    };
    let mut serials = ["product_serial", "board_serial"].into_iter().map(|name| first(directory, &[name]));
    serials.find(is_real).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::tests::tree;

    #[test]
    fn the_mainboard_stands_in_for_a_system_with_fillers() {
        let shown = |system: &str, board: &str| {
            serial(tree(&[("product_serial", system), ("board_serial", board)]).path())
        };
        let fillers = "0123456789,123456789,01234567890123456789AB,0000-0000,XXXXXXXX,0,......,,\
                       Not Applicable,To Be Filled By O.E.M.,N/A";
        for filler in fillers.split(',') {
            assert_eq!([shown(filler, "AC2100042"), shown(filler, filler)], ["AC2100042", ""], "{filler}");
        }
        for real in ["7XK2MD1", "0012345", "S123456789", "NA1234"] {
            assert_eq!(shown(real, "AC2100042"), real);
        }
        let id = tree(&[
            ("sys_vendor", "System manufacturer"),
            ("product_name", "System Product Name"),
            ("board_name", "B1"),
            ("bios_version", "1.1"),
        ]);
        let names = [&["sys_vendor"][..], &["product_name", "board_name"], &["bios_version"]];
        assert_eq!(names.map(|names| first(id.path(), names)), ["", "B1", "1.1"]);
    }
}
