#!/usr/bin/env bash
# Builds the manual as a website with a search, in target/book/html. Installs mdBook if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
# Outside of this repository, whose settings are for static programs.
command -v mdbook >/dev/null || (cd / && env -u CARGO_BUILD_TARGET cargo install --locked --debug mdbook@0.5.4)

book=target/book
rm -rf "$book"
mkdir -p "$book"
cp -r docs "$book/src"
# mdBook reads one directory, so the changelog moves into it.
find "$book/src" -name '*.md' -exec sed -i 's|\.\./CHANGELOG\.md|CHANGELOG.md|g' {} +
sed 's|](docs/|](|g' CHANGELOG.md >"$book/src/CHANGELOG.md"
cat >"$book/book.toml" <<'TOML'
book.title = "bootfabric"
build = { build-dir = "html", create-missing = false }
# It would turn the two hyphens of an option into a dash.
output.html.smart-punctuation = false

# Pages that have moved. In `docs`, each has left a file that links to its new place.
[output.html.redirect]
"/guide/large-images.html" = "roots.html#large-images"
"/guide/marks.html" = "power.html#machines-that-are-off-or-in-repair"
"/guide/marks.html#limits" = "power.html#limits-of-marks"
"/guide/marks.html#rollouts" = "power.html#marks-in-a-rollout"
"/guide/soft-reboot.html" = "rollout-soft-reboot.html"
TOML
mdbook build "$book"
echo "Open $book/html/index.html"
