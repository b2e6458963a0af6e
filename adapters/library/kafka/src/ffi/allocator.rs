//! Settings of glibc's allocator, which both librdkafka and Rust use.
//!
//! By default, glibc spreads threads over eight arenas for each core, and keeps large buffers there
//! after they are freed. Every Kafka client has its own threads, so a backlog would leave unused
//! fetch buffers in every arena.

/// Makes the process reuse or return freed memory. A setting that the environment makes is kept.
///
/// It affects the whole process, so only `main` may call it, before it starts any thread.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn tune_allocator() {
    struct Setting {
        parameter: libc::c_int,
        value: libc::c_int,
        /// The environment variable that overrides it.
        variable: &'static str,
        /// Its name in `GLIBC_TUNABLES`, which overrides it too.
        tunable: &'static str,
    }

    let settings = [
        Setting {
            parameter: libc::M_ARENA_MAX,
            value: 2,
            variable: "MALLOC_ARENA_MAX",
            tunable: "malloc.arena_max",
        },
        Setting {
            parameter: libc::M_MMAP_THRESHOLD,
            value: 128 << 10,
            variable: "MALLOC_MMAP_THRESHOLD_",
            tunable: "malloc.mmap_threshold",
        },
    ];
    let tunables = std::env::var("GLIBC_TUNABLES").unwrap_or_default();

    for Setting { parameter, value, variable, tunable } in settings {
        if std::env::var_os(variable).is_none() && !tunables.contains(tunable) {
            // SAFETY: the call takes no pointer. If it fails, the default stays in effect.
            unsafe { libc::mallopt(parameter, value) };
        }
    }
}

/// Does nothing, because this platform has another allocator.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn tune_allocator() {}
