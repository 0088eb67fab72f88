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
TOML
mdbook build "$book"
echo "Open $book/html/index.html"
