#!/bin/sh
# Runs the tests with the tag `extended`.
exec "$(dirname "$0")/test.sh" -DexcludedGroups= -Dgroups=extended
