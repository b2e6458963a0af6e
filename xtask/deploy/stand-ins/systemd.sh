#!/usr/bin/env bash
# The entrypoint of the container that stands in for a machine with systemd.
set -euo pipefail

# systemd gets only its own hierarchy. In a writable folder it would mount more, and leave cgroups on the host.
mount -o remount,bind,ro /sys/fs/cgroup
mount -o remount,bind,rw /sys/fs/cgroup/systemd
exec /lib/systemd/systemd --unit=multi-user.target
