#!/bin/sh
# Runs the console's test files that CI leaves out.
exec "$(dirname "$0")/test.sh" extended
