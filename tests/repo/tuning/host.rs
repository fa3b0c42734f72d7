//! A mock host made of files, and the tuning tool's output for that host.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Where the tool keeps what it has changed.
pub const STATE: &str = "var/lib/ringlane/tuning.state";

/// What a host of two nodes of memory and a NIC of two queues has; every concern finds something.
const HOST: [(&str, &str); 42] = [
    ("proc/sys/kernel/random/boot_id", "first"),
    ("proc/sys/kernel/osrelease", "6.6.1"),
    ("proc/sys/kernel/numa_balancing", "1"),
    ("proc/sys/kernel/io_uring_disabled", "2"),
    ("proc/sys/kernel/io_uring_group", "-1"),
    ("proc/sys/vm/zone_reclaim_mode", "0"),
    ("proc/sys/fs/nr_open", "1048576"),
    ("proc/sys/fs/file-max", "9223372036854775807"),
    ("proc/sys/net/core/somaxconn", "128"),
    ("proc/sys/net/core/busy_read", "0"),
    ("proc/sys/net/core/busy_poll", "0"),
    ("proc/sys/net/core/rps_sock_flow_entries", "0"),
    ("proc/sys/net/core/netdev_max_backlog", "1000"),
    ("proc/sys/net/ipv4/tcp_max_syn_backlog", "128"),
    ("proc/net/netstat", "TcpExt: SyncookiesSent ListenOverflows\nTcpExt: 0 17"),
    ("proc/net/softnet_stat", "00000a 00000002 0\n00000b 0000000f 0"),
    ("proc/net/tcp", "sl local rem st\n0: 00000000:2BCB 00000000:0000 0A 0"),
    ("proc/cmdline", "root=/dev/sda1 quiet"),
    ("proc/meminfo", "MemTotal: 1 kB\nHugePages_Total: 12"),
    ("proc/self/limits", "Max open files 1024 4096 files\nMax locked memory 65536 65536 bytes"),
    ("proc/77/comm", "irqbalance"),
    ("proc/irq/40/smp_affinity_list", "0-3"),
    ("proc/irq/41/smp_affinity_list", "0-3"),
    ("proc/irq/42/smp_affinity_list", "0-3"),
    ("sys/kernel/irq/40/actions", "eth0-config"),
    ("sys/kernel/irq/41/actions", "eth0-TxRx-0"),
    ("sys/kernel/irq/42/actions", "eth0-TxRx-1"),
    ("sys/class/net/eth0/operstate", "up"),
    ("sys/class/net/eth0/device/numa_node", "1"),
    ("sys/class/net/eth0/device/msi_irqs/40", "msix"),
    ("sys/class/net/eth0/device/msi_irqs/41", "msix"),
    ("sys/class/net/eth0/device/msi_irqs/42", "msix"),
    ("sys/class/net/eth0/queues/rx-0/rps_flow_cnt", "0"),
    ("sys/class/net/eth0/queues/rx-1/rps_flow_cnt", "0"),
    ("sys/class/net/eth0/queues/rx-0/rps_cpus", "00000000,00000000"),
    ("sys/class/net/eth0/queues/rx-1/rps_cpus", "00000000,00000000"),
    ("sys/class/net/eth0/queues/tx-0/xps_cpus", "00000000,0000000f"),
    ("sys/class/net/eth0/queues/tx-1/xps_cpus", "00000000,0000000f"),
    ("sys/class/net/lo/operstate", "unknown"),
    ("sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]"),
    ("sys/kernel/mm/transparent_hugepage/defrag", "always defer defer+madvise [madvise] never"),
    ("etc/group", "root:x:0:\nringlane:x:321:"),
];

/// A host made of files, with a directory of its own.
pub struct Host {
    pub root: PathBuf,
}

impl Host {
    pub fn new(name: &str) -> Self {
        let host = Self::bare(name);
        for (path, value) in HOST {
            host.write(path, value);
        }
        host.write("sys/devices/system/cpu/online", "0-3");
        host.write("sys/devices/system/cpu/isolated", "");
        host.write("sys/devices/system/node/online", "0-1");
        host.write("sys/devices/system/node/node0/cpulist", "0-1");
        host.write("sys/devices/system/node/node1/cpulist", "2-3");
        for cpu in 0..4 {
            let cpu = format!("sys/devices/system/cpu/cpu{cpu}");
            host.write(&format!("{cpu}/cpufreq/scaling_governor"), "powersave");
            host.write(&format!("{cpu}/cpufreq/scaling_driver"), "intel_pstate");
            let governors = "performance powersave";
            host.write(&format!("{cpu}/cpufreq/scaling_available_governors"), governors);
            host.write(&format!("{cpu}/cpuidle/state0/name"), "POLL");
            host.write(&format!("{cpu}/cpuidle/state0/latency"), "0");
            host.write(&format!("{cpu}/cpuidle/state1/name"), "C6");
            host.write(&format!("{cpu}/cpuidle/state1/latency"), "133");
            host.write(&format!("{cpu}/power/pm_qos_resume_latency_us"), "0");
        }
        host
    }

    /// A host that has nothing at all.
    pub fn bare(name: &str) -> Self {
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tuning").join(name);
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(&root).expect("the scratch directory is writable");
        Self { root }
    }

    pub fn write(&self, path: &str, value: &str) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().expect("below the root")).expect("a directory");
        fs::write(path, format!("{value}\n")).expect("a file of the host");
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root.join(path)).expect("a file of the host").trim().into()
    }

    /// Every value, apart from the state file. Of a choice the chosen one: that is what a kernel
    /// would show in brackets again.
    pub fn values(&self) -> BTreeMap<PathBuf, String> {
        let mut values = BTreeMap::new();
        let mut directories = vec![self.root.clone()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).expect("a directory").flatten() {
                let path = entry.path();
                if path.is_dir() {
                    directories.push(path);
                } else if !path.ends_with(STATE) {
                    let text = fs::read_to_string(&path).expect("a file of the host");
                    let chosen = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
                    let value = chosen.map_or(text.as_str(), |(chosen, _)| chosen);
                    values.insert(path, value.trim().to_owned());
                }
            }
        }
        values
    }

    pub fn has_state(&self) -> bool {
        self.root.join(STATE).exists()
    }

    pub fn tune(&self, arguments: &str) -> ToolOutput {
        let output =
            tool().env("TUNE_ROOT", &self.root).args(arguments.split_whitespace()).output();
        ToolOutput::new(arguments, output.expect("bash starts"))
    }

    /// What would be changed, as paths from the root of the host.
    pub fn wishes(&self, arguments: &str) -> Vec<String> {
        let reported = self.tune(arguments);
        let wish = |line: &str| line.strip_prefix("change   ").map(str::to_owned);
        reported.out.lines().filter_map(wish).collect()
    }
}

/// What a run of the tool said and how it ended.
pub struct ToolOutput {
    pub out: String,
    pub error: String,
    pub code: i32,
}

impl ToolOutput {
    pub fn new(arguments: &str, output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("messages in UTF-8");
        let (out, error) = (text(output.stdout), text(output.stderr));
        let code = output.status.code().unwrap_or_else(|| panic!("tune {arguments} was killed"));
        for leak in ["line ", "unbound", "command not found", "syntax"] {
            assert!(!error.contains(leak), "tune {arguments}: {error}");
        }
        Self { out, error, code }
    }

    #[track_caller]
    pub fn ends(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}{}", self.out, self.error);
        self
    }

    #[track_caller]
    pub fn says(self, part: &str) -> Self {
        assert!(
            self.out.contains(part) || self.error.contains(part),
            "no {part:?} in\n{}",
            self.out
        );
        self
    }
}

pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tuning")
}

pub fn tool() -> Command {
    let mut command = Command::new(directory().join("tune"));
    command.env_remove("TUNE_ROOT");
    command
}
