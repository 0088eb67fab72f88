//! The verdict of `lab try` on an image, as text and as a JUnit report.

use crate::boot_watch::Failure;
use crate::page::escape;
use crate::rehearsal::Attempt;
use crate::site::Report;

/// Longest name of the machine's firmware in the verdict.
const WIDTH: usize = 5;

/// Returns the site's report as a case of the JUnit report.
#[must_use]
pub fn site_case(report: &Report) -> Attempt {
    let why = report.faults.join("; ");
    let failure = Failure { phase: "site".into(), why, console: report.text(), ..Failure::default() };
    Attempt {
        firmware: "site".into(),
        what: "saw no wrong offer and no lost lease".into(),
        seconds: 0,
        failure: (!report.faults.is_empty()).then_some(failure),
    }
}

/// Returns the outcome of each boot, and a last line that says whether the image works.
#[must_use]
pub fn verdict(image: &str, attempts: &[Attempt], site: Option<&Report>) -> String {
    let mut text = String::new();
    for Attempt { firmware, what, seconds, failure } in attempts {
        let firmware = firmware.to_uppercase();
        let line = match failure {
            None => format!("  ✔ {firmware:<WIDTH$} healthy after {seconds} s; it {what}"),
            Some(failure) => {
                let remedy = if failure.remedy.is_empty() {
                    String::new()
                } else {
                    format!("\n    → {}", failure.remedy)
                };
                let console = failure.console.replace('\n', "\n    | ");
                let phase = &failure.phase;
                let why = &failure.why;
                format!("  ✘ {firmware:<WIDTH$} after {seconds} s: {phase}: {why}{remedy}\n    | {console}")
            }
        };
        text.push_str(&line);
        text.push('\n');
    }
    text.extend(site.map(|site| site.text() + "\n"));
    let failed = attempts.iter().find(|attempt| attempt.failure.is_some());
    let end = match failed {
        None if site.is_some_and(|site| !site.faults.is_empty()) => {
            format!("{image} boots, but does not work beside a site's DHCP server.")
        }
        None => {
            let mut tried: Vec<_> = attempts.iter().map(|attempt| attempt.firmware.to_uppercase()).collect();
            tried.dedup();
            let place = if site.is_some() { ", beside a site's DHCP server" } else { "" };
            format!("{image} works on {}{place}.", tried.join(" and "))
        }
        Some(failed) => format!("{image} does not work on {}.", failed.firmware.to_uppercase()),
    };
    format!("{text}\nVERDICT: {end}")
}

/// Returns the report in the format that CI systems read.
#[must_use]
pub fn junit(image: &str, attempts: &[Attempt]) -> String {
    let failures = attempts.iter().filter(|attempt| attempt.failure.is_some()).count();
    let cases = attempts.iter().map(|attempt| {
        let failure = attempt.failure.as_ref().map(|failure| {
            let why = escape(&format!("{}: {}", failure.phase, failure.why));
            format!("<failure message=\"{why}\">{}</failure>", escape(&failure.console))
        });
        format!(
            "  <testcase classname=\"{}\" name=\"{}: {}\" time=\"{}\">{}</testcase>\n",
            escape(image),
            attempt.firmware,
            escape(&attempt.what),
            attempt.seconds,
            failure.unwrap_or_default()
        )
    });
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"bootfabric\" tests=\"{}\" failures=\"{failures}\">\n{}</testsuite>\n",
        attempts.len(),
        cases.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_in_the_site_fails_an_image_that_boots() {
        let booted = [Attempt { firmware: "bios".into(), what: "booted".into(), seconds: 9, failure: None }];
        let mut site = Report::default();
        assert!(
            verdict("x", &booted, Some(&site)).ends_with("x works on BIOS, beside a site's DHCP server.")
        );
        assert_eq!(site_case(&site).failure, None);
        site.faults.push("a lease ended".into());
        let text = verdict("x", &booted, Some(&site));
        assert!(text.contains("✘ a lease ended\n\nVERDICT: x boots, but does not work beside"), "{text}");
        assert!(junit("x", &[site_case(&site)]).contains("message=\"site: a lease ended\""));
    }

    #[test]
    fn a_failure_says_what_to_do() {
        let failure = Failure {
            phase: "network".into(),
            why: "no driver for <8086:15f3>".into(),
            remedy: "add it with --modules".into(),
            console: "one\ntwo".into(),
        };
        let failed =
            Attempt { firmware: "bios".into(), what: "booted".into(), seconds: 9, failure: Some(failure) };
        let text = verdict("base.toml", std::slice::from_ref(&failed), None);
        let expected = "  ✘ BIOS  after 9 s: network: no driver for <8086:15f3>\n    → add it with --modules\n    | one\n    | two\n\n\
                        VERDICT: base.toml does not work on BIOS.";
        assert_eq!(text, expected);
        let report = junit("base.toml", &[failed]);
        assert!(
            report.contains("message=\"network: no driver for &lt;8086:15f3&gt;\">one\ntwo</failure>"),
            "{report}"
        );
    }
}
