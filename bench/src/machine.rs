//! The command line and hardware that every report states.

/// Options that name local paths. They are omitted from the reported command.
const PATH_OPTIONS: [&str; 8] =
    ["--arqon", "--before", "--nats-server", "--kafka-libs", "--dir", "--python", "--celery-python", "--redis-server"];

/// The last two lines of a text report.
pub fn footer() -> String {
    format!("command: {}\nhardware: {}", command(), hardware())
}

/// Returns the command line of this run.
pub fn command() -> String {
    command_from(std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()))
}

fn command_from(mut arguments: impl Iterator<Item = String>) -> String {
    let mut words = vec!["arqon-bench".to_owned()];
    while let Some(argument) = arguments.next() {
        if PATH_OPTIONS.contains(&argument.as_str()) {
            arguments.next();
        } else if !argument.split_once('=').is_some_and(|(option, _)| PATH_OPTIONS.contains(&option)) {
            words.push(argument);
        }
    }
    words.join(" ")
}

/// Describes the CPUs, memory and kernel. Omits what /proc does not report.
pub fn hardware() -> String {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let model = proc_field("/proc/cpuinfo", "model name").map(|model| format!(" ({model})")).unwrap_or_default();
    let memory = proc_field("/proc/meminfo", "MemTotal")
        .and_then(|total| total.strip_suffix(" kB")?.parse::<f64>().ok())
        .map(|kib| format!(", {:.1} GiB of memory", kib / f64::from(1 << 20)))
        .unwrap_or_default();
    format!("{cpus} CPUs{model}{memory}, Linux {}", rustix::system::uname().release().to_string_lossy())
}

/// The value of the line `name: value` in a file of /proc.
pub fn proc_field(path: &str, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let (_, value) = text.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| key.trim() == name)?;
    Some(value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reported_command_omits_local_paths() {
        let arguments = ["nats", "--dir", "/data", "--rounds", "3", "--arqon=/bin/arqon"].map(str::to_owned);
        assert_eq!(command_from(arguments.into_iter()), "arqon-bench nats --rounds 3");
    }
}
