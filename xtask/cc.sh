#!/bin/sh
# The C compiler of this workspace's builds; see .cargo/config.toml.
#
# OpenSSL and librdkafka always ask for -O2, which takes minutes. A build without optimization overrides that.
[ "${OPT_LEVEL:-}" != 0 ] || exec cc "$@" -O0 -g0
exec cc "$@"
