#!/bin/sh
# Tests the packages, a Next.js build, workers on each framework, Prisma 8, MikroORM 7 and the migration recipes.
exec "$(dirname "$0")/test.sh" extended
