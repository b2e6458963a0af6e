#!/bin/sh
# Tests the packages, a Next.js build, and the frameworks that need Node.js 22.
exec "$(dirname "$0")/test.sh" extended
