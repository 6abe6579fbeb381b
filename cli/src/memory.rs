//! Finds out how much memory this process may use, from that of the machine and the limits of its cgroups, and measures
//! how much it does use.

use std::path::Path;
use std::time::{Duration, Instant};

use tercet_common::memory::Headroom;

/// Where systemd and container runtimes mount the unified hierarchy of cgroup v2.
const CGROUP_V2: &str = "/sys/fs/cgroup";
/// The directory at which systemd and container runtimes mount the memory controller of cgroup v1.
const CGROUP_V1: &str = "/sys/fs/cgroup/memory";
const MEMINFO: &str = "/proc/meminfo";
const STATUS: &str = "/proc/self/status";

/// The resident size is measured again within the time in which this rate would use up the headroom. No process grows
/// that fast, so a measurement is never wrong by more than a fraction of the headroom.
const GROWTH_BYTES_PER_SECOND: f64 = 16e9;
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The headroom above which freed memory is always left with the allocator, in bytes.
const AMPLE_BYTES: usize = 2 << 30;
/// The headroom below which a process takes no huge pages, in bytes. The allocator gives each thread its own pages for each
/// size of block, so with huge ones the threads of a pool take hundreds of megabytes that they hardly use.
const HUGE_PAGES_LEFT_MIN: usize = 1 << 30;
/// The resident size from which a process that begins with small pages takes huge ones, in bytes.
const HUGE_PAGES_RESIDENT_MIN: usize = 96 << 20;
/// How often freed memory is returned to the kernel while the headroom is small and does not shrink.
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a thread that keeps the resident size in `headroom` current. The allocator holds on to freed memory, which
/// would count as used. So once little is left, a second thread returns that to the kernel. On systems other than
/// Linux, both end at once. The process begins with `pages`, unless it has too little memory for them.
pub(crate) fn watch(headroom: Headroom, pages: Pages) -> std::io::Result<()> {
    let resident = |last| Path::new(STATUS).exists().then(|| resident().unwrap_or(last));
    watch_with(headroom, pages, resident, tercet_runtime::allocator::release)
}

/// Does [`watch`] until `measure` returns `None`. That function is given the last size, because it cannot open a file
/// while clients have taken all descriptors.
///
/// A `release` takes longest just when many threads allocate, so the measurements must not wait for it.
fn watch_with(
    headroom: Headroom,
    pages: Pages,
    measure: impl Fn(usize) -> Option<usize> + Copy + Send + 'static,
    release: impl Fn() + Send + 'static,
) -> std::io::Result<()> {
    let ceiling = headroom.ceiling();
    let tight = ceiling - (ceiling / 2).min(AMPLE_BYTES);
    let (tell, told) = std::sync::mpsc::sync_channel(0);
    let keep_releasing = move || {
        let (mut released_at, mut after_release) = (Instant::now(), 0);
        for bytes in told {
            if bytes > after_release + ceiling / 32 || released_at.elapsed() >= RELEASE_INTERVAL {
                release();
                (released_at, after_release) = (Instant::now(), measure(bytes).unwrap_or(bytes));
            }
        }
    };
    let mut pages = pages.after(headroom.resident(), headroom.left());
    allow_huge_pages(pages == Pages::Huge);
    let keep_measuring = move || {
        while let Some(bytes) = measure(headroom.resident()) {
            headroom.set_resident(bytes);
            let next = pages.after(bytes, headroom.left());
            if std::mem::replace(&mut pages, next) != next {
                allow_huge_pages(next == Pages::Huge);
            }
            if bytes > tight {
                // This fails while a release is under way.
                _ = tell.try_send(bytes);
            }
            let interval = Duration::from_secs_f64(headroom.left() as f64 / GROWTH_BYTES_PER_SECOND);
            std::thread::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
        }
    };
    std::thread::Builder::new().name("memory-release".to_owned()).spawn(keep_releasing)?;
    std::thread::Builder::new().name("memory-watch".to_owned()).spawn(keep_measuring).map(drop)
}

/// The pages that a process takes from the kernel. It only ever moves on to a later variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pages {
    /// Small pages until the process has grown, since huge ones would triple the heap of an idle process.
    Small,
    /// Huge pages, which save a busy process up to a tenth of its processor time even while it is small.
    Huge,
    SmallForGood,
}

impl Pages {
    /// Returns the pages for a process that has this resident size and headroom, in bytes.
    fn after(self, resident: usize, left: usize) -> Self {
        match resident >= HUGE_PAGES_RESIDENT_MIN {
            _ if left < HUGE_PAGES_LEFT_MIN => Self::SmallForGood,
            true => self.max(Self::Huge),
            false => self,
        }
    }
}

fn allow_huge_pages(_is_allowed: bool) {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_thp_disable(!_is_allowed);
}

fn resident() -> Option<usize> {
    let kib = number_after("VmRSS:", &std::fs::read_to_string(STATUS).ok()?)?;
    usize::try_from(kib.checked_mul(1024)?).ok()
}

/// The bytes of memory that this process may use. Returns `None` on systems other than Linux.
pub(crate) fn limit() -> Option<u64> {
    limit_from_files(|path| std::fs::read_to_string(path).ok())
}

/// Whether a cgroup, as of a container or a systemd unit, allows this process less memory than its machine has.
pub(crate) fn is_confined() -> bool {
    let read_meminfo =
        |path: &Path| std::fs::read_to_string(path).ok().filter(|_| path == Path::new(MEMINFO));
    limit() < limit_from_files(read_meminfo)
}

/// Whether this process runs in a container of Docker, Podman or Kubernetes.
pub(crate) fn is_in_container() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        || ["/.dockerenv", "/run/.containerenv"].iter().any(|marker| Path::new(marker).exists())
}

fn limit_from_files(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut lowest = number_after("MemTotal:", &read(Path::new(MEMINFO))?)?.checked_mul(1024)?;
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        // A line reads ID:CONTROLLERS:PATH, and names no controllers for cgroup v2.
        let (mount, path, files) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (CGROUP_V2, path, [("memory.max", ""), ("memory.high", "")]),
            [_, controllers, path] if controllers.split(',').any(|name| name == "memory") => (
                CGROUP_V1,
                path,
                [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit")],
            ),
            _ => continue,
        };
        // The limit of each ancestor binds too. In a container the path may not exist, because the container's
        // own cgroup is mounted as the root.
        for cgroup in Path::new(path.trim_start_matches('/')).ancestors() {
            for (file, label) in files {
                let text = read(&Path::new(mount).join(cgroup).join(file)).unwrap_or_default();
                lowest = lowest.min(number_after(label, &text).unwrap_or(u64::MAX));
            }
        }
    }
    Some(lowest)
}

/// The number that follows `label` at the start of a line. The word `max`, which means no limit, gives `None`.
fn number_after(label: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resident_size_is_measured_while_a_release_is_under_way() {
        use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
        static SIZE: AtomicUsize = AtomicUsize::new(60);
        let (headroom, (begin, begun)) = (Headroom::new(100), std::sync::mpsc::channel());
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let release = move || _ = (begin.send(()), ended.recv());
        let measure = |_| Some(SIZE.load(SeqCst)).filter(|size| *size > 0);
        watch_with(headroom.clone(), Pages::Huge, measure, release).unwrap();
        begun.recv().unwrap();
        SIZE.store(99, SeqCst);
        let deadline = Instant::now() + Duration::from_mins(1);
        while headroom.resident() != 99 {
            assert!(Instant::now() < deadline, "the measurements wait for the release");
            std::thread::yield_now();
        }
        #[cfg(target_os = "linux")]
        assert_eq!(nix::sys::prctl::get_thp_disable(), Ok(true), "so little memory gets no huge pages");
        SIZE.store(0, SeqCst);
        drop(end);
    }

    #[test]
    fn huge_pages_begin_with_use_and_end_for_good_when_memory_is_short() {
        let (idle, used, ample) = (HUGE_PAGES_RESIDENT_MIN - 1, HUGE_PAGES_RESIDENT_MIN, HUGE_PAGES_LEFT_MIN);
        let mut pages = Pages::Small;
        for (resident, left, expected) in [
            (idle, ample, Pages::Small),
            (used, ample, Pages::Huge),
            (idle, ample, Pages::Huge),
            (used, ample - 1, Pages::SmallForGood),
            (used, ample, Pages::SmallForGood),
        ] {
            pages = pages.after(resident, left);
            assert_eq!(pages, expected);
        }
    }

    const MACHINE: u64 = 8 << 30;

    /// The limit of a process with this /proc/self/cgroup, given the files below /sys/fs/cgroup.
    fn limit(cgroups: &str, files: &[(&str, &str)]) -> u64 {
        let read = |path: &Path| match path.to_str()? {
            "/proc/meminfo" => Some("MemTotal:        8388608 kB\nMemFree: 1 kB\n".to_owned()),
            "/proc/self/cgroup" => Some(cgroups.to_owned()),
            _ => files
                .iter()
                .find(|file| Path::new(CGROUP_V2).join(file.0) == path)
                .map(|file| file.1.to_owned()),
        };
        limit_from_files(read).unwrap()
    }

    #[test]
    fn the_lowest_limit_of_cgroup_v2_counts() {
        assert_eq!(limit("0::/\n", &[("memory.max", "4096\n"), ("memory.high", "max\n")]), 4096);
        let unit = "0::/kv.slice/a:b.service\n";
        let files = [("kv.slice/a:b.service/memory.max", "9000\n"), ("kv.slice/memory.high", "7000\n")];
        assert_eq!((limit(unit, &files[..1]), limit(unit, &files)), (9000, 7000));
        assert_eq!(limit("0::/other\n", &files), MACHINE);
    }

    #[test]
    fn the_lowest_limit_of_cgroup_v1_counts() {
        let cgroups = "5:pids:/other\n4:cpu,memory:/docker/1f\n0::/\n";
        let unlimited = ("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit(cgroups, &[unlimited]), MACHINE);
        assert_eq!(limit(cgroups, &[unlimited, ("memory/docker/1f/memory.limit_in_bytes", "4096\n")]), 4096);
        // A container sees its own cgroup as the root, and the limits above it only in the statistics.
        assert_eq!(limit(cgroups, &[("memory/memory.limit_in_bytes", "4096\n")]), 4096);
        let statistics = ("memory/memory.stat", "cache 1\nhierarchical_memory_limit 8192\n");
        assert_eq!(limit(cgroups, &[unlimited, statistics]), 8192);
    }

    #[test]
    fn missing_or_strange_files_give_no_limit() {
        assert_eq!(limit_from_files(|_| None), None);
        assert_eq!(limit("\n:\n0::/\n", &[("memory.max", ""), ("memory.high", "-1")]), MACHINE);
    }
}
