//! An HTML report of a lab run: the verdict, each machine's timeline, and the tail of each console.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::light::LIMITS;

/// One machine's row in the report's timeline.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Lane {
    /// The machine's name.
    pub(crate) name: String,
    /// The machine's phases, one after the other.
    pub(crate) parts: Vec<Phase>,
    /// The end of its console.
    pub(crate) console: String,
    /// Whether it is a light machine.
    #[serde(default)]
    pub(crate) light: bool,
}

/// A phase of a machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Phase {
    /// The name of the phase.
    pub(crate) what: String,
    /// Start time, in seconds since the lab started.
    pub(crate) from: f64,
    /// End time, in seconds since the lab started.
    pub(crate) to: f64,
}

const STYLE: &str = "\
:root{color-scheme:light dark;--ink:light-dark(#1f2328,#e6edf3);--dim:light-dark(#59636e,#9198a1);--line:light-dark(#d5dae0,#353c45)}\
body{font:15px/1.5 system-ui,sans-serif;color:var(--ink);max-width:1100px;margin:2rem auto;padding:0 1rem}\
h1{font-size:1.4rem}pre{overflow:auto;border:1px solid var(--line);border-radius:6px;padding:.7rem}\
.lane{display:flex;align-items:center;margin:.3rem 0}.lane b{width:8rem;flex:none}\
.time{position:relative;flex:1;height:1.7rem;border:1px solid var(--line);border-radius:4px;overflow:hidden}\
.time i{position:absolute;top:0;bottom:0;font:12px/1.7rem system-ui;padding-left:3px;overflow:hidden;white-space:nowrap;\
color:#fff;background:#4f7ca8;border-right:1px solid #fff8;box-sizing:border-box}\
.time .firmware,.time .off{background:#7d8590}.time .healthy{background:#1a7f37}.time .failed{background:#c02b2b}\
.axis{display:flex;justify-content:space-between;margin-left:8rem;color:var(--dim)}";

/// Returns the page.
#[must_use]
pub fn page(title: &str, works: bool, verdict: &str, lanes: &[Lane]) -> String {
    let ends = lanes.iter().flat_map(|lane| &lane.parts).map(|part| part.to);
    let end = ends.fold(1.0, f64::max);
    let mark = if works { "✔" } else { "✘" };
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{mark} {title}</title>\n<style>{STYLE}</style>\n\
         <h1>{mark} {title}</h1>\n<pre>{}</pre>\n<h2>Machines</h2>\n",
        escape(verdict.trim()),
        title = escape(title),
    );
    let light: Vec<&str> = lanes.iter().filter(|lane| lane.light).map(|lane| lane.name.as_str()).collect();
    // Writing to a string cannot fail.
    if !light.is_empty() {
        let _ = writeln!(out, "<p>{LIMITS} These are light: {}.</p>", escape(&light.join(", ")));
    }
    for lane in lanes {
        let _ = write!(out, "<div class=\"lane\"><b>{}</b><div class=\"time\">", escape(&lane.name));
        for Phase { what, from, to } in &lane.parts {
            let class = what.split([' ', ',']).next().unwrap_or_default();
            let left = from / end * 100.0;
            let width = (to - from) / end * 100.0;
            let class = escape(class);
            let what = escape(what);
            let _ = write!(
                out,
                "<i class=\"{class}\" style=\"left:{left:.2}%;width:{width:.2}%\" title=\"{what}: {from:.1} s to {to:.1} s\">{what}</i>"
            );
        }
        out.push_str("</div></div>\n");
    }
    let _ =
        writeln!(out, "<div class=\"axis\"><span>0 s</span><span>{end:.0} s</span></div>\n<h2>Consoles</h2>");
    for lane in lanes {
        let name = escape(&lane.name);
        let console = escape(&lane.console);
        let _ = writeln!(out, "<details><summary>{name}</summary><pre>{console}</pre></details>");
    }
    out.push_str("</html>\n");
    out
}

/// Escapes text for HTML and XML.
#[must_use]
pub fn escape(text: &str) -> String {
    let text: String = text.chars().filter(|c| !c.is_control() || *c == '\n').collect();
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_shows_times_and_escapes_consoles() {
        let parts = vec![Phase { what: "healthy".into(), from: 5.0, to: 10.0 }];
        let lane = Lane { name: "a".into(), parts, console: "<script>\u{1b}".into(), light: false };
        let page = page("lab & try", true, "fine", &[lane]);
        assert!(page.contains("<h1>✔ lab &amp; try</h1>"), "{page}");
        assert!(page.contains("class=\"healthy\" style=\"left:50.00%;width:50.00%\""), "{page}");
        assert!(page.contains("&lt;script&gt;</pre>"), "{page}");
    }
}
