#!/usr/bin/env bash
# Builds the manual and the internals as two websites with a search, in target/book/html. Installs mdBook if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
# Outside of this repository, whose settings are for static programs.
command -v mdbook >/dev/null || (cd / && env -u CARGO_BUILD_TARGET cargo install --locked --debug mdbook@0.5.4)

books=$PWD/target/book
rm -rf "$books"
mkdir -p "$books"/{manual,internals}
cp -r docs "$books/manual/src"
# mdBook reads one directory, so the changelog moves into it.
find "$books/manual/src" -name '*.md' -exec sed -i 's|\.\./CHANGELOG\.md|CHANGELOG.md|g' {} +
sed 's|](docs/|](|g' CHANGELOG.md >"$books/manual/src/CHANGELOG.md"
mv "$books/manual/src/internals" "$books/internals/src"

# Builds the book in the directory $1, with the title $2, into the directory $3.
build() {
    # Smart punctuation would turn the two hyphens of an option into a dash.
    cat >"$1/book.toml" <<TOML
book.title = "$2"
build.create-missing = false
output.html.smart-punctuation = false
TOML
    mdbook build --dest-dir "$3" "$1"
}

# The internals are below the manual, as in docs, so that links between the two work.
build "$books/manual" bootfabric "$books/html"
build "$books/internals" 'bootfabric internals' "$books/html/internals"
echo "Open $books/html/index.html"
