#!/usr/bin/env bash
# Checks the types and the style of the page's script and of its tests. `tests/setup.sh check` installs the tools.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=${BOOTFABRIC_ASSETS:-${XDG_CACHE_HOME:-$HOME/.cache}/bootfabric}/page-tools
files=(src/node/control/page/*.js tests/page/probes.js)

"$tools/node_modules/.bin/tsc" --allowJs --checkJs --noEmit --strict --skipLibCheck --target es2024 --module es2022 \
    --typeRoots "$tools/none" "${files[@]}"
# The configuration imports packages, so it must be beside them.
cp tests/page/eslint.config.js "$tools"
"$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.js" --max-warnings 0 "${files[@]}" tests/page/eslint.config.js
