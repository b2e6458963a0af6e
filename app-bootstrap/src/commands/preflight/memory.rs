//! Compares the subscriptions' memory budget with their records, and with the container's limit.

use super::findings::Findings;
use crate::config::Profile;
use std::path::Path;

/// The bytes that the process needs besides its subscriptions, including a relay with a backlog.
const BASE_BYTES: u64 = 256 << 20;
/// Each subscription's share of the budget should hold this many of the largest records. With
/// fewer, deliveries stop overlapping.
const RECORDS_PER_SHARE: u64 = 4;

pub(super) fn check(profile: &Profile, findings: &mut Findings) {
    let Some(largest) =
        profile.subscriptions.iter().max_by_key(|subscription| subscription.record_bytes)
    else {
        return;
    };

    let key = profile.consumer_memory_key();
    let budget = profile.consumer_memory();
    let count = profile.subscriptions.len() as u64;
    let needed = count * RECORDS_PER_SHARE * u64::from(largest.record_bytes);
    if budget < needed {
        findings.warn(key, format!(
            "each subscription's share is {} bytes, which is less than {RECORDS_PER_SHARE} of the largest records of {}, so a backlog \
             may drain slowly; raise it to {needed}",
            budget / count, largest.consumer
        ));
    }

    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    if let Some(warning) = container_warning(budget, Path::new("/sys/fs/cgroup"), &groups) {
        findings.warn(key, warning);
    }
}

/// Reads the limits of the process's control groups and their parents, in both versions of the
/// interface.
fn container_warning(budget: u64, root: &Path, groups: &str) -> Option<String> {
    // A line is `0::/PATH` in version 2, and `N:memory:/PATH` in version 1.
    let own = groups
        .lines()
        .filter_map(|line| line.split_once("::/").or_else(|| line.split_once(":memory:/")));
    let files = own.flat_map(|(_, path)| Path::new(path).ancestors()).flat_map(|group| {
        [
            root.join(group).join("memory.max"),
            root.join("memory").join(group).join("memory.limit_in_bytes"),
        ]
    });

    let limits =
        files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse::<u64>().ok());
    let limit = limits.min()?;

    // This is the sizing rule of docs/guides/sizing.md.
    let needed = BASE_BYTES + 2 * budget;

    (limit < needed).then(|| {
        format!(
            "this container may use {} MiB, but `serve` can need {} MiB during a backlog; \
             raise its memory limit or lower this budget (see docs/guides/sizing.md)",
            limit >> 20,
            needed >> 20
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_of_the_lowest_limit_in_either_interface() {
        let root = tempfile::tempdir().unwrap();
        // Adds a limit file to those written so far. `groups` is the text of `/proc/self/cgroup`.
        // The budget of 256 MiB needs a limit of 768 MiB.
        let warning = |file: &str, limit: &str, groups| {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, limit).unwrap();
            container_warning(256 << 20, root.path(), groups).unwrap_or_default()
        };
        assert_eq!(warning("pod/relay/memory.max", "max\n", "0::/pod/relay"), "");
        assert_eq!(warning("memory.max", "1073741824\n", "0::/"), "");
        assert!(
            warning("pod/memory.max", "536870912\n", "0::/pod/relay")
                .contains("512 MiB, but `serve` can need 768 MiB")
        );
        assert!(
            warning("memory/memory.limit_in_bytes", "104857600\n", "4:memory:/docker/1")
                .contains("100 MiB")
        );
    }
}
