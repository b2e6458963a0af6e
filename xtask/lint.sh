#!/usr/bin/env bash
# Lints shell scripts with ShellCheck, Python with Ruff and mypy, and the JavaScript of the console and the benchmarks with ESLint.
# New files are found automatically.
set -euo pipefail
cd "$(dirname "$0")/.."

exempt=(
    # Older than these checks. Remove an entry once its file passes.
    adapters/inbound/operator-http/{browser/{console.test,pictures,service}.mjs,src/console/assets/script.js}
    adapters/inbound/operator-http/tests/description/test.sh
    adapters/outbound/journal/golden/{broker,facts}_journal.py
    shared-contract/golden/{kafka_record,vectors}.py
    # Its test.sh runs Ruff and mypy with the frameworks installed, which their types need.
    'shared-contract/clients/python/*.py'
)
files() { git ls-files --cached --others --exclude-standard -- "$@" "${exempt[@]/#/:!}"; }

mapfile -t scripts < <(files '*.sh' .ci/run)
shellcheck --external-sources --source-path=SCRIPTDIR "${scripts[@]}"

mapfile -t python < <(files '*.py')
if ((${#python[@]} > 0)); then
    tools=target/lint
    [ -x $tools/bin/pip ] || python3 -m venv $tools
    $tools/bin/pip install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0
    $tools/bin/ruff check --no-cache --target-version py315 "${python[@]}"
    $tools/bin/mypy --strict --ignore-missing-imports --cache-dir $tools/cache "${python[@]}"
fi

console=adapters/inbound/operator-http
mapfile -t javascript < <(files "$console/*."{js,mjs,cjs} 'app-bootstrap/benches/*.mjs')
npm ci --prefix $console/browser --ignore-scripts --no-audit --no-fund --silent
$console/browser/node_modules/.bin/eslint --max-warnings 0 --config $console/browser/eslint.config.mjs "${javascript[@]}"
echo "linted ${#scripts[@]} shell scripts, ${#python[@]} Python files and ${#javascript[@]} JavaScript files"
