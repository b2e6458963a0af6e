#!/bin/sh
# Tests the packages, and the frameworks that need Node.js 22.
exec "$(dirname "$0")/test.sh" extended
